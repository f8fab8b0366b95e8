"""The troubleshooting commands ``status``, ``doctor`` and ``debug bundle``, against real nodes."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import tarfile
from pathlib import Path
from typing import Any

import pytest

from ringraft.cli.doctor.node_checks import SYNC_FAIL_MS, disk_findings
from tests import forking
from tests.integration.cluster import ROOT, Cluster, clean_environment, fresh
from tests.waiting import eventually


def ringraft(cluster: Cluster, *words: str, env: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Run a ``ringraft`` command with the addresses of all nodes and a temporary home directory."""
    addresses = ",".join(node.url.removeprefix("http://") for node in cluster.nodes.values())
    home = {
        "HOME": str(cluster.directory),
        "XDG_CONFIG_HOME": str(cluster.directory / "xdg"),
        "RINGRAFT_ADDR": addresses,
    }
    environment = clean_environment() | home | {"PYTHONPATH": str(ROOT)} | (env or {})
    return forking.run("ringraft", *words, cwd=cluster.directory, environment=environment)


def test_status_says_what_is_wrong_while_voters_die(cluster: Cluster) -> None:
    kind, held = fresh("kind"), fresh("held")
    for _ in range(3):
        cluster.add(work_type=kind, requirements={"gpu": "H100"})
    cluster.add(work_type=held, not_before="2099-01-01T00:00:00Z")
    healthy = ringraft(cluster, "status")
    assert healthy.returncode == 0, healthy.stderr
    lines = healthy.stdout.splitlines()
    assert lines[0].startswith("ok, with 1 warning: 3 voters") and len(lines) <= 24, healthy.stdout
    assert all(len(line) <= 80 for line in lines[2:])
    rows = {line.split()[0]: line.split() for line in lines if line}
    assert rows["n1"][6] == "ms" and float(rows["n1"][5]) > 0, "each voter's own sync p99"
    assert {rows[name][1] for name in ("n1", "n2", "n3")} == {"leader", "follower"}
    assert lines[1].startswith(f"warning: 3 {kind} items cannot run (gpu=H100): no worker"), healthy.stdout
    document = json.loads(ringraft(cluster, "status", "--json").stdout)
    assert document["work"]["queues"][kind] | {"oldest_age_s": 0} == {
        "ready": 3, "leased": 0, "delayed": 0, "blocked": 0, "failed": 0, "oldest_age_s": 0,
    }  # fmt: skip
    assert document["work"]["queues"][held]["delayed"] == 1
    assert document["work"]["demands"][0]["count"] == 3

    victim = cluster.followers()[0]
    cluster.nodes[victim].kill()
    eventually(lambda: f"degraded: no answer from {victim}" in ringraft(cluster, "status").stdout)
    cluster.nodes[cluster.leader()].kill()
    alone = eventually(lambda: (result := ringraft(cluster, "status")).stdout.startswith("no ") and result)
    assert alone.returncode == 5
    for node in cluster.nodes.values():
        node.kill()
    nobody = ringraft(cluster, "status", "--timeout", "2")
    assert (nobody.returncode, nobody.stdout) == (5, "") and "cannot connect" in nobody.stderr


def test_an_unhealthy_worker_is_in_status_doctor_and_the_metric(cluster: Cluster) -> None:
    cluster.worker("w-full", "--set", "worker.disk_free_min_gb=99999")
    eventually(lambda: ringraft(cluster, "status").stdout.startswith("degraded: w-full takes no work: "))
    assert "disk_free_min_gb" in doctor(cluster, "--no-node")["fail"]["machine w-full"]["saw"]
    assert "worker_unhealthy" in {one["kind"] for one in cluster.get("w-full", "/problems").ok()["items"]}
    series = b'ringraft_problems{kind="worker_unhealthy",severity="error"} 1.0'
    eventually(lambda: series in cluster.get(cluster.leader(), "/metrics").raw)


BROKEN = """
import os, time
import ringraft, ringraft.state.machine as machine
ringraft.__version__ = "9.9.9"
true_time, true_sync, true_datasync = time.time, os.fsync, os.fdatasync
true_digest = machine.StateMachine.digest
time.time = lambda: true_time() + 7.5
os.fsync = lambda fd: (time.sleep(0.12), true_sync(fd))[1]
os.fdatasync = lambda fd: (time.sleep(0.12), true_datasync(fd))[1]
machine.StateMachine.digest = lambda self: true_digest(self)[::-1]
"""
"""A ``sitecustomize`` that gives a node another version, a wrong clock, a slow disk and a different state digest."""


def doctor(cluster: Cluster, *words: str, **options: Any) -> dict[str, dict[str, dict[str, str]]]:
    """Run ``ringraft doctor`` and return its findings by level, then by check and subject."""
    done = ringraft(cluster, "doctor", "--json", *words, **options)
    assert done.returncode in (0, 1), done.stderr
    found: dict[str, dict[str, dict[str, str]]] = {"ok": {}, "warn": {}, "fail": {}}
    for one in json.loads(done.stdout)["findings"]:
        assert bool(one["mend"]) == (one["level"] != "ok"), one
        found[one["level"]][f"{one['check']} {one['subject']}"] = one
    assert done.returncode == bool(found["fail"])
    return found


@pytest.mark.long
def test_doctor_finds_what_is_broken_in_a_cluster(cluster: Cluster, tmp_path: Path) -> None:
    healthy = doctor(cluster, "--no-node")
    # The machine's real disk may be slow. The doctor must then have seen that.
    for finding in healthy["fail"].values():
        assert finding["check"] == "disk speed" and float(finding["saw"].split()[-2]) >= SYNC_FAIL_MS, finding
    assert {"quorum cluster", "versions cluster", "clock cluster", "digest cluster", "secrets cluster"} <= set(
        healthy["ok"]
    )

    patch = tmp_path / "patch"
    patch.mkdir()
    (patch / "sitecustomize.py").write_text(BROKEN)
    faulty = next(name for name in cluster.followers())
    cluster.nodes[faulty].terminate()
    cluster.nodes[faulty]._environment = clean_environment() | {"PYTHONPATH": f"{patch}{os.pathsep}{ROOT}"}
    cluster.nodes[faulty].start().wait_ready()
    for _ in range(20):
        cluster.add(cluster.leader(), work_type=fresh())
    eventually(lambda: cluster.get(faulty, "/raft/status").body["sync_p99_ms"] > 100)
    found = doctor(cluster, "--no-node")
    assert f"clock {faulty}" in found["fail"] and "7.5 s ahead" in found["fail"][f"clock {faulty}"]["saw"]
    assert "9.9.9" in found["warn"]["versions cluster"]["saw"]
    assert f"disk speed {faulty}" in found["fail"]
    assert "digest cluster" in found["fail"]

    worker = cluster.worker("w-silent")
    eventually(lambda: any(peer["node_id"] == "w-silent" for peer in cluster.get("n1", "/peers").body))
    worker.kill()
    del cluster.nodes["w-silent"]
    eventually(lambda: "silent" in str(doctor(cluster, "--no-node")["warn"].get("workers cluster")))
    url = cluster.nodes[faulty].url
    cluster.nodes[faulty].kill()
    found = eventually(lambda: (result := doctor(cluster, "--no-node"))["warn"].get("quorum cluster") and result)
    assert f"ports {url}" in found["fail"] and faulty in found["warn"]["quorum cluster"]["mend"]
    cluster.nodes[cluster.leader()].kill()
    assert eventually(lambda: doctor(cluster, "--no-node")["fail"].get("quorum cluster"))


@pytest.mark.long
def test_doctor_finds_what_is_broken_on_a_machine(shared: Cluster, tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("a-secret-that-is-long-enough-0123456789\n")
    secret.chmod(0o644)
    data = tmp_path / "data"
    data.mkdir()
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        words = ["--set", f"auth.secret_file={secret}", "--set", f"node.data_dir={data}", "--set", f"node.port={port}"]
        bad = doctor(shared, *words)["fail"]
    assert "chmod 600" in bad[f"secrets {secret}"]["mend"]
    assert f"lsof -i :{port}" in bad[f"ports 127.0.0.1:{port}"]["mend"]
    secret.chmod(0o600)
    better = doctor(shared, *words)
    assert f"ports 127.0.0.1:{port}" in better["warn"], "nothing listens"
    assert {f"secrets {secret}", f"disk {data}"} <= set(better["ok"])
    own = shared.nodes["n1"].url.removeprefix("http://")
    assert "node n1 is listening" in doctor(shared, "--set", f"node.bind={own}")["ok"][f"ports {own}"]["saw"]

    patch = tmp_path / "patch"
    patch.mkdir()
    (patch / "sitecustomize.py").write_text(BROKEN)
    slow = doctor(shared, *words, env={"PYTHONPATH": f"{patch}{os.pathsep}{ROOT}"})
    assert "local SSD" in slow["fail"][f"disk speed {data}"]["mend"]
    wrong = doctor(shared, "--set", "raft.hartbeat_ms=1")["fail"]["settings this machine"]
    assert "did you mean raft.heartbeat_ms?" in wrong["saw"]


@pytest.mark.skipif(os.geteuid() != 0, reason="small disks are mounted by root only")
def test_doctor_finds_a_full_and_a_read_only_disk(tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", str(disk)], check=True)
    try:
        assert [one.check for one in disk_findings(disk) if one.level == "fail"] == ["disk"]
        subprocess.run(["mount", "-o", "remount,ro", str(disk)], check=True)
        assert "cannot be written" in [one.observed for one in disk_findings(disk)][-1]
    finally:
        subprocess.run(["umount", str(disk)], check=True)


SECRET = "correct-horse-battery-staple/0123456789+="


def test_debug_bundle_has_everything_but_secrets(tmp_path: Path) -> None:
    secret, logs = tmp_path / "secret", tmp_path / "logs"
    secret.write_text(SECRET + "\n")
    secret.chmod(0o600)
    flags = ("--set", f"auth.secret_file={secret}", "--set", f"node.log_dir={logs}", "--set", "node.log_level=DEBUG")
    cluster = Cluster(tmp_path, *flags, voters=1)
    cluster.headers = {"Authorization": f"Bearer {SECRET}"}
    try:
        cluster.start()
        cluster.add(work_type="leaky")
        (item,) = cluster.claim("leaky")
        fault = {"work_id": item["work_id"], "token": item["lease"]["token"], "error": f"url http://u:{SECRET}@host"}
        cluster.post("n1", "/work/fail", fault | {"retryable": False}).ok()
        with (logs / "n1.log").open("a") as log:
            log.write(f'Authorization: Bearer abcdef123 secret="{SECRET}" auth_token=hunter2hunter2\n')
        data = str(cluster.nodes["n1"].data_dir)
        words = ("--set", f"node.data_dir={data}", *flags, "--token-file", str(secret), "--out", "b.tar.gz")
        done = ringraft(cluster, "debug", "bundle", *words)
        assert done.returncode == 0, done.stderr
    finally:
        cluster.close()
    path = tmp_path / "b.tar.gz"
    assert path.stat().st_mode & 0o077 == 0
    parts = {}
    with tarfile.open(path) as archive:
        for entry in archive.getmembers():
            file = archive.extractfile(entry)
            assert file is not None
            parts[entry.name.removeprefix("ringraft-debug/")] = file.read().decode()
    whole = "\n".join(parts.values())
    for leak in (SECRET, "abcdef123", "hunter2", json.dumps(SECRET)[1:-1]):
        assert leak not in whole
    assert {"machine.json", "settings.json", "logs/n1.log", "data_dir.txt"} <= set(parts)
    of_node = {name.rpartition("/")[2] for name in parts if name.startswith("nodes/")}
    assert {"status.txt", "metrics.txt", "events-limit.txt", "admin-config.txt", "raft-log-limit.txt"} <= of_node
    assert "ringraft_raft_is_leader" in whole and '"node_id": "n1"' in whole and "WORK_FAILED" in whole
