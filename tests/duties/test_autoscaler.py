"""The autoscaler on a real state machine: the workers that it wants, and its calls to the operator's program."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import msgpack
import pytest

from ringraft.base.clock import ManualClock
from ringraft.config import load_settings
from ringraft.duties import autoscaler
from ringraft.duties.autoscaler import BY, PENDING_WORKER_S, Autoscaler, ProgramFailed, ProgramHung, run_program
from ringraft.duties.duty import DutyContext
from ringraft.pools.demand import RunTimes, WorkerDemand, survey, wanted
from ringraft.settings.tree import ScalingSettings
from ringraft.state import commands as ops
from ringraft.state.model import Command, Entry, Epoch
from tests.duties.kit import LONG, WALL_MS, Log, campaign, headroom_of
from tests.state.support import Queue, new_item

SETTINGS = replace(
    load_settings(env={}).scaling, command=("rent",), wait_s=600, cooldown_s=100, idle_s=300, workers_max=6, step_max=2
)
RTX, H100 = {"name": "NVIDIA GeForce RTX 4090", "vram_gb": 24}, {"name": "H100", "vram_gb": 80}


def worker(queue: Queue, name: str, gpu: dict[str, Any] | None = RTX, **labels: str) -> None:
    offered = {"gpus": [gpu] if gpu else [], "labels": {"rented": "yes", **labels}}
    queue.done(ops.RegisterNode(name, 1, ("worker",), None, msgpack.packb(offered), (), "1"))


def add(queue: Queue, count: int = 1, **requirements: Any) -> None:
    items = [new_item(requirements=msgpack.packb(requirements) if requirements else b"") for _ in range(count)]
    queue.done(ops.AddBatch(tuple(items)))


def demand(queue: Queue, *, run_s: float = 300, later_s: float = 0, **rates: float) -> dict[str, WorkerDemand]:
    """The wanted and existing workers by GPU model, when an item may wait for ten minutes."""
    wall_ms = WALL_MS + round(later_s * 1000)
    target_rates = {name.replace("_of_", "/"): rate for name, rate in rates.items()}
    headroom = headroom_of(queue.machine.tables)
    return wanted(survey(headroom, RunTimes(run_s), wait_s=600, rates=target_rates, wall_ms=wall_ms))


def test_the_run_time_of_an_item_ends_when_its_program_exits() -> None:
    queue, runs = Queue(limits=LONG), RunTimes(600)
    add(queue)
    [item] = queue.claim()
    work_id, token = item["work_id"], item["lease"]["token"]
    exited = ops.Renew("n1", (ops.LeaseRef(work_id, token, has_exited=True),))
    for op, step_ms in ((ops.Start(work_id, token), 0), (exited, 10_000), (ops.Complete(work_id, token), 50_000)):
        queue.log_ms += step_ms
        entry = Entry(queue.log_ms, WALL_MS + queue.log_ms, Epoch(1, 1), (Command(op),))
        runs.applied(queue.machine.tables, queue.machine.apply(queue.machine.index + 1, entry))
    assert runs.expected_s(("selfplay", "")) == 10


def test_demand_is_the_workers_needed_to_finish_the_queue_in_time() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    assert demand(queue) == {"rtx4090": WorkerDemand(0, 1)}
    add(queue, 8)
    assert demand(queue) == {"rtx4090": WorkerDemand(4, 1)}, "each worker runs two items in ten minutes"
    assert demand(queue, run_s=3600) == {"rtx4090": WorkerDemand(8, 1)}, "never more workers than items"


@pytest.mark.parametrize(
    ("count", "running", "workers"), [(0.25, 0, 2), (0.4, 0, 4), (0.6, 0, 8), (0.25, 4, 2), (0.25, 1, 8)]
)
def test_items_that_share_a_gpu_want_fewer_workers(count: float, running: int, workers: int) -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    add(queue, 8 + running, gpu={"count": count})
    for _ in range(running):
        queue.claim("w1")
    assert demand(queue, run_s=600) == {"rtx4090": WorkerDemand(workers, 1)}


def test_a_worker_that_runs_four_quarters_does_not_run_four_whole_gpus() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    add(queue, 4, gpu={"count": 0.25})
    queue.done(ops.Claim("w1", None, 4, None, None))
    add(queue, 4, gpu={"count": 1})
    assert demand(queue, run_s=600) == {"rtx4090": WorkerDemand(4, 1)}


def test_an_unhealthy_worker_does_not_count_as_capacity() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "W1")
    add(queue, 1)
    headroom = headroom_of(queue.machine.tables)
    found = survey(headroom, RunTimes(300), wait_s=600, rates={}, wall_ms=WALL_MS, unwell={"w1": "hot"})
    assert wanted(found) == {"rtx4090": WorkerDemand(1, 0)}


def test_existing_workers_are_filled_before_more_are_requested() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1", H100)
    worker(queue, "w2")
    add(queue, 2, gpu={"min_vram_gb": 20})
    add(queue, 2, gpu={"min_vram_gb": 80})
    assert demand(queue, run_s=600) == {"h100": WorkerDemand(2, 1), "rtx4090": WorkerDemand(2, 1)}, (
        "the large items fill the H100, and the others fit on the smaller GPU"
    )


def test_overdue_items_need_workers_in_addition_to_the_busy_ones() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    add(queue, 2)
    queue.claim("w1")
    assert demand(queue, later_s=599) == {"rtx4090": WorkerDemand(1, 1)}, "the running item may still finish in time"
    assert demand(queue, later_s=601) == {"rtx4090": WorkerDemand(2, 1)}, "the waiting item is overdue"


def test_a_missing_gpu_model_is_requested_but_a_missing_label_is_not() -> None:
    queue = Queue(limits=LONG)
    add(queue)
    assert demand(queue) == {"none": WorkerDemand(1, 0)}, "the first worker"
    worker(queue, "w1", None)
    add(queue, gpu="NVIDIA H200")
    add(queue, gpu={"min_vram_gb": 40})
    add(queue, gpu={"count": 1})
    add(queue, labels={"zone": "mars"})
    found = demand(queue)
    assert {gpu: one.workers for gpu, one in found.items()} == {"none": 1, "h200": 1, "40gb": 1, "any": 1}


def test_a_campaign_wants_the_workers_for_its_target_rate_or_else_the_current_ones() -> None:
    queue = Queue(limits=LONG)
    for name in ("w1", "w2", "w3"):
        worker(queue, name)
    campaign(queue, "k")
    assert demand(queue, selfplay_of_hex8_2p=3600) == {"rtx4090": WorkerDemand(1, 3)}, "one worker measures the speed"
    for name in ("w1", "w2", "w3"):
        [item] = queue.claim(name)
        queue.done(ops.Start(item["work_id"], item["lease"]["token"]))
        # Ten games in twenty seconds.
        queue.done(ops.Complete(item["work_id"], item["lease"]["token"]), step_ms=20_000)
        queue.claim(name)
    assert demand(queue, selfplay_of_hex8_2p=3600) == {"rtx4090": WorkerDemand(2, 3)}, (
        "one game a second, two seconds each"
    )
    assert demand(queue) == {"rtx4090": WorkerDemand(3, 3)}, "without a target rate, all busy workers are wanted"


def test_run_times_are_learned_from_completions() -> None:
    queue, runs = Queue(limits=LONG), RunTimes(600)
    worker(queue, "w1")
    add(queue)
    [item] = queue.claim("w1")
    queue.done(ops.Start(item["work_id"], item["lease"]["token"]))
    kind = ("selfplay", "")
    assert runs.expected_s(kind) == 600
    queue.done(ops.Complete(item["work_id"], item["lease"]["token"]), step_ms=30_000)
    completed = SimpleNamespace(type="WORK_COMPLETED", data={"work_id": item["work_id"]})
    runs.applied(queue.machine.tables, SimpleNamespace(events=(completed,)))  # type: ignore[arg-type]
    assert runs.expected_s(kind) == 30
    runs.note(kind, 60)
    assert runs.expected_s(kind) == 45


class ScalerHarness:
    """An autoscaler whose program only records its calls."""

    def __init__(self, queue: Queue, **changes: Any) -> None:
        self.queue = queue
        self.log = Log(queue)
        self.clock = ManualClock(wall_ms=WALL_MS)
        self.calls: list[str] = []
        self.leads = True
        self.fault: Exception | None = None
        self.settings: ScalingSettings = replace(SETTINGS, **changes)
        self.scaler = self.new_leader()

    def new_leader(self) -> Autoscaler:
        """A new autoscaler, as on a voter that has just become leader."""
        context = DutyContext(self.log, self.log, self.clock, lambda: self.leads)
        return Autoscaler(context, settings=self.settings, default_run_s=600, run=self.run)

    async def run(self, words: Sequence[str]) -> None:
        self.calls.append(" ".join(words))
        if self.fault is not None:
            raise self.fault

    async def after(self, seconds: float) -> list[str]:
        """Advance the clock, run one round, and return the calls to the program."""
        self.clock.advance_ms(seconds * 1000)
        self.calls.clear()
        await self.scaler.run()
        return list(self.calls)


async def test_workers_are_requested_in_steps_up_to_the_limit(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    add(queue, 20)
    harness = ScalerHarness(queue)
    assert await harness.after(0) == [], "a new leader does not know what its predecessor requested"
    assert await harness.after(99) == []
    assert await harness.after(1) == ["rent add 2 rtx4090"]
    assert await harness.after(99) == [], "the requested workers are still starting"
    for name in ("w2", "w3", "w4", "w5"):
        worker(queue, name)
    assert await harness.after(1) == ["rent add 1 rtx4090"]
    worker(queue, "w6")
    assert await harness.after(100) == [] == await harness.after(1)
    assert caplog.text.count("action=scale_full") == 1, "logged only once"
    assert harness.scaler.last == {"rtx4090": WorkerDemand(20, 6)}, "the full demand is still reported"
    harness.leads = False
    assert await harness.after(100) == [] and harness.scaler.last == {}


async def test_requested_workers_that_never_arrive_count_toward_the_limit() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    add(queue, 20)
    harness = ScalerHarness(queue)
    await harness.after(0)
    assert [await harness.after(100) for _ in range(4)] == [
        ["rent add 2 rtx4090"], ["rent add 2 rtx4090"], ["rent add 1 rtx4090"], []
    ]  # fmt: skip
    queue.done(ops.NodeStatus("w1", 1, False))
    worker(queue, "w2")
    assert await harness.after(100) == ["rent add 1 rtx4090"], "one worker arrived and another left"
    harness.fault = ProgramHung("timed out")
    with pytest.raises(ProgramHung):
        await harness.after(PENDING_WORKER_S)
    assert harness.calls == ["rent add 2 rtx4090"], "requests expire after a day"
    harness.fault = None
    assert [await harness.after(100) for _ in range(3)] == [["rent add 2 rtx4090"], ["rent add 1 rtx4090"], []], (
        "the killed program may have requested its workers"
    )


async def test_an_unavailable_gpu_model_does_not_block_requests_for_others() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1", None)
    add(queue, 3, gpu="H200")
    add(queue, 1, gpu="A100")
    harness = ScalerHarness(queue)
    await harness.after(0)
    harness.fault = ProgramFailed("none left")
    with pytest.raises(ProgramFailed):
        await harness.after(100)
    assert harness.calls == ["rent add 2 h200"]
    harness.fault = None
    assert await harness.after(50) == [], "a failed call starts the cooldown too"
    assert await harness.after(50) == ["rent add 1 a100"]
    assert await harness.after(100) == ["rent add 2 h200"]


async def test_a_node_is_drained_before_removal_even_across_a_leader_change() -> None:
    queue = Queue(limits=LONG)
    for name in ("w1", "w2", "w3"):
        worker(queue, name)
    queue.done(ops.RegisterNode("own", 1, ("worker",), None, msgpack.packb({"gpus": [RTX]}), (), "1"))
    add(queue, 3)
    items = [queue.claim(name)[0] for name in ("w1", "w2", "w3")]
    harness, tables = ScalerHarness(queue, workers_min=3), queue.machine.tables
    await harness.after(0)
    queue.done(ops.Complete(items[1]["work_id"], items[1]["lease"]["token"]))
    assert await harness.after(299) == [] and not tables.drained, "the worker was needed recently"
    await harness.after(301)
    assert {name: record.by for name, record in tables.drained.items()} == {"w2": BY}, "only the idle rented worker"
    harness.scaler = harness.new_leader()
    assert await harness.after(1) == ["rent remove w2"]
    assert await harness.after(1) == [], "the removal was already requested"
    assert await harness.after(100) == ["rent remove w2"], "the worker is still up"
    queue.done(ops.NodeStatus("w2", 1, False))
    assert await harness.after(1) == []
    assert not tables.drained, "a new machine with that name can get work"


async def test_a_busy_draining_node_is_undrained_when_it_is_needed() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    worker(queue, "w2")
    add(queue, 1)
    [item] = queue.claim("w1")
    queue.done(ops.DrainNode("w1", BY))
    queue.done(ops.DrainNode("w2", "ada"))
    harness = ScalerHarness(queue)
    assert await harness.after(0) == [], "w1 still holds a lease"
    add(queue, 1)
    assert await harness.after(0) == []
    assert list(queue.machine.tables.drained) == ["w2"], "an operator's drain remains"
    queue.done(ops.Complete(item["work_id"], item["lease"]["token"]))
    assert await harness.after(0) == []


async def test_a_dry_run_changes_nothing(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    worker(queue, "w2", H100)
    add(queue, 5, gpu="H100")
    harness = ScalerHarness(queue, dry_run=True)
    await harness.after(0)
    assert await harness.after(300) == []
    assert "action=scale_add gpu=h100 count=2" in caplog.text
    assert harness.log.proposed == []


async def test_a_program_that_fails_or_hangs_raises_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    await run_program(["true", "add"])
    with pytest.raises(ProgramFailed, match="false add exited with code 1"):
        await run_program(["false", "add"])
    with pytest.raises(FileNotFoundError):
        await run_program(["/nowhere/rent", "add"])
    monkeypatch.setattr(autoscaler, "PROGRAM_S", 0.05)
    with pytest.raises(ProgramHung, match=r"sleep 1000 took longer than 0\.05 s and was killed"):
        await run_program(["sleep", "1000"])
