"""The worker's guarantees from claim to report, against a fake cluster."""

from __future__ import annotations

import asyncio
import logging
import os
import re
import signal
import sys
import threading
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ringraft.base import extras
from ringraft.base.clock import ManualClock
from ringraft.client import Unreachable
from ringraft.config import load_settings
from ringraft.membership.base import Member, MemberState
from ringraft.membership.machines import Machine
from ringraft.node.status import machine_report
from ringraft.problems import nodes
from ringraft.telemetry import trace
from ringraft.worker.process.cgroups import NoGroups, unenforced_limits
from ringraft.worker.reporting.spool import Report, Spool, Spooled
from tests.recorder import Recorder
from tests.waiting import until
from tests.worker.cluster import FakeCluster, refusal
from tests.worker.kit import WORKLOADS, Config, Start, alive, entry


async def test_item_is_run_and_its_result_is_reported_once(make: Start, cluster: FakeCluster, tmp_path: Path) -> None:
    worker = make()
    await worker.start()
    cluster.add("a1", "answer", {"n": 21})
    await until(lambda: cluster.state("a1") == "COMPLETED")
    await until(lambda: worker.status()["spooled"] == 0 and not worker.status()["running"])
    assert [body["result"] for body in cluster.reports["complete"]] == [{"doubled": 42}]
    assert cluster.paths().count("/work/complete") == 1
    assert cluster.paths().index("/work/start") < cluster.paths().index("/work/complete")
    log = worker.log_path("A1")
    assert log is not None and log.read_text() == "working on a1\n"
    assert list((tmp_path / "data" / "runs").iterdir()) == []
    assert worker.log_path("unknown") is None


async def test_a_limit_that_cannot_be_enforced_is_in_the_items_output_and_among_the_problems(
    make: Start, cluster: FakeCluster
) -> None:
    settings = load_settings({"node.node_id": "w1", "node.roles": "worker", "cluster.join": "127.0.0.1:1"}, env={})
    assert unenforced_limits(settings.worker, NoGroups("no controller")) is None, "nobody has asked for the defaults"
    worker = make(Config(WORKLOADS, item_memory_gb=2, item_processes_max=64))
    await worker.start()
    cluster.add("a1", "answer", {"n": 21})
    await until(lambda: cluster.state("a1") == "COMPLETED")
    said = "cannot enforce worker.item_memory_gb=2 and worker.item_processes_max=64, because worker.groups is never"
    assert worker.log_path("a1").read_text() == f"ringraft: warning: this worker {said}\nworking on a1\n"
    report = machine_report(SimpleNamespace(resources=dict, gpu_use=[]), worker, settings)
    [problem] = nodes.unenforced_limits([Machine(Member("w1", MemberState.ALIVE, 1, (), (), 0.1, report), None, 0)])
    assert problem.cause == f"w1 {said}"


async def test_each_attempt_has_a_span_with_its_outcome_in_the_items_trace(
    make: Start, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    recorder = Recorder()
    monkeypatch.setattr(trace, "tracer", recorder)
    place = "4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
    cluster.add("good", "answer", {"n": 1}, traceparent=f"00-{place}", attempt=1)
    cluster.add("bad", "refuse")
    cluster.add("gone", "wait", {"until": "/nowhere"})
    await make(Config(WORKLOADS, slots=3)).start()
    await until(lambda: "gone" in cluster.progress)
    cluster.cancel("gone")
    await until(lambda: len(recorder.spans) == 3)
    spans = {one.attributes["ringraft.work_id"]: one for one in recorder.spans}
    assert (spans["good"].within, spans["bad"].within) == (place, "")
    assert spans["good"].attributes == {
        "ringraft.work_id": "good",
        "ringraft.work_type": "answer",
        "ringraft.attempt": 2,
        "ringraft.outcome": "complete",
    }
    assert (spans["bad"].attributes["ringraft.outcome"], spans["bad"].has_failed) == ("fail", True)
    assert (spans["gone"].attributes["ringraft.outcome"], spans["gone"].has_failed) == ("cancelled", False)


# The program exits only when its child is in a new session. Until then the child would be killed with the old one.
NEW_SESSION = "mkfifo moved; setsid sh -c 'echo > moved; exec sleep 600' & read line < moved; echo $!"


@pytest.mark.parametrize("leaves", ["sleep 600 & echo $!", NEW_SESSION], ids=["same session", "new session"])
async def test_item_ends_with_its_program_even_if_a_child_holds_the_output_pipe(
    make: Start, cluster: FakeCluster, leaves: str
) -> None:
    worker = make(Config({"leaves": {"command": ["/bin/sh", "-c", leaves]}}))
    await worker.start()
    cluster.add("a1", "leaves", {})
    await until(lambda: cluster.state("a1") == "COMPLETED")
    log = worker.log_path("a1")
    assert log is not None
    left = int(log.read_text())
    if "setsid" in leaves:
        os.kill(left, signal.SIGKILL)
    await until(lambda: not alive(left))


async def test_a_worker_claims_only_what_it_has_slots_for(make: Start, cluster: FakeCluster, tmp_path: Path) -> None:
    for i in range(5):
        cluster.add(f"i{i}", "wait", {"until": str(tmp_path / "go")})
    worker = make(Config(WORKLOADS, slots=2))
    await worker.start()
    await until(lambda: len(cluster.progress) == 2)
    claims = [body for path, body in cluster.calls if path == "/work/claim"]
    assert [body["max_items"] for body in claims] == [2]
    assert len(worker.status()["running"]) == 2
    (tmp_path / "go").touch()
    await until(lambda: len(cluster.reports["complete"]) == 5)


@pytest.mark.parametrize("fields", [{"requirements": {"cpus": "many"}}, {"attempt": None}, {"checkpoint": {}}])
async def test_an_item_that_cannot_be_read_fails_alone(make: Start, cluster: FakeCluster, fields: dict) -> None:
    cluster.add("bad", "true", **fields)
    cluster.add("good", "true", field_of_a_later_release=1)
    await make(Config({"true": {"command": ["true"]}}, slots=2)).start()
    await until(lambda: (cluster.state("bad"), cluster.state("good")) == ("FAILED", "COMPLETED"))
    [report] = cluster.reports["fail"]
    assert report["retryable"] and "cannot read the item" in report["error"]


async def test_drained_worker_finishes_its_items_and_reports_that_it_is_drained(
    make: Start, cluster: FakeCluster, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    cluster.add("held", "wait", {"until": str(tmp_path / "go")})
    worker = make(Config(WORKLOADS, slots=2))
    await worker.start()
    await until(lambda: "held" in cluster.progress)
    assert worker.status()["is_drained"] is False
    cluster.is_draining = True
    await until(lambda: worker.status()["is_drained"])
    cluster.add("later", "answer", {"n": 1})
    (tmp_path / "go").touch()
    await until(lambda: cluster.state("held") == "COMPLETED")
    assert cluster.state("later") == "PENDING"
    cluster.is_draining = False
    await until(lambda: cluster.state("later") == "COMPLETED")
    assert worker.status()["is_drained"] is False
    lines = [record.message for record in caplog.records if "action=drained" in record.message]
    assert len(lines) == 1


async def test_an_item_granted_just_before_the_credential_changes_is_run_with_the_new_one(
    make: Start, cluster: FakeCluster
) -> None:
    cluster.faults["/work/start"] = [refusal(401, "unauthenticated")]
    worker = make(Config(WORKLOADS))
    await worker.start()
    cluster.add("a", "answer", {"n": 1})
    await until(lambda: cluster.state("a") == "COMPLETED")
    first, second = (body["token"] for path, body in cluster.calls if path == "/work/start")
    assert first == second, "it is the same grant"


async def test_invalid_arguments_fail_the_item_permanently_before_it_starts(make: Start, cluster: FakeCluster) -> None:
    arguments = {"n": {"type": "integer", "minimum": 1, "required": True}, "mode": {"type": "string"}}
    worker = make(Config({"answer": entry("answer", arguments=arguments)}))
    await worker.start()
    cluster.add("bad", "answer", {"n": 0, "moed": "x"})
    await until(lambda: cluster.state("bad") == "FAILED")
    (report,) = cluster.reports["fail"]
    assert report["retryable"] is False
    assert "/config/n: is 0, expected 1 to" in report["error"]
    assert "'moed' is not a known field; did you mean 'mode'?" in report["error"]
    assert "/work/start" not in cluster.paths()


@pytest.mark.parametrize(
    ("work_type", "error", "retryable"),
    [
        ("refuse", "bad arguments: n must be even", False),
        ("crash", r"OSError: no space \[31m left", True),
        ("large", r"result has 700\d\d bytes, the limit is 65536: save large data as an artifact file", False),
        ("exit3", "exit code 3: it broke", True),
        ("exit64", "exit code 64: usage", False),
        ("killed", "ended by SIGKILL", True),
        ("nonsense", "the result file is not JSON", False),
    ],
)
async def test_each_kind_of_failure_has_a_clear_error(
    make: Start, cluster: FakeCluster, work_type: str, error: str, retryable: bool
) -> None:
    programs = {
        "exit3": "import sys; print('it broke'); sys.exit(3)",
        "exit64": "import sys; print('usage', file=sys.stderr); sys.exit(64)",
        "killed": "import os; os.kill(os.getpid(), 9)",
        "nonsense": "import os; open(os.environ['RINGRAFT_RESULT_FILE'], 'w').write('{')",
    }
    declared = {name: {"command": [sys.executable, "-c", code]} for name, code in programs.items()}
    worker = make(Config({**WORKLOADS, **declared}))
    await worker.start()
    cluster.add("x", work_type)
    await until(lambda: cluster.reports["fail"])
    (report,) = cluster.reports["fail"]
    assert re.search(error, report["error"]), report
    assert report["error"].isprintable()
    assert report["retryable"] is retryable


async def test_a_program_gets_its_config_as_data_and_nothing_of_the_workers_environment(
    make: Start, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("SECRET_OF_THE_WORKER", "x")
    monkeypatch.setenv("LD_PRELOAD", "/nonexistent/evil.so")
    code = (
        "import json, os, sys; config = json.load(sys.stdin);"
        "out = {'result': {'config': config, 'argv': sys.argv, 'names': sorted(os.environ)}};"
        "json.dump(out, open(os.environ['RINGRAFT_RESULT_FILE'], 'w'))"
    )
    worker = make(Config({"program": {"command": [sys.executable, "-c", code, "--fixed"], "environment": {"A": "b"}}}))
    await worker.start()
    nasty = {"path": f"; touch {tmp_path}/pwned; $(touch {tmp_path}/pwned)\n", "flag": "--help", "big": "x" * 50_000}
    cluster.add("p", "program", nasty)
    await until(lambda: cluster.reports["complete"])
    result = cluster.reports["complete"][0]["result"]
    assert result["config"] == nasty
    assert result["argv"] == ["-c", "--fixed"]
    assert "A" in result["names"]
    assert {"SECRET_OF_THE_WORKER", "LD_PRELOAD"}.isdisjoint(result["names"])
    assert not (tmp_path / "pwned").exists()


async def test_items_that_ask_for_a_gpu_each_see_their_own(
    make: Start, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "4,7")
    code = (
        "import json, os, pathlib, time; seen = os.environ['CUDA_VISIBLE_DEVICES'];"
        f"pathlib.Path({str(tmp_path)!r}, seen).touch();"
        f"[time.sleep(0.01) for _ in range(1000) if len(list(pathlib.Path({str(tmp_path)!r}).glob('?'))) < 2];"
        "json.dump({'result': seen}, open(os.environ['RINGRAFT_RESULT_FILE'], 'w'))"
    )
    owned = {"gpus": [{"name": "A100", "vram_gb": 80}] * 2}
    await make(Config({"program": {"command": [sys.executable, "-c", code]}}, capabilities=owned)).start()
    for name in ("a", "b"):
        cluster.add(name, "program", requirements={"gpu": {"names": ["A100"]}})
    await until(lambda: len(cluster.reports["complete"]) == 2)
    cluster.add("c", "program")
    await until(lambda: len(cluster.reports["complete"]) == 3)
    seen = [report["result"] for report in cluster.reports["complete"]]
    assert sorted(seen[:2]) == ["4", "7"], "both ran at once, each on its own"
    assert seen[2] == "4,7", "an item that requests no GPU sees all of the worker's"


async def test_artifacts_are_described_and_their_files_remain(make: Start, cluster: FakeCluster) -> None:
    await make().start()
    cluster.add("k", "keep")
    await until(lambda: cluster.reports["complete"])
    (artifact,) = cluster.reports["complete"][0]["artifacts"]
    assert (artifact["name"], artifact["bytes"]) == ("k.txt", 4)
    assert await asyncio.to_thread(Path(artifact["path"]).read_text) == "data"


async def test_progress_is_sent_with_renewals(make: Start, cluster: FakeCluster, tmp_path: Path) -> None:
    await make().start()
    cluster.add("w", "wait", {"until": str(tmp_path / "go")})
    await until(lambda: cluster.progress)
    assert cluster.progress["w"]["waiting"] is True


@pytest.mark.parametrize("how", ["cancel", "expire"])
async def test_cancelled_or_expired_item_is_stopped_with_all_its_children(
    make: Start, cluster: FakeCluster, how: str, caplog: pytest.LogCaptureFixture
) -> None:
    worker = make(Config(WORKLOADS, work_types=("family",)))
    await worker.start()
    cluster.add("f", "family")
    pids = (await until(lambda: cluster.progress.get("f")))["pids"]
    cluster.grant("f", "w2") if how == "expire" else cluster.cancel("f")
    await until(lambda: not worker.status()["running"])
    await until(lambda: not any(alive(pid) for pid in pids))  # A killed child may exit after its parent.
    assert cluster.reports == {"complete": [], "fail": [], "release": []}
    assert "action=run_stopped work_id=f" in caplog.text


async def test_result_is_delivered_after_the_cluster_was_unreachable_for_an_hour(
    make: Start, cluster: FakeCluster, tmp_path: Path
) -> None:
    clock = ManualClock()
    worker = make(clock=clock)
    await worker.start()
    cluster.add("w", "wait", {"until": str(tmp_path / "go")})
    await until(lambda: cluster.progress)
    cluster.is_unreachable = True
    clock.advance_ms(3_599_000)
    asked = len(cluster.calls)
    await until(lambda: cluster.paths()[asked:].count("/work/renew") >= 2)
    assert worker.status()["running"][0]["work_id"] == "w"
    (tmp_path / "go").touch()
    await until(lambda: worker.status()["spooled"] == 1 and not worker.status()["running"])
    cluster.is_unreachable = False
    await until(lambda: cluster.state("w") == "COMPLETED")
    assert len(cluster.reports["complete"]) == 1
    # The cluster may have removed the node meanwhile.
    await until(lambda: cluster.paths().count("/nodes/register") == 2)


async def test_work_continues_during_output_cleanup(
    make: Start, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_over = threading.Event()
    monkeypatch.setattr("ringraft.worker.runtime.tidy", lambda output, now_s: 0 if is_over.wait() else 1)
    worker = make()
    await worker.start()
    cluster.add("a1", "answer")
    try:
        await until(lambda: cluster.state("a1") == "COMPLETED")
    finally:
        is_over.set()


async def test_running_item_keeps_its_lease_and_gpu_when_the_worker_registers_again(
    make: Start, cluster: FakeCluster, tmp_path: Path
) -> None:
    clock = ManualClock()
    config = Config(WORKLOADS, capabilities={"gpus": [{"name": "A100", "vram_gb": 80}] * 2})
    numbers = count(1)  # A node's incarnation may rise while it runs. Registering a higher one would revoke its leases.
    worker = make(config, clock=clock, incarnation=lambda: next(numbers))
    await worker.start()
    cluster.add("first", "wait", {"until": str(tmp_path / "go")}, requirements={"gpu": "A100"})
    await until(lambda: "first" in cluster.progress)
    cluster.is_unreachable = True
    clock.advance_ms(100_000)
    cluster.is_unreachable = False
    await until(lambda: cluster.paths().count("/nodes/register") == 2)
    assert {body["incarnation"] for path, body in cluster.calls if path == "/nodes/register"} == {1}
    cluster.add("second", "environment", requirements={"gpu": "A100"})
    await until(lambda: cluster.reports["complete"])
    assert cluster.reports["complete"][0]["result"]["environment"]["CUDA_VISIBLE_DEVICES"] == "1"
    (tmp_path / "go").touch()


async def test_run_is_stopped_after_orphan_s_and_released_when_the_cluster_is_back(
    make: Start, cluster: FakeCluster, tmp_path: Path
) -> None:
    clock = ManualClock()
    worker = make(Config(WORKLOADS, work_types=("wait",)), clock=clock)
    await worker.start()
    cluster.add("w", "wait", {"until": str(tmp_path / "never")})
    pid = (await until(lambda: cluster.progress.get("w")))["pid"]
    cluster.is_unreachable = True

    def is_stopped_an_hour_later() -> bool:
        # A request that was in flight may still be answered, which starts the silence anew.
        clock.advance_ms(3_601_000)
        return not worker.status()["running"]

    await until(is_stopped_an_hour_later)
    assert not alive(pid)
    cluster.items["other"] = {**cluster.items["w"], "work_id": "other", "state": "COMPLETED"}
    cluster.is_unreachable = False
    await until(lambda: cluster.reports["release"])


async def test_worker_stops_a_preempted_item_and_claims_again(
    make: Start, cluster: FakeCluster, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    worker = make(Config(WORKLOADS, slots=1))
    await worker.start()
    cluster.add("low", "wait", {"until": str(tmp_path / "never")})
    pid = (await until(lambda: cluster.progress.get("low")))["pid"]
    cluster.items["low"]["work_type"] = "elsewhere"
    cluster.add("high", "answer", {"n": 1})
    cluster.preempted.add("low")
    await until(lambda: cluster.state("high") == "COMPLETED")
    assert not alive(pid)
    assert cluster.state("low") == "PENDING"
    assert [body["work_id"] for verb in cluster.reports.values() for body in verb] == ["high"], "it has not failed"
    assert "why=lease_gone:preempted" in caplog.text


async def test_stale_result_is_dropped_and_logged(
    make: Start, cluster: FakeCluster, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The worker was paused beyond its lease. The item went to another worker, and only that one's result counts."""
    worker = make(Config(WORKLOADS, lease_s=300))
    await worker.start()
    cluster.add("z", "wait", {"until": str(tmp_path / "go")})
    await until(lambda: worker.status()["running"] and cluster.state("z") == "RUNNING")
    cluster.grant("z", "w2")
    (tmp_path / "go").touch()
    await until(lambda: worker.status()["refused"] == 1)
    await until(lambda: worker.status()["spooled"] == 0)
    assert cluster.reports["complete"] == []
    assert "action=report_refused verb=complete work_id=z" in caplog.text
    assert "code=stale_token" in caplog.text


async def test_result_after_lease_expiry_counts_if_no_other_worker_has_the_item(
    make: Start, cluster: FakeCluster, tmp_path: Path
) -> None:
    worker = make(Config(WORKLOADS, lease_s=300, slots=1))
    await worker.start()
    cluster.add("z", "wait", {"until": str(tmp_path / "go")})
    await until(lambda: cluster.state("z") == "RUNNING")
    cluster.expire("z")
    (tmp_path / "go").touch()
    await until(lambda: cluster.state("z") == "COMPLETED")


async def test_drain_lets_short_items_finish_and_releases_the_rest(
    make: Start, cluster: FakeCluster, tmp_path: Path
) -> None:
    worker = make(Config(WORKLOADS, drain_s=6.0))  # The short item has 4 s to finish before SIGTERM.
    await worker.start()
    cluster.add("short", "wait", {"until": str(tmp_path / "short")})
    cluster.add("long", "wait", {"until": str(tmp_path / "never")})
    await until(lambda: len(cluster.progress) == 2)
    stopping = asyncio.create_task(worker.stop())
    await until(lambda: worker.status()["phase"] == "draining")
    cluster.add("late", "answer")
    (tmp_path / "short").touch()
    await stopping
    assert cluster.state("short") == "COMPLETED"
    assert [body["work_id"] for body in cluster.reports["release"]] == ["long"]
    assert cluster.state("late") == "PENDING"
    assert not alive(cluster.progress["long"]["pid"])
    assert worker.status()["phase"] == "stopped"


async def test_item_granted_to_an_interrupted_claim_is_released_on_stop(make: Start, cluster: FakeCluster) -> None:
    worker = make()
    await worker.start()
    await until(lambda: "/work/claim" in cluster.paths())
    cluster.add("lost", "elsewhere")
    token = cluster.grant("lost", "w1")
    await worker.stop()
    assert cluster.reports["release"] == [{"work_id": "lost", "token": token}]


async def test_a_stop_without_a_cluster_keeps_the_reports_for_the_next_start(
    make: Start, cluster: FakeCluster, tmp_path: Path
) -> None:
    worker = make()
    await worker.start()
    cluster.add("w", "wait", {"until": str(tmp_path / "go")})
    await until(lambda: cluster.progress)
    cluster.is_unreachable = True
    (tmp_path / "go").touch()
    await until(lambda: worker.status()["spooled"] == 1)
    stopping = asyncio.create_task(worker.stop(drain_s=0.1))
    await stopping
    cluster.is_unreachable = False
    asked = len(cluster.calls)
    again = make(incarnation=2)
    await again.start()
    await until(lambda: "/work/claim" in cluster.paths()[asked:])
    paths = cluster.paths()[asked:]
    assert paths.index("/work/complete") < paths.index("/nodes/register") < paths.index("/work/claim")
    assert cluster.state("w") == "COMPLETED"
    registered = [body for path, body in cluster.calls if path == "/nodes/register"]
    assert [body["incarnation"] for body in registered] == [1, 2]


async def test_claim_with_an_unknown_outcome_is_retried_with_the_same_key(make: Start, cluster: FakeCluster) -> None:
    cluster.faults["/work/claim"] = [Unreachable("cut", "unknown"), refusal(503, "no_leader", retryable=True)]
    worker = make()
    await worker.start()
    cluster.add("a", "answer")
    await until(lambda: cluster.state("a") == "COMPLETED")
    keys = [key for (path, _), key in zip(cluster.calls, cluster.keys, strict=True) if path == "/work/claim"]
    assert keys[0] == keys[1] is not None
    assert len(set(keys)) == len(keys) - 1


async def test_result_that_the_cluster_rejects_fails_the_item(make: Start, cluster: FakeCluster) -> None:
    cluster.faults["/work/complete"] = [refusal(422, "invalid_field")]
    await make().start()
    cluster.add("a", "answer")
    await until(lambda: cluster.reports["fail"])
    (report,) = cluster.reports["fail"]
    assert report["retryable"] is False and "refused the result" in report["error"]


async def test_error_too_long_for_the_cluster_is_truncated(make: Start, cluster: FakeCluster) -> None:
    cluster.faults["/work/fail"] = [refusal(422, "invalid_field")]
    code = "import sys; print('x' * 500); sys.exit(1)"
    await make(Config({"program": {"command": [sys.executable, "-c", code]}})).start()
    cluster.add("a", "program")
    await until(lambda: cluster.reports["fail"])
    assert cluster.reports["fail"][0]["error"] == "exit code 1: ".ljust(64, "x")


async def test_refused_credential_loses_no_result_and_blocks_no_other_report(
    make: Start, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringraft.worker.reporting.reports.FORBIDDEN_RETRY_S", 0.2)
    cluster.faults["/work/complete"] = [refusal(403, "forbidden")]
    await make().start()
    cluster.add("a", "answer")
    await until(lambda: cluster.paths().count("/work/complete") == 1)
    cluster.add("b", "answer")
    await until(lambda: cluster.state("b") == "COMPLETED")
    await until(lambda: cluster.state("a") == "COMPLETED")


async def test_report_that_causes_server_errors_backs_off_without_blocking_others(
    make: Start, cluster: FakeCluster, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.server_errors_for = {"a"}
    worker = make()
    await worker.start()
    cluster.add("a", "answer")
    await until(lambda: worker.status()["held_reports"])
    cluster.add("b", "answer")
    await until(lambda: cluster.state("b") == "COMPLETED")
    (held,) = worker.status()["held_reports"]
    assert (held["work_id"], held["verb"]) == ("a", "complete")
    assert "500" in held["error"]
    await until(lambda: worker.status()["spooled"] == 1)
    await until(lambda: worker.status()["held_reports"][0]["tries"] >= 3)
    cluster.server_errors_for.clear()
    await until(lambda: cluster.state("a") == "COMPLETED")
    assert worker.status()["held_reports"] == []


async def test_restarted_worker_does_not_wait_forever_for_a_failing_report(
    make: Start, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringraft.worker.reporting.reports.RETRY_BASE_S", 0.001)
    cluster.server_errors_for = {"a"}
    first = make()
    await first.start()
    cluster.add("a", "answer")
    await until(lambda: first.status()["held_reports"])
    await first.stop(drain_s=0.1)
    again = make(incarnation=2)
    await again.start()
    cluster.add("b", "answer")
    await until(lambda: cluster.state("b") == "COMPLETED")
    await until(lambda: again.status()["spooled"] == 1)
    cluster.server_errors_for.clear()
    await until(lambda: cluster.state("a") == "COMPLETED")


async def test_report_that_breaks_every_connection_does_not_block_others(make: Start, cluster: FakeCluster) -> None:
    cluster.drops_connection_for = {"a"}
    worker = make()
    await worker.start()
    cluster.add("a", "answer")
    await until(lambda: cluster.paths().count("/work/complete") == 1)
    cluster.add("b", "answer")
    await until(lambda: cluster.state("b") == "COMPLETED")
    await until(lambda: worker.status()["spooled"] == 1)
    cluster.drops_connection_for.clear()
    await until(lambda: cluster.state("a") == "COMPLETED")


async def test_refused_progress_does_not_lose_the_lease(
    make: Start, cluster: FakeCluster, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.refuses_progress = True
    worker = make()
    await worker.start()
    cluster.add("w", "wait", {"until": str(tmp_path / "go")})
    await until(lambda: "action=progress_refused" in caplog.text)
    await until(lambda: cluster.paths().count("/work/renew") >= 3)
    assert worker.status()["running"]
    (tmp_path / "go").touch()
    await until(lambda: cluster.state("w") == "COMPLETED")


async def test_registration_is_retried_until_the_incarnation_is_high_enough(make: Start, cluster: FakeCluster) -> None:
    cluster.faults["/nodes/register"] = [refusal(409, "conflict")]
    numbers = iter([1, 7, 7, 7, 7])
    await make(incarnation=lambda: next(numbers, 7)).start()
    await until(lambda: "/work/claim" in cluster.paths())
    assert [body["incarnation"] for path, body in cluster.calls if path == "/nodes/register"] == [1, 7]


async def test_a_report_that_the_disk_refuses_is_sent_from_memory(
    make: Start, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    full = [OSError(28, "No space left on device")] * 2
    put = Spool.put

    def failing(spool: Spool, report: Report) -> Spooled:
        if full:
            raise full.pop()
        return put(spool, report)

    monkeypatch.setattr(Spool, "put", failing)
    await make().start()
    cluster.add("a", "answer")
    await until(lambda: cluster.state("a") == "COMPLETED")
    assert caplog.text.count("action=spool_failed") == 1


async def test_a_worker_without_the_extra_says_what_to_install(
    make: Start, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("importlib.util.find_spec", lambda name: None)
    caplog.set_level(logging.WARNING)
    worker = make()
    await worker.start()
    await until(lambda: "/nodes/register" in cluster.paths())
    body: dict[str, Any] = next(body for path, body in cluster.calls if path == "/nodes/register")
    assert "selfplay" not in body["work_types"]
    assert body["games"] == {"cmaes_steps": []}
    advice = "open-spiel" if sys.version_info[:2] <= extras.OPENSPIEL_PYTHON_MAX else "Python 3.14 or older"
    assert "ringraft[selfplay]" in caplog.text and advice in caplog.text
    assert "ringraft[selfplay]" in worker.status()["missing"]["selfplay"]
