"""Each membership mode on real nodes: failure detection, changing the mode, and clean exits."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from tests.integration.cluster import Cluster, refused_start
from tests.waiting import eventually

QUICK = ("--set", "membership.heartbeat_s=0.4", "--set", "membership.swim_bind=127.0.0.1:0")
SECRET = {"RINGRAFT_AUTH__SECRET": "correct-horse-battery-staple"}


def states(cluster: Cluster, asked: str) -> dict[str, str]:
    return {peer["node_id"]: peer["state"] for peer in cluster.get(asked, "/peers").ok()}


@pytest.mark.long
@pytest.mark.parametrize("mode", ["swim", "hybrid"])
def test_all_nodes_see_a_kill_and_a_restart_and_exit_cleanly(tmp_path: Path, mode: str) -> None:
    cluster = Cluster(tmp_path, *QUICK, "--set", f"membership.mode={mode}", environment=SECRET)
    cluster.headers = {"Authorization": f"Bearer {SECRET['RINGRAFT_AUTH__SECRET']}"}
    try:
        cluster.start()
        worker = cluster.worker("w1", "--set", "membership.swim_bind=127.0.0.1:0",
                                "--set", "membership.heartbeat_s=0.4", environment=SECRET)  # fmt: skip
        names = {"n1", "n2", "n3", "w1"}
        for name in names:
            eventually(lambda name=name: states(cluster, name) == dict.fromkeys(names, "alive"))
            status = eventually(lambda name=name: _swim_status(cluster, name, 3))
            assert (status["mode"], status["encrypted"], status["unreached"]) == (mode, True, [])
        worker.kill()
        for name in names - {"w1"}:
            eventually(lambda name=name: states(cluster, name)["w1"] == "dead")
        worker.start().wait_ready()
        for name in names:
            eventually(lambda name=name: states(cluster, name) == dict.fromkeys(names, "alive"))
        # Heartbeats decide about a new incarnation until SWIM has seen it.
        for name in names:
            eventually(lambda name=name: _swim_status(cluster, name, 3))
        (row,) = (r for r in cluster.get("n1", "/swim/members").ok()["items"] if r["node_id"] == "w1")
        assert (row["incarnation"], row["state"], row["roles"]) == (2, "alive", ["worker"])
        assert worker.terminate() == 0
        for name in names - {"w1"}:
            eventually(lambda name=name: states(cluster, name)["w1"] == "left")
        for name in ("n3", "n2", "n1"):
            assert cluster.nodes[name].terminate() == 0, cluster.nodes[name].errors()
            assert "stopped action=stopped" in cluster.nodes[name].errors(), "the log is complete"
    finally:
        cluster.close()


def _swim_status(cluster: Cluster, name: str, count: int) -> dict[str, object] | None:
    status = cluster.get(name, "/swim/status").ok()
    return dict(status) if status["enabled"] and status["members"]["alive"] == count else None


def test_swim_marks_a_paused_node_dead_and_then_alive_again(tmp_path: Path) -> None:
    with_swim = (*QUICK, "--set", "membership.mode=swim")
    cluster = Cluster(tmp_path, *with_swim)
    try:
        cluster.start()
        eventually(lambda: states(cluster, "n1") == dict.fromkeys(("n1", "n2", "n3"), "alive"))
        eventually(lambda: _swim_status(cluster, "n1", 2))
        # A probe that timed out while the nodes started has raised the score, and later probes lower it again.
        eventually(lambda: b"\nringraft_local_health_score 0.0\n" in cluster.get("n1", "/metrics").raw)
        cluster.nodes["n3"].signal(signal.SIGSTOP)
        eventually(lambda: states(cluster, "n1")["n3"] == "dead")
        cluster.nodes["n3"].signal(signal.SIGCONT)
        eventually(lambda: states(cluster, "n1")["n3"] == "alive")
        assert cluster.get("n1", "/peers").ok()[2]["incarnation"] == 1, "the incarnation is unchanged"
    finally:
        cluster.close()


def test_http_mode_reports_no_swim_and_a_swim_port_in_use_is_refused(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, voters=1)
    try:
        cluster.start()
        status = cluster.get("n1", "/swim/status").ok()
        assert (status["enabled"], status["mode"]) == (False, "http")
        assert cluster.get("n1", "/swim/members").ok()["items"] == []
        taken = cluster.nodes["n1"].url.rpartition(":")[2]
        stderr = refused_start(
            "ringraft.cli.voter", "--node-id", "m1", "--bind", "127.0.0.1:0", "--data-dir", str(tmp_path / "m1"),
            "--set", "membership.mode=swim", "--set", f"membership.swim_bind=127.0.0.1:{taken}",
        )  # fmt: skip
        assert f"membership.swim_bind 127.0.0.1:{taken} cannot be bound" in stderr
    finally:
        cluster.close()


def test_a_mode_change_is_stored_in_the_log_and_survives_a_restart(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, *QUICK)
    try:
        cluster.start()
        cluster.worker("w1", *QUICK)
        names = ("n1", "n2", "n3", "w1")
        eventually(lambda: cluster.get("n1", "/status").ok()["membership"]["mode"] == "http")
        eventually(lambda: cluster.get("n1", "/admin/config").ok()["settings"]["membership.mode"]["origin"] == "log")
        answer = cluster.post("w1", "/admin/config", {"membership.mode": "hybrid"}).ok()
        assert answer == {"status": "set", "membership.mode": "hybrid"}
        for name in names:
            status = eventually(lambda name=name: _swim_status(cluster, name, 3))
            assert status["mode"] == cluster.get(name, "/status").ok()["mode"]["membership"] == "hybrid"
        cluster.nodes["n3"].kill()
        cluster.nodes["n3"].start().wait_ready()
        assert eventually(lambda: _swim_status(cluster, "n3", 3))["mode"] == "hybrid", "the log overrides the default"
        cluster.post("n2", "/admin/config", {"membership.mode": "http"}).ok()
        for name in names:
            eventually(lambda name=name: not cluster.get(name, "/swim/status").ok()["enabled"])
            eventually(lambda name=name: states(cluster, name) == dict.fromkeys(names, "alive"))
        assert cluster.nodes["n1"].terminate() == 0
    finally:
        cluster.close()


def test_a_new_voter_with_another_explicit_mode_is_refused(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, *QUICK)
    cluster.nodes["n3"].command += ["--set", "membership.mode=swim"]
    try:
        for name in ("n1", "n2"):
            cluster.nodes[name].start()
        for name in ("n1", "n2"):
            cluster.nodes[name].wait_ready()
        eventually(lambda: cluster.get("n1", "/admin/config").ok()["settings"]["membership.mode"]["origin"] == "log")
        assert cluster.nodes["n3"].start().wait() == 2
        assert "ringraft: membership.mode is swim here and http in the cluster" in cluster.nodes["n3"].errors()
    finally:
        cluster.close()


def test_a_worker_with_another_explicit_mode_exits_with_the_reason(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, voters=1)
    try:
        cluster.start()
        worker = cluster.worker("w1", "--set", "membership.mode=swim", "--set", "membership.swim_bind=127.0.0.1:0")
        assert worker.wait() == 2
        assert "ringraft: membership.mode is swim here and http in the cluster" in worker.errors()
    finally:
        cluster.close()
