"""An item's input files and artifacts, with failing transfers and unusual paths."""

from __future__ import annotations

import asyncio
import json
import threading
from pathlib import Path
from typing import Any

import pytest

from ringraft.base.clock import ManualClock
from ringraft.data.store import Store
from ringraft.worker.executors import Executor, Executors, Resolved
from ringraft.worker.process.run_files import write_surroundings
from tests.waiting import until
from tests.wording import Naming
from tests.worker.cluster import FakeCluster
from tests.worker.kit import WORKLOADS, Config, FakeTransfer, Start

MODEL = "ab" * 32


@pytest.fixture
def transfer() -> FakeTransfer:
    return FakeTransfer()


def leave_finished(data: Path, artifacts: Any, *, token: int) -> Path:
    """Create the run directory that a worker leaves when it is killed just after its item has finished."""
    directory = data / "runs" / f"k.{token}"
    directory.mkdir(parents=True)
    item = {"work_id": "k", "token": token, "entry_point": "workloads:keep"}
    (directory / "item.json").write_text(json.dumps(item))
    (directory / "result.json").write_text(json.dumps({"result": {"kept": 1}, "artifacts": artifacts}))
    return directory


def an_artifact(data: Path) -> dict[str, Any]:
    path = data / "output" / "keep" / "k.txt"
    path.parent.mkdir(parents=True)
    path.write_text("data")
    return {"name": "k.txt", "path": str(path)}


@pytest.mark.parametrize("path", ["a\0b", "loop/x", "x" * 5000, ""])
async def test_artifact_with_an_invalid_path_does_not_stop_the_worker(
    make: Start, cluster: FakeCluster, tmp_path: Path, path: str
) -> None:
    output = tmp_path / "data" / "output"
    output.mkdir(parents=True)
    (output / "loop").symlink_to(output / "loop")
    cluster.add("k", "elsewhere")
    directory = leave_finished(tmp_path / "data", [{"path": f"{output}/{path}"}], token=cluster.grant("k", "w1"))
    await make().start()
    await until(lambda: cluster.reports["complete"] or cluster.reports["fail"])
    await until(lambda: "/work/claim" in cluster.paths() and not directory.exists())


async def test_disk_error_on_an_artifact_fails_the_item_but_not_the_worker(
    make: Start, cluster: FakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(store: Store, source: Path, uid: int | None, is_disposable: bool) -> Any:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(Store, "keep", refuse)
    cluster.add("k", "elsewhere")
    leave_finished(tmp_path / "data", [an_artifact(tmp_path / "data")], token=cluster.grant("k", "w1"))
    worker = make()
    await worker.start()
    await until(lambda: cluster.reports["fail"])
    assert "Input/output error" in cluster.reports["fail"][0]["error"]
    cluster.add("again", "keep")
    await until(lambda: len(cluster.reports["fail"]) == 2)


async def test_leftover_result_survives_an_unreachable_cluster(
    make: Start, cluster: FakeCluster, tmp_path: Path, transfer: FakeTransfer
) -> None:
    cluster.add("k", "elsewhere")
    leave_finished(tmp_path / "data", [an_artifact(tmp_path / "data")], token=cluster.grant("k", "w1"))
    cluster.is_unreachable = transfer.is_failing = True
    await make(transfer=transfer).start()
    await until(lambda: transfer.asked >= 2)
    cluster.is_unreachable = transfer.is_failing = False
    await until(lambda: cluster.state("k") == "COMPLETED")
    assert transfer.sent == [artifact["sha256"] for artifact in cluster.reports["complete"][0]["artifacts"]]


async def test_leftover_that_cannot_be_replicated_is_abandoned_when_its_lease_is_lost(
    make: Start, cluster: FakeCluster, tmp_path: Path, transfer: FakeTransfer
) -> None:
    cluster.add("k", "elsewhere")
    leave_finished(tmp_path / "data", [an_artifact(tmp_path / "data")], token=cluster.grant("k", "w1"))
    transfer.is_failing = True
    await make(transfer=transfer).start()
    await until(lambda: transfer.asked >= 2)
    assert "/nodes/register" not in cluster.paths()
    cluster.grant("k", "w2")
    await until(lambda: "/work/claim" in cluster.paths())
    assert cluster.items["k"]["lease"]["node_id"] == "w2"


async def test_finished_item_survives_a_long_partition_and_an_expired_lease(
    make: Start, cluster: FakeCluster, transfer: FakeTransfer
) -> None:
    clock = ManualClock()
    worker = make(clock=clock, transfer=transfer)
    await worker.start()
    transfer.is_failing = True
    cluster.add("k", "keep")
    await until(lambda: transfer.asked)
    cluster.is_unreachable = True
    clock.advance_ms(3_601_000)
    asked = len(cluster.calls)
    await until(lambda: cluster.paths()[asked:].count("/work/renew") >= 2)
    cluster.items["k"].update(state="PENDING", lease=None, work_type="elsewhere")
    cluster.is_unreachable = False
    asked = len(cluster.calls)
    await until(lambda: cluster.paths()[asked:].count("/work/renew") >= 2)
    transfer.is_failing = False
    await until(lambda: cluster.state("k") == "COMPLETED")
    assert cluster.reports["release"] == []


async def test_an_item_that_waits_for_its_files_is_released_by_a_stop(
    make: Start, cluster: FakeCluster, transfer: FakeTransfer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringraft.worker.executors.Executor.files", lambda self, config: [MODEL])
    transfer.is_stuck = True
    worker = make(transfer=transfer)
    await worker.start()
    cluster.add("a", "answer")
    await until(lambda: transfer.asked)
    await worker.stop(drain_s=0.1)
    assert [body["work_id"] for body in cluster.reports["release"]] == ["a"]


async def test_item_waits_for_an_unavailable_file_without_spending_an_attempt(
    make: Start, cluster: FakeCluster, transfer: FakeTransfer, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr("ringraft.worker.executors.Executor.files", lambda self, config: [MODEL])
    monkeypatch.setattr("ringraft.worker.files.staging.FETCH_RETRY_S", 0.01)
    transfer.is_failing = True
    await make(transfer=transfer, wait_s=60.0).start()
    cluster.add("a", "answer")
    await until(lambda: transfer.asked > 2)
    assert cluster.reports["fail"] == []
    [log] = (tmp_path / "data" / "work-logs").glob("a.*.log")
    assert log.read_text().splitlines() == [Naming("60 s", MODEL)]
    transfer.is_failing = False
    await until(lambda: cluster.state("a") == "COMPLETED")


async def test_failure_names_the_file_that_cannot_be_fetched(
    make: Start, cluster: FakeCluster, transfer: FakeTransfer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringraft.worker.executors.Executor.files", lambda self, config: [MODEL])
    transfer.is_failing = True
    await make(transfer=transfer).start()
    cluster.add("a", "answer")
    await until(lambda: cluster.reports["fail"])
    assert MODEL in cluster.reports["fail"][0]["error"] and cluster.reports["fail"][0]["retryable"]


def test_training_can_run_with_only_some_of_its_files() -> None:
    training = Executor("training", entry_point="a:b", inputs=("model", "files"), partial_input="files")
    config = {"model": "a" * 64, "files": ["b" * 64, "c" * 64]}
    assert training.can_do_without(config, ["b" * 64])
    assert not training.can_do_without(config, ["b" * 64, "c" * 64]), "there is nothing to learn from"
    assert not training.can_do_without(config, ["a" * 64]), "the initial model is required"
    assert not Executor("selfplay", entry_point="a:b", inputs=("model",)).can_do_without(config, ["a" * 64])


async def test_item_that_finishes_during_a_drain_is_still_reported(
    make: Start, cluster: FakeCluster, transfer: FakeTransfer, tmp_path: Path
) -> None:
    worker = make(Config({"keep": WORKLOADS["keep"]}, drain_s=4.0), transfer=transfer)
    await worker.start()
    transfer.is_failing = True
    cluster.add("k", "keep")
    await until(lambda: transfer.asked)
    stopping = asyncio.create_task(worker.stop())
    await until(lambda: any(attempt.state.is_draining for attempt in worker._slots.attempts.values()))
    transfer.is_failing = False
    await stopping
    assert cluster.state("k") == "COMPLETED"


async def test_item_with_a_missing_dependency_fails_instead_of_being_released(
    make: Start, cluster: FakeCluster
) -> None:
    await make().start()
    cluster.add("a", "plan")
    cluster.items["a"]["depends_on"] = ["gone"]
    await until(lambda: cluster.reports["fail"])
    assert "cannot be read" in cluster.reports["fail"][0]["error"]
    assert cluster.reports["release"] == []


async def test_dependency_results_are_written_off_the_event_loop(
    make: Start, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    wrote: list[int] = []

    def note(*arguments: Any) -> None:
        wrote.append(threading.get_ident())
        write_surroundings(*arguments)

    async def resolve(cluster: Any, item: Any) -> Resolved:
        return Resolved({}, {"dependencies": {}})

    monkeypatch.setattr("ringraft.worker.process.run_files.write_surroundings", note)
    await make(Config(), built_in=Executors({"answer": Executor("answer", ("/bin/true",), resolve=resolve)})).start()
    cluster.add("a", "answer")
    await until(lambda: cluster.state("a") == "COMPLETED")
    assert wrote and threading.get_ident() not in wrote
