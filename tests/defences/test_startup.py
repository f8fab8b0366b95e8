"""Unsafe starts are refused, and a failing check denies access. Covers T1, T27, T28 and T30 of ./README.md."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.defences.secured_cluster import SECRET
from tests.integration.cluster import Process, call, refused_start
from tests.node.processes import ROOT, free_ports
from tests.waiting import eventually

VOTER = "ringraft.cli.voter"


def own(tmp_path: Path, host: str = "127.0.0.1") -> list[str]:
    """The command-line arguments of a single voter."""
    (port,) = free_ports(1)
    return ["--node-id", "n1", "--bind", f"{host}:{port}", "--data-dir", str(tmp_path / "data")]


@pytest.mark.parametrize("is_secret_there", [False, True])
def test_a_public_port_needs_a_secret_and_tls(tmp_path: Path, is_secret_there: bool) -> None:
    environment = {"RINGRAFT_AUTH__SECRET": SECRET} if is_secret_there else {}
    stderr = refused_start(VOTER, *own(tmp_path, "0.0.0.0"), "--advertise", "192.0.2.1:8770", environment=environment)
    assert ("tls" if is_secret_there else "secret") in stderr.lower()
    assert SECRET not in stderr
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(
    "text",
    ["queue: !!python/object/apply:os.mkdir [{marker}]\n", "!!python/object/new:os.mkdir [{marker}]\n",
     "node: {{node_id: !!python/name:os.mkdir }}\n"],
    ids=["call", "whole", "name"],
)  # fmt: skip
def test_yaml_settings_cannot_construct_python_objects(tmp_path: Path, text: str) -> None:
    marker, file = tmp_path / "made", tmp_path / "ringraft.yaml"
    file.write_text(text.format(marker=marker))
    assert str(file) in refused_start(VOTER, *own(tmp_path), "--config", str(file))
    assert not marker.exists()


def test_a_node_with_a_failing_credential_lookup_denies_access(tmp_path: Path) -> None:
    node = Process(
        tmp_path,
        "tests.defences.failing_auth_voter",
        "n1",
        *own(tmp_path),
        environment={"RINGRAFT_AUTH__SECRET": SECRET},
    )
    bearer = {"Authorization": f"Bearer {SECRET}"}
    try:
        node.start().wait_ready()
        eventually(lambda: call(node.url, "GET", "/health").body["status"] == "ok")
        for method, path in (
            ("GET", "/status"),
            ("GET", "/work/items"),
            ("POST", "/work/add"),
            ("POST", "/admin/shutdown"),
        ):
            for headers in ({}, bearer):
                answer = call(node.url, method, path, {} if method == "POST" else None, headers=headers)
                answer.refused(500, "internal")
                assert b"keys cannot be read" not in answer.raw
        assert node.alive
    finally:
        node.kill()


def test_every_dependency_is_pinned_by_hash() -> None:
    lines = (ROOT / "requirements" / "run.txt").read_text().replace("\\\n", " ").splitlines()
    packages = [line for line in lines if line.strip() and not line.lstrip().startswith("#")]
    assert len(packages) > 10
    assert not [line for line in packages if not re.search(r"^\S+==\S+.*--hash=sha256:[0-9a-f]{64}", line)]
