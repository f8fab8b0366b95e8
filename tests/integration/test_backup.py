"""Backing up a running cluster, and restoring a new cluster from the backup."""

from __future__ import annotations

import asyncio
import json
import stat
from pathlib import Path
from typing import Any

from aiohttp import web

from tests.client.servers import serving
from tests.integration.backup_kit import Load, address, ringraft
from tests.integration.cluster import Cluster, Process, fresh
from tests.node.processes import STEADY, free_ports
from tests.waiting import eventually


def restored_cluster(tmp_path: Path, file: Path, voters: int) -> dict[str, Process]:
    ports = free_ports(voters)
    peers = ",".join(f"m{i + 1}=127.0.0.1:{port}" for i, port in enumerate(ports))
    nodes = {}
    for i, port in enumerate(ports):
        name, data_dir = f"m{i + 1}", tmp_path / f"m{i + 1}"
        ringraft("backup", "restore", str(file), "--data-dir", str(data_dir), "--node-id", name, "--peers", peers)
        nodes[name] = Process(
            tmp_path, "ringraft.cli.voter", name, "--node-id", name, "--bind", f"127.0.0.1:{port}",
            "--data-dir", str(data_dir), "--peers", peers, *STEADY,
        )  # fmt: skip
    return nodes


def test_a_backup_from_any_node_under_load_restores_every_acknowledged_write(cluster: Cluster, tmp_path: Path) -> None:
    work_type, held_type = fresh(), fresh()
    held = cluster.add(work_type=held_type, unique_key="only-one")
    token = cluster.claim(held_type, lease_s=3600)[0]["lease"]["token"]
    keyed = cluster.post("n1", "/work/add", {"work_type": held_type}, key="the-key").ok()
    files = {}
    with Load(cluster, work_type) as load:
        for name in cluster.nodes:
            eventually(lambda: len(load.completed) >= 2)
            acknowledged = list(load.added), list(load.completed)
            file = tmp_path / f"{name}.backup"
            done = json.loads(
                ringraft("backup", "create", str(file), "--addr", address(cluster, name), "--json").stdout
            )
            assert done["made_by"] == name
            assert stat.S_IMODE(file.stat().st_mode) == 0o600
            files[name] = (file, *acknowledged)
    for file, added, completed in files.values():
        seen = json.loads(ringraft("backup", "inspect", str(file), "--json").stdout)
        assert seen["items"] == sum(seen["by_state"].values())
        assert seen["by_type"][work_type] >= len(added), "a linearizable backup has all that was acknowledged before"
        assert seen["by_state"]["COMPLETED"] >= len(completed)
    cluster.close()

    file, added, completed = files["n2"]
    nodes = restored_cluster(tmp_path, file, 3)
    copy = Cluster(tmp_path / "unused", voters=0)
    copy.nodes = nodes
    try:
        copy.start()
        for work_id in added:
            assert copy.get("m2", f"/work/item/{work_id}").ok()["work_type"] == work_type
        for work_id in completed:
            assert copy.item(work_id, "m3")["state"] == "COMPLETED"
        assert copy.post("m1", "/work/add", {"work_type": held_type}, key="the-key").ok()["work_id"] == keyed["work_id"]
        # A lease from before the restore is still valid, so its worker can complete the item.
        body: dict[str, Any] = {"work_id": held, "token": token, "result": {"n": 2}}
        copy.post("m2", "/work/complete", body).ok()
        assert copy.item(held, "m1")["result"] == {"n": 2}
        status = copy.get("m1", "/raft/status").ok()
        assert status["generation"] == 1
        granted = copy.claim(work_type, node="m1")[0]["lease"]["token"]
        assert granted > token
        assert len({copy.get(name, "/raft/digest?index=" + str(status["applied_index"])).status for name in nodes}) <= 2
        eventually(lambda: len({copy.get(name, "/raft/digest").body["sha256"] for name in nodes}) == 1)
    finally:
        copy.close()


def test_a_backup_includes_the_archive(cluster: Cluster, tmp_path: Path) -> None:
    name = cluster.leader()
    work_type = fresh()
    ids = []
    for _ in range(5):
        ids.append(cluster.add(work_type=work_type))
        token = cluster.claim(work_type)[0]["lease"]["token"]
        cluster.post("n1", "/work/complete", {"work_id": ids[-1], "token": token}).ok()
    eventually(lambda: len(cluster.get(name, f"/work/history?work_type={work_type}").body["items"]) == 5)
    file = tmp_path / "b"
    with_archive = json.loads(
        ringraft("backup", "create", str(file), "--addr", address(cluster, name), "--json").stdout
    )
    assert (with_archive["has_archive"], with_archive["archived"]) == (True, 5)
    refused = ringraft("backup", "create", str(file), "--addr", address(cluster, name), code=2)
    assert "--force" in refused.stderr
    flags = ("--no-archive", "--stale", "--force", "--addr", address(cluster, name))
    ringraft("backup", "create", str(file), *flags)
    assert json.loads(ringraft("backup", "inspect", str(file), "--json").stdout)["has_archive"] is False
    ringraft("backup", "create", str(file), "--force", "--addr", address(cluster, name))
    cluster.close()
    nodes = restored_cluster(tmp_path, file, 1)
    copy = Cluster(tmp_path / "unused", voters=0)
    copy.nodes = nodes
    try:
        copy.start()
        history = copy.get("m1", f"/work/history?work_type={work_type}").ok()["items"]
        assert {item["work_id"] for item in history} == set(ids)
    finally:
        copy.close()


def test_a_truncated_backup_is_refused(cluster: Cluster, tmp_path: Path) -> None:
    whole = cluster.get("n1", "/admin/backup")
    assert whole.status == 200
    assert whole.headers["content-type"] == "application/octet-stream"
    cut = tmp_path / "cut"
    cut.write_bytes(whole.raw[:-7])
    refused = ringraft("backup", "inspect", str(cut), code=1)
    assert "cut short" in refused.stderr
    refused = ringraft("backup", "restore", str(cut), "--data-dir", str(tmp_path / "d"), "--node-id", "x", code=1)
    assert "cut short" in refused.stderr
    assert not (tmp_path / "d").exists()


async def test_a_backup_goes_on_at_another_voter_if_one_dies_while_it_sends(cluster: Cluster, tmp_path: Path) -> None:
    cluster.leader()

    async def dying(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        await response.write(bytes(4 << 20))  # Longer than the real backup, so that none of it may remain.
        assert request.transport is not None
        request.transport.close()
        return response

    async with serving(dying) as first:
        words = ("backup", "create", str(tmp_path / "b"), "--addr")
        alone = await asyncio.to_thread(ringraft, *words, first, code=5)
        assert alone.stderr.endswith("the connection broke before the whole answer had arrived.\n")
        assert not (tmp_path / "b").exists()
        done = await asyncio.to_thread(ringraft, *words, f"{first},{address(cluster, 'n2')}", "--json")
    assert json.loads(done.stdout)["made_by"] == "n2"


def test_a_worker_redirects_a_backup_request_to_a_voter(cluster: Cluster, tmp_path: Path) -> None:
    worker = cluster.worker("w1")
    answer = cluster.get("w1", "/admin/backup?consistency=stale")
    assert answer.status == 307
    assert answer.headers["location"].endswith("/admin/backup?consistency=stale")
    refused = ringraft("backup", "create", str(tmp_path / "b"), "--addr", worker.url.removeprefix("http://"), code=2)
    assert "--addr http://127.0.0.1:" in refused.stderr
    assert list(tmp_path.glob("*b")) == []


def test_without_a_majority_only_a_stale_backup_is_made(cluster: Cluster, tmp_path: Path) -> None:
    leader = cluster.leader()
    cluster.add(node=leader, work_type=fresh())
    rest = [name for name in cluster.nodes if name != leader]
    cluster.catch_up(rest[0])
    cluster.nodes[rest[1]].kill()
    cluster.nodes[leader].kill()  # Last, or the other two could elect a new leader in between.
    cluster.get(rest[0], "/admin/backup?timeout_s=0.5").refused(503, "no_quorum")
    refused = ringraft("backup", "create", str(tmp_path / "b"), "--addr", address(cluster, rest[0]), code=5)
    assert "majority" in refused.stderr or "voters" in refused.stderr
    ringraft("backup", "create", str(tmp_path / "b"), "--stale", "--addr", address(cluster, rest[0]))
    assert json.loads(ringraft("backup", "inspect", str(tmp_path / "b"), "--json").stdout)["items"] == 1


def test_a_backup_needs_the_role_of_an_administrator(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("s" * 32)
    cluster = Cluster(tmp_path, "--set", f"auth.secret_file={secret}", voters=1)
    cluster.headers = {"Authorization": f"Bearer {'s' * 32}"}
    try:
        cluster.start()
        flags = (str(tmp_path / "b"), "--addr", address(cluster, "n1"))
        ringraft("backup", "create", *flags, code=7)
        assert not (tmp_path / "b").exists()
        ringraft("backup", "create", *flags, "--token-file", str(secret))
        refused = cluster.get("n1", "/admin/backup", headers={"Host": "evil.example"})
        refused.refused(403, "forbidden")
    finally:
        cluster.close()
