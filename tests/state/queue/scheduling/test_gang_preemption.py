"""Gangs and preemption: a gang preempts only once all its workers are available, and is preempted as a whole."""

from __future__ import annotations

import msgpack
from hypothesis import example, given, settings
from hypothesis import strategies as st

from ringraft.state import commands as ops
from ringraft.state.machine import StateMachine
from ringraft.state.model import Limits
from ringraft.state.queue.storage.indexes import sort_key
from ringraft.state.records import Item
from tests.breadth import examples
from tests.scheduling.scheduled import Scheduled
from tests.state.support import PROFILE, new_item

NODES = ("n1", "n2", "n3")
GPU = msgpack.packb({"gpu": {}})
CAPABILITIES = msgpack.packb({"gpus": [{"name": "a"}]})
CHECKPOINT = msgpack.packb({"files": ["ab"]})
RENEWAL_MS = 10_000


class Cluster(Scheduled):
    """Workers with one GPU and one slot, which claim when idle. ``runs`` has each worker's (work id, token)."""

    def __init__(self) -> None:
        super().__init__(Limits(preempt_margin=20, lease_default_ms=30_000, retention_ms=10_000_000))
        self.runs: dict[str, tuple[str, int] | None] = dict.fromkeys(NODES)
        for name in NODES:
            self.do(ops.RegisterNode(name, 1, ("worker",), None, CAPABILITIES, (), "1.0"))

    def begin(self, *items: str, has_checkpoints: bool = True, **more: int) -> None:
        """Add one single-worker item per node, and claim and start each."""
        for node_id, name in zip(NODES, items, strict=True):
            self.done(ops.Add(new_item(name, requirements=GPU, target_node=node_id, **more)))
            self.claim_and_start(node_id)
            if has_checkpoints:
                self.done(ops.Renew(node_id, (ops.LeaseRef(*self.held(node_id), CHECKPOINT),)))

    def held(self, node_id: str) -> tuple[str, int]:
        run = self.runs[node_id]
        assert run is not None, f"{node_id} runs nothing"
        return run

    def claim_and_start(self, node_id: str) -> None:
        answer = self.done(ops.Claim(node_id, None, 1, None, None))
        if answer["claimed"]:
            self.runs[node_id] = answer["claimed"][0], answer["tokens"][0]
            self.do(ops.Start(*self.held(node_id)))

    def run_round(self, step_ms: int = RENEWAL_MS, progress: bytes | None = None) -> dict[str, str]:
        """Every worker renews its lease, and claims again if it is idle. Returns the lost items with their codes."""
        self.do(ops.Tick(), step_ms)
        lost: dict[str, str] = {}
        for node_id in NODES:
            if self.runs[node_id] is not None:
                [answer] = self.done(ops.Renew(node_id, (ops.LeaseRef(*self.held(node_id), progress),)))["leases"]
                if not answer["ok"]:
                    lost.setdefault(answer["work_id"], answer["code"])
                    self.runs[node_id] = None
        for node_id in NODES:
            if self.runs[node_id] is None:
                self.claim_and_start(node_id)
        return lost


def test_a_gang_preempts_once_all_its_workers_are_available() -> None:
    cluster = Cluster()
    cluster.begin("a", "b", "c", priority=30)
    cluster.done(ops.Add(new_item("g", gang_size=3, gang_timeout_ms=60_000, priority=50, requirements=GPU)))
    cluster.done(ops.Tick(), 10_000)
    assert "takes the place of a of admin, b of admin, c" in cluster.why("g")["reasons"][0]["detail"]
    assert cluster.run_round(0) == dict.fromkeys("abc", "preempted")
    assert cluster.run_round() == {}
    assert {run and run[0] for run in cluster.runs.values()} == {"g"}
    assert [cluster.item(name)["attempt"] for name in "abc"] == [0, 0, 0]


def test_nothing_is_preempted_for_a_gang_that_cannot_form() -> None:
    cluster = Cluster()
    cluster.begin("a", "b", "c", priority=30)
    cluster.done(ops.Release(*cluster.held("n3")))
    cluster.done(ops.Cancel("c"))
    cluster.done(ops.Add(new_item("long", priority=31, requirements=GPU, target_node="n3")))
    cluster.claim_and_start("n3")
    cluster.done(ops.Add(new_item("g", gang_size=3, gang_timeout_ms=60_000, priority=50, requirements=GPU)))
    for _ in range(30):
        assert cluster.run_round() == {}, "the item on n3 cannot be preempted"
    assert cluster.held("n3")[0] == "long"


def test_a_gang_that_cannot_preempt_enough_does_not_block_a_more_urgent_one() -> None:
    cluster = Cluster()
    cluster.begin("a", "b", "c", has_checkpoints=False, priority=30)
    for node_id in ("n2", "n3"):
        cluster.done(ops.Renew(node_id, (ops.LeaseRef(*cluster.held(node_id), CHECKPOINT),)))
    for name, size, priority in (("large", 3, 50), ("younger", 2, 50), ("g", 2, 51)):
        gang = new_item(name, gang_size=size, gang_timeout_ms=60_000, priority=priority, requirements=GPU)
        cluster.done(ops.Add(gang))
        assert bool(cluster.run_round()) == (name == "g"), "an equal gang would delay the older one"
    for _ in range(2):
        cluster.run_round()
    assert {name: cluster.held(name)[0] for name in NODES} == {"n1": "a", "n2": "g", "n3": "g"}


def test_a_gang_is_preempted_as_a_whole_and_resumes_from_its_checkpoint() -> None:
    cluster = Cluster()
    cluster.done(ops.Add(new_item("g", gang_size=2, gang_timeout_ms=60_000, priority=30, requirements=GPU)))
    for node_id in ("n1", "n2", "n1"):
        cluster.claim_and_start(node_id)
    cluster.done(ops.Renew("n1", (ops.LeaseRef(*cluster.held("n1"), CHECKPOINT),)))
    cluster.done(ops.Add(new_item("high", priority=50, requirements=GPU, target_node="n2")))
    assert cluster.run_round(10_000) == {"g": "preempted"}
    assert cluster.item("g")["history"][-1]["outcome"] == "preempted" and cluster.item("g")["attempt"] == 0
    cluster.run_round()
    assert cluster.held("n2")[0] == "high"
    cluster.run_round()
    assert {cluster.held(name)[0] for name in ("n1", "n3")} == {"g"}
    assert cluster.item("g")["progress"] == {"files": ["ab"]}


def test_a_preempted_gang_does_not_take_back_the_freed_worker() -> None:
    cluster = Cluster()
    for name, size, priority in (("gang", 2, 40), ("a", 0, 10), ("b", 0, 10), ("c", 0, 10), ("high", 0, 70)):
        gang = {"gang_size": size, "gang_timeout_ms": 60_000} if size else {}
        cluster.done(ops.Add(new_item(name, priority=priority, requirements=GPU, **gang)))
        cluster.run_round(progress=CHECKPOINT)
    for _ in range(3):
        cluster.run_round(progress=CHECKPOINT)
    assert cluster.item("high")["state"] == "RUNNING"


def starved_items(cluster: Cluster) -> list[str]:
    """The waiting items that could preempt enough lower-priority work, and would delay no reserved gang before them."""
    tables = cluster.machine.tables
    items = [item for item in tables.items.values() if not item.is_final]
    priorities = {node_id: item.priority for item in items for node_id in item.holders()}

    def could_start(item: Item) -> bool:
        workers = {node_id for node_id, priority in priorities.items() if priority <= item.priority - 20}
        for reservation in tables.logged_reservations:
            rival = tables.items[reservation.item]
            if rival.spec.new.gang_size and sort_key(rival) < sort_key(item):
                workers -= set(reservation.workers)
        return len(workers) >= max(1, item.spec.new.gang_size)

    return [item.spec.id for item in items if not item.is_leased and could_start(item)]


works = st.tuples(
    st.sampled_from(["add", "add", "round", "complete"]), st.integers(0, 3), st.sampled_from([10, 40, 70])
)


@given(st.lists(works, min_size=5, max_size=30))
@example([("add", 0, 10), ("add", 0, 10), ("add", 2, 40), ("add", 2, 40), ("add", 0, 40)])
@settings(PROFILE, max_examples=examples(100))
def test_preemption_among_all_gang_sizes_loses_nothing(steps: list[tuple[str, int, int]]) -> None:
    """A gang has all its workers or none, no attempt is lost, and no item waits long behind preemptible work."""
    cluster = Cluster()
    for number, (verb, size, priority) in enumerate(steps):
        if verb == "add":
            gang = {"gang_size": size, "gang_timeout_ms": 60_000} if size else {}
            cluster.done(ops.Add(new_item(f"i{number}", priority=priority, requirements=GPU, **gang)))
        elif verb == "complete" and cluster.runs[NODES[size % 3]] is not None:
            cluster.do(ops.Complete(*cluster.held(NODES[size % 3])))
        cluster.run_round(progress=CHECKPOINT)
        for item in cluster.machine.tables.items.values():
            assert item.attempt == 0
            parts = len(item.holders()) + sum(1 for member in item.members if member.is_done)
            assert not item.is_leased or parts == max(1, item.spec.new.gang_size)
    assert StateMachine.restore(cluster.machine.snapshot(), strict=True).digest() == cluster.machine.digest()
    for _ in range(60):
        cluster.run_round(progress=CHECKPOINT)
        if not (behind := starved_items(cluster)):
            break
    assert not behind
