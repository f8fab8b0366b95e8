"""Gangs and lower work: it makes room as soon as all workers of a gang are there, and a gang makes room as a whole."""

from __future__ import annotations

import msgpack
from hypothesis import given, settings
from hypothesis import strategies as st

from ringraft.state import commands as ops
from ringraft.state.decide.preempt import PREEMPT_AFTER_MS
from ringraft.state.machine import StateMachine
from ringraft.state.model import Limits
from tests.breadth import examples
from tests.state.support import PROFILE, Queue, new_item

NODES = ("n1", "n2", "n3")
GPU = msgpack.packb({"gpu": {}})
CAPABILITIES = msgpack.packb({"gpus": [{"name": "a"}]})
CHECKPOINT = msgpack.packb({"files": ["ab"]})
RENEWAL_MS = 10_000


class Cluster(Queue):
    """Workers with a GPU and one slot each, which claim when their process has ended. ``runs``: (id, token)."""

    def __init__(self) -> None:
        super().__init__(Limits(preempt_margin=20, lease_default_ms=30_000, retention_ms=10_000_000))
        self.runs: dict[str, tuple[str, int] | None] = dict.fromkeys(NODES)
        for name in NODES:
            self.do(ops.RegisterNode(name, 1, ("worker",), None, CAPABILITIES, (), "1.0"))

    def begin(self, *items: str, has_checkpoints: bool = True, **more: int) -> None:
        """Add items of one worker each, and have each claimed and run."""
        for node_id, name in zip(NODES, items, strict=True):
            self.done(ops.Add(new_item(name, requirements=GPU, target_node=node_id, **more)))
            self.ask(node_id)
            if has_checkpoints:
                self.done(ops.Renew(node_id, (ops.LeaseRef(*self.held(node_id), CHECKPOINT),)))

    def held(self, node_id: str) -> tuple[str, int]:
        run = self.runs[node_id]
        assert run is not None, f"{node_id} runs nothing"
        return run

    def ask(self, node_id: str) -> None:
        told = self.done(ops.Claim(node_id, None, 1, None, None))
        if told["claimed"]:
            self.runs[node_id] = told["claimed"][0], told["tokens"][0]
            self.do(ops.Start(*self.held(node_id)))

    def go_on(self, step_ms: int = RENEWAL_MS, progress: bytes | None = None) -> dict[str, str]:
        """Everyone renews what it runs, and then asks for work if that is over. Who lost what."""
        self.do(ops.Tick(), step_ms)
        lost: dict[str, str] = {}
        for node_id in NODES:
            if self.runs[node_id] is not None:
                [told] = self.done(ops.Renew(node_id, (ops.LeaseRef(*self.held(node_id), progress),)))["leases"]
                if not told["ok"]:
                    lost[told["work_id"]] = told["code"]
                    self.runs[node_id] = None
        for node_id in NODES:
            if self.runs[node_id] is None:
                self.ask(node_id)
        return lost


def test_lower_work_makes_room_for_a_gang_once_all_its_workers_are_there() -> None:
    cluster = Cluster()
    cluster.begin("a", "b", "c", priority=30)
    cluster.done(ops.Add(new_item("g", gang_size=3, gang_timeout_ms=60_000, priority=50, requirements=GPU)))
    assert cluster.go_on(PREEMPT_AFTER_MS) == {"c": "preempted"}, "the last to promise knows that all are there"
    told = cluster.machine.why("g")
    assert told is not None and "2 would preempt lower-priority work for it" in told["reasons"][-1]["detail"]
    assert cluster.go_on() == {"a": "preempted", "b": "preempted"}
    assert cluster.go_on() == {}
    assert {run and run[0] for run in cluster.runs.values()} == {"g"}
    assert [cluster.item(name)["attempt"] for name in "abc"] == [0, 0, 0]


def test_nothing_is_ended_for_a_gang_that_cannot_come_together() -> None:
    cluster = Cluster()
    cluster.begin("a", "b", "c", priority=30)
    cluster.done(ops.Release(*cluster.held("n3")))
    cluster.done(ops.Cancel("c"))
    cluster.done(ops.Add(new_item("long", priority=31, requirements=GPU, target_node="n3")))
    cluster.ask("n3")
    cluster.done(ops.Add(new_item("g", gang_size=3, gang_timeout_ms=60_000, priority=50, requirements=GPU)))
    for _ in range(30):
        assert cluster.go_on() == {}, "n3 would have to begin anew"
    assert cluster.held("n3")[0] == "long"


def test_a_gang_for_which_too_few_make_room_keeps_none_waiting_for_whom_enough_do() -> None:
    cluster = Cluster()
    cluster.begin("a", "b", "c", has_checkpoints=False, priority=30)
    for node_id in ("n2", "n3"):
        cluster.done(ops.Renew(node_id, (ops.LeaseRef(*cluster.held(node_id), CHECKPOINT),)))
    for name, size in (("never", 3), ("g", 2)):
        cluster.done(ops.Add(new_item(name, gang_size=size, gang_timeout_ms=60_000, priority=50, requirements=GPU)))
    for _ in range(20):
        cluster.go_on()
    assert {name: cluster.held(name)[0] for name in NODES} == {"n1": "a", "n2": "g", "n3": "g"}


def test_a_gang_makes_room_as_a_whole_and_goes_on_from_its_checkpoint() -> None:
    cluster = Cluster()
    cluster.done(ops.Add(new_item("g", gang_size=2, gang_timeout_ms=60_000, priority=30, requirements=GPU)))
    for node_id in ("n1", "n2", "n1"):
        cluster.ask(node_id)
    cluster.done(ops.Renew("n1", (ops.LeaseRef(*cluster.held("n1"), CHECKPOINT),)))
    cluster.done(ops.Add(new_item("high", priority=50, requirements=GPU, target_node="n2")))
    assert cluster.go_on(PREEMPT_AFTER_MS) == {"g": "preempted"}
    assert cluster.item("g")["state"] == "PENDING" and cluster.item("g")["attempt"] == 0
    cluster.go_on()
    assert cluster.held("n2")[0] == "high"
    cluster.go_on()
    assert {cluster.held(name)[0] for name in ("n1", "n3")} == {"g"}
    assert cluster.item("g")["progress"] == {"files": ["ab"]}


def test_a_gang_that_made_room_does_not_come_together_in_that_place() -> None:
    cluster = Cluster()
    for name, size, priority in (("gang", 2, 40), ("a", 0, 10), ("b", 0, 10), ("c", 0, 10), ("high", 0, 70)):
        gang = {"gang_size": size, "gang_timeout_ms": 60_000} if size else {}
        cluster.done(ops.Add(new_item(name, priority=priority, requirements=GPU, **gang)))
        cluster.go_on(progress=CHECKPOINT)
    for _ in range(3):
        cluster.go_on(progress=CHECKPOINT)
    assert cluster.item("high")["state"] == "RUNNING"


def behind_lower_work(cluster: Cluster) -> list[str]:
    """Who waits while what is lower has all the workers that it needs; of gangs only while none has its time."""
    tables = cluster.machine.tables
    items = [item for item in tables.items.values() if not item.is_final]
    running = [item.priority for item in items for _ in item.holders()]
    waiting = [
        item for item in items if not item.is_leased and not (tables.gang_reservations and item.spec.new.gang_size)
    ]
    return [
        item.spec.id
        for item in waiting
        if sum(1 for priority in running if priority <= item.priority - 20) >= max(1, item.spec.new.gang_size)
    ]


works = st.tuples(
    st.sampled_from(["add", "add", "go_on", "complete"]), st.integers(0, 3), st.sampled_from([10, 40, 70])
)


@given(st.lists(works, min_size=5, max_size=30))
@settings(PROFILE, max_examples=examples(100))
def test_work_of_all_sizes_makes_room_and_loses_nothing(steps: list[tuple[str, int, int]]) -> None:
    """Whoever waits for a gang, is a part of it or makes room: a gang has all its workers or none, no attempt is lost,
    and nothing waits for long that lower work could make room for."""
    cluster = Cluster()
    for number, (verb, size, priority) in enumerate(steps):
        if verb == "add":
            gang = {"gang_size": size, "gang_timeout_ms": 60_000} if size else {}
            cluster.done(ops.Add(new_item(f"i{number}", priority=priority, requirements=GPU, **gang)))
        elif verb == "complete" and cluster.runs[NODES[size % 3]] is not None:
            cluster.do(ops.Complete(*cluster.held(NODES[size % 3])))
        cluster.go_on(progress=CHECKPOINT)
        for item in cluster.machine.tables.items.values():
            assert item.attempt == 0
            parts = len(item.holders()) + sum(1 for member in item.members if member.is_done)
            assert not item.is_leased or parts == max(1, item.spec.new.gang_size)
    assert StateMachine.restore(cluster.machine.snapshot(), strict=True).digest() == cluster.machine.digest()
    for _ in range(60):
        cluster.go_on(progress=CHECKPOINT)
        if not (behind := behind_lower_work(cluster)):
            break
    assert not behind
