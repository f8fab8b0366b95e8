"""How many workers are wanted, and what an operator's program is told, on a state that is a real one."""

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
from ringraft.duties.demand import RunTimes, Wanted, survey, wanted
from ringraft.settings.tree import ScalingSettings
from ringraft.state import commands as ops
from tests.duties.kit import LONG, WALL_MS, Log, campaign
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


def asked(queue: Queue, *, run_s: float = 300, later_s: float = 0, **rates: float) -> dict[str, Wanted]:
    """(wanted, there) by GPU, where an item may wait for ten minutes."""
    wall_ms = WALL_MS + round(later_s * 1000)
    said = {name.replace("_of_", "/"): rate for name, rate in rates.items()}
    return wanted(survey(queue.machine.tables, RunTimes(run_s), wait_s=600, rates=said, wall_ms=wall_ms))


def test_a_queue_wants_as_many_as_get_through_it_in_time() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    assert asked(queue) == {"rtx4090": Wanted(0, 1)}
    add(queue, 8)
    assert asked(queue) == {"rtx4090": Wanted(4, 1)}, "each of them runs two in ten minutes"
    assert asked(queue, run_s=3600) == {"rtx4090": Wanted(8, 1)}, "more than there are items would have nothing to do"


@pytest.mark.parametrize(
    ("count", "running", "workers"), [(0.25, 0, 2), (0.4, 0, 4), (0.6, 0, 8), (0.25, 4, 2), (0.25, 1, 8)]
)
def test_items_that_share_a_gpu_want_fewer_workers(count: float, running: int, workers: int) -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    add(queue, 8 + running, gpu={"count": count})
    for _ in range(running):
        queue.claim("w1")
    assert asked(queue, run_s=600) == {"rtx4090": Wanted(workers, 1)}


def test_a_worker_that_runs_four_quarters_does_not_run_four_whole_gpus() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    add(queue, 4, gpu={"count": 0.25})
    queue.done(ops.Claim("w1", None, 4, None, None))
    add(queue, 4, gpu={"count": 1})
    assert asked(queue, run_s=600) == {"rtx4090": Wanted(4, 1)}


def test_a_worker_whose_machine_is_not_well_gets_through_nothing() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "W1")
    add(queue, 1)
    found = survey(queue.machine.tables, RunTimes(300), wait_s=600, rates={}, wall_ms=WALL_MS, unwell={"w1": "hot"})
    assert wanted(found) == {"rtx4090": Wanted(1, 0)}


def test_work_goes_to_what_is_there_before_anything_is_rented_for_it() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1", H100)
    worker(queue, "w2")
    add(queue, 2, gpu={"min_vram_gb": 20})
    add(queue, 2, gpu={"min_vram_gb": 80})
    assert asked(queue, run_s=600) == {"h100": Wanted(2, 1), "rtx4090": Wanted(2, 1)}, (
        "those that only an H100 can run fill it, and for the others the smaller GPU will do"
    )


def test_what_waits_too_long_counts_beside_those_at_work() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    add(queue, 2)
    queue.claim("w1")
    assert asked(queue, later_s=599) == {"rtx4090": Wanted(1, 1)}, "it will have finished in time"
    assert asked(queue, later_s=601) == {"rtx4090": Wanted(2, 1)}, "it has not"


def test_a_gpu_that_nobody_has_is_wanted_and_a_label_is_not() -> None:
    queue = Queue(limits=LONG)
    add(queue)
    assert asked(queue) == {"none": Wanted(1, 0)}, "the first worker"
    worker(queue, "w1", None)
    add(queue, gpu="NVIDIA H200")
    add(queue, gpu={"min_vram_gb": 40})
    add(queue, gpu={"count": 1})
    add(queue, labels={"zone": "mars"})
    found = asked(queue)
    assert {gpu: one.workers for gpu, one in found.items()} == {"none": 1, "h200": 1, "40gb": 1, "any": 1}


def test_a_target_rate_wants_what_keeps_it_and_campaigns_without_one_what_there_is() -> None:
    queue = Queue(limits=LONG)
    for name in ("w1", "w2", "w3"):
        worker(queue, name)
    campaign(queue, "k")
    assert asked(queue, selfplay_of_hex8_2p=3600) == {"rtx4090": Wanted(1, 3)}, "one, to learn how fast they are"
    for name in ("w1", "w2", "w3"):
        [item] = queue.claim(name)
        queue.done(ops.Start(item["work_id"], item["lease"]["token"]))
        # Ten games in twenty seconds.
        queue.done(ops.Complete(item["work_id"], item["lease"]["token"]), step_ms=20_000)
        queue.claim(name)
    assert asked(queue, selfplay_of_hex8_2p=3600) == {"rtx4090": Wanted(2, 3)}, "one game a second, two seconds each"
    assert asked(queue) == {"rtx4090": Wanted(3, 3)}, "all are busy, and nobody said that fewer would do"


def test_run_times_follow_what_is_completed() -> None:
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


class Rented:
    """A scaler whose program is a list of what it was told."""

    def __init__(self, queue: Queue, **changes: Any) -> None:
        self.queue = queue
        self.log = Log(queue)
        self.clock = ManualClock(wall_ms=WALL_MS)
        self.told: list[str] = []
        self.leads = True
        self.fault: Exception | None = None
        self.settings: ScalingSettings = replace(SETTINGS, **changes)
        self.scaler = self.successor()

    def successor(self) -> Autoscaler:
        """The one of a voter that leads from now on."""
        return Autoscaler(replica=self.log, consensus=self.log, settings=self.settings, default_run_s=600,
                          clock=self.clock,
                      leads=lambda: self.leads, run=self.run)  # type: ignore[arg-type]  # fmt: skip

    async def run(self, words: Sequence[str]) -> None:
        self.told.append(" ".join(words))
        if self.fault is not None:
            raise self.fault

    async def after(self, seconds: float) -> list[str]:
        """What the program is told in a round so much later."""
        self.clock.advance_ms(seconds * 1000)
        self.told.clear()
        await self.scaler.run()
        return list(self.told)


async def test_more_are_asked_for_step_by_step_and_never_beyond_the_limit(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    add(queue, 20)
    rented = Rented(queue)
    assert await rented.after(0) == [], "a new leader does not know what the one before it has asked for"
    assert await rented.after(99) == []
    assert await rented.after(1) == ["rent add 2 rtx4090"]
    assert await rented.after(99) == [], "they are on their way"
    for name in ("w2", "w3", "w4", "w5"):
        worker(queue, name)
    assert await rented.after(1) == ["rent add 1 rtx4090"]
    worker(queue, "w6")
    assert await rented.after(100) == [] == await rented.after(1)
    assert caplog.text.count("action=scale_full") == 1, "said once"
    assert rented.scaler.last == {"rtx4090": Wanted(20, 6)}, "what is wanted is told all the same"
    rented.leads = False
    assert await rented.after(100) == [] and rented.scaler.last == {}


async def test_machines_that_never_come_are_not_asked_for_without_end() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    add(queue, 20)
    rented = Rented(queue)
    await rented.after(0)
    assert [await rented.after(100) for _ in range(4)] == [
        ["rent add 2 rtx4090"], ["rent add 2 rtx4090"], ["rent add 1 rtx4090"], []
    ]  # fmt: skip
    queue.done(ops.NodeStatus("w1", 1, False))
    worker(queue, "w2")
    assert await rented.after(100) == ["rent add 1 rtx4090"], "one has come, and another has gone"
    rented.fault = ProgramHung("for long")
    with pytest.raises(ProgramHung):
        await rented.after(PENDING_WORKER_S)
    assert rented.told == ["rent add 2 rtx4090"], "nobody will come after a day"
    rented.fault = None
    assert [await rented.after(100) for _ in range(3)] == [["rent add 2 rtx4090"], ["rent add 1 rtx4090"], []], (
        "what the program was doing when it was ended may have been done"
    )


async def test_a_gpu_that_cannot_be_had_keeps_no_other_from_coming() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1", None)
    add(queue, 3, gpu="H200")
    add(queue, 1, gpu="A100")
    rented = Rented(queue)
    await rented.after(0)
    rented.fault = ProgramFailed("none left")
    with pytest.raises(ProgramFailed):
        await rented.after(100)
    assert rented.told == ["rent add 2 h200"]
    rented.fault = None
    assert await rented.after(50) == [], "it may have worked nevertheless"
    assert await rented.after(50) == ["rent add 1 a100"]
    assert await rented.after(100) == ["rent add 2 h200"]


async def test_a_node_is_drained_before_it_is_removed_whoever_leads() -> None:
    queue = Queue(limits=LONG)
    for name in ("w1", "w2", "w3"):
        worker(queue, name)
    queue.done(ops.RegisterNode("own", 1, ("worker",), None, msgpack.packb({"gpus": [RTX]}), (), "1"))
    add(queue, 3)
    items = [queue.claim(name)[0] for name in ("w1", "w2", "w3")]
    rented, tables = Rented(queue, workers_min=3), queue.machine.tables
    await rented.after(0)
    queue.done(ops.Complete(items[1]["work_id"], items[1]["lease"]["token"]))
    assert await rented.after(299) == [] and not tables.drained, "it was wanted a moment ago"
    await rented.after(301)
    assert {name: record.by for name, record in tables.drained.items()} == {"w2": BY}, "the idle one that is rented"
    rented.scaler = rented.successor()
    assert await rented.after(1) == ["rent remove w2"]
    assert await rented.after(1) == [], "it was told"
    assert await rented.after(100) == ["rent remove w2"], "it is there still"
    queue.done(ops.NodeStatus("w2", 1, False))
    assert await rented.after(1) == []
    assert not tables.drained, "the next machine of that name may work"


async def test_a_node_that_is_still_at_work_is_taken_back_when_it_is_wanted() -> None:
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    worker(queue, "w2")
    add(queue, 1)
    [item] = queue.claim("w1")
    queue.done(ops.DrainNode("w1", BY))
    queue.done(ops.DrainNode("w2", "ada"))
    rented = Rented(queue)
    assert await rented.after(0) == [], "it has something to finish"
    add(queue, 1)
    assert await rented.after(0) == []
    assert list(queue.machine.tables.drained) == ["w2"], "what a person has drained stays so"
    queue.done(ops.Complete(item["work_id"], item["lease"]["token"]))
    assert await rented.after(0) == []


async def test_a_dry_run_changes_nothing(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    queue = Queue(limits=LONG)
    worker(queue, "w1")
    worker(queue, "w2", H100)
    add(queue, 5, gpu="H100")
    rented = Rented(queue, dry_run=True)
    await rented.after(0)
    assert await rented.after(300) == []
    assert "action=scale_add gpu=h100 count=2" in caplog.text
    assert rented.log.proposed == []


async def test_a_program_that_fails_or_hangs_is_told_of(monkeypatch: pytest.MonkeyPatch) -> None:
    await run_program(["true", "add"])
    with pytest.raises(ProgramFailed, match="false add exited with code 1"):
        await run_program(["false", "add"])
    with pytest.raises(FileNotFoundError):
        await run_program(["/nowhere/rent", "add"])
    monkeypatch.setattr(autoscaler, "PROGRAM_S", 0.05)
    with pytest.raises(ProgramHung, match=r"sleep 1000 took longer than 0\.05 s and was killed"):
        await run_program(["sleep", "1000"])
