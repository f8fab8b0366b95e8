"""Preemption: an item has one lease at most, whatever happens, and loses neither an attempt nor its checkpoint."""

from __future__ import annotations

import msgpack
from hypothesis import given, settings
from hypothesis import strategies as st

from ringraft.state import commands as ops
from ringraft.state.decide.preempt import PREEMPT_AFTER_MS, RESERVATION_MS
from ringraft.state.machine import StateMachine
from ringraft.state.model import Limits
from tests.breadth import examples
from tests.state.support import PROFILE, Queue, new_item

NODES = ("n1", "n2")
GPU = msgpack.packb({"gpu": {}})
CAPABILITIES = msgpack.packb({"gpus": [{"name": "a"}]})


class Floor(Queue):
    """Workers with a GPU each. ``runs`` has what their processes are at, whoever has the lease: id -> token."""

    def __init__(self, margin: int) -> None:
        super().__init__(Limits(preempt_margin=margin, lease_default_ms=30_000, retention_ms=10_000_000))
        for name in NODES:
            self.do(ops.RegisterNode(name, 1, ("worker",), None, CAPABILITIES, (), "1.0"))
        self.runs: dict[str, dict[str, int]] = {name: {} for name in NODES}
        self.checkpoints: dict[str, int] = {}

    def ask(self, node_id: str, step_ms: int = 0) -> list[str]:
        told = self.done(ops.Claim(node_id, None, 1, None, None), step_ms)
        for work_id, token in zip(told["claimed"], told["tokens"], strict=True):
            self.runs[node_id][work_id] = token
            self.done(ops.Start(work_id, token))
        return list(told["claimed"])

    def renew(self, node_id: str, step_ms: int = 0) -> dict[str, str]:
        """Renew all, each with a new checkpoint; what is not the worker's any more ends there. The codes of those."""
        held, refs = self.runs[node_id], []
        for work_id, token in held.items():
            refs.append(ops.LeaseRef(work_id, token, msgpack.packb({"files": ["ab"], "step": self.index})))
        told = self.done(ops.Renew(node_id, tuple(refs)), step_ms)["leases"] if refs else []
        for one in told:
            if one["ok"] or one["code"] == "preempted":
                self.checkpoints[one["work_id"]] = msgpack.unpackb(refs[told.index(one)].progress)["step"]
        lost = {one["work_id"]: one["code"] for one in told if not one["ok"]}
        for work_id in lost:
            del held[work_id]
        return lost


def test_preemption_is_off_unless_it_is_asked_for() -> None:
    assert Limits().preempt_margin == 0
    floor = Floor(0)
    floor.done(ops.Add(new_item("low", priority=0, requirements=GPU)))
    floor.ask("n1")
    floor.done(ops.Add(new_item("high", priority=100, requirements=GPU)))
    assert floor.renew("n1", PREEMPT_AFTER_MS) == {}


def test_room_is_kept_for_a_time_only_and_not_made_twice_for_one_item() -> None:
    floor = Floor(10)
    floor.done(ops.AddBatch(tuple(new_item(name, requirements=GPU) for name in ("a", "b"))))
    assert floor.ask("n1") + floor.ask("n2") == ["a", "b"]
    floor.done(ops.Add(new_item("high", priority=60, requirements=GPU, work_type="training")))
    assert floor.renew("n1", PREEMPT_AFTER_MS) == {"a": "preempted"}
    assert floor.renew("n2") == {}, "the room that is made is enough"
    assert floor.renew("n2", RESERVATION_MS // 4) == {}
    for _ in range(3):
        floor.renew("n2", RESERVATION_MS // 4)
    assert not floor.runs["n2"], "n1 has not come for it"
    assert floor.ask("n2") == ["high"]


def test_what_was_done_when_it_was_taken_back_counts_until_somebody_else_has_it() -> None:
    floor = Floor(10)
    floor.done(ops.AddBatch(tuple(new_item(name, requirements=GPU) for name in ("a", "b"))))
    floor.ask("n1")
    floor.ask("n2")
    tokens = {**floor.runs["n1"], **floor.runs["n2"]}
    floor.done(ops.AddBatch(tuple(new_item(name, priority=60, requirements=GPU) for name in ("c", "d"))))
    assert floor.renew("n1", PREEMPT_AFTER_MS) | floor.renew("n2") == {"a": "preempted"}
    floor.done(ops.Complete("a", tokens["a"]))
    assert floor.item("a")["state"] == "COMPLETED"


steps = st.lists(
    st.tuples(
        st.sampled_from(["ask", "renew", "renew", "complete", "add", "add"]),
        st.sampled_from(NODES),
        st.sampled_from([0, 1_000, PREEMPT_AFTER_MS, PREEMPT_AFTER_MS]),
        st.sampled_from([10, 50, 60, 90]),
    ),
    min_size=10,
    max_size=60,
)


@given(steps)
@settings(PROFILE, max_examples=examples(100))
def test_no_attempt_and_no_checkpoint_is_lost_and_no_lease_is_doubled(todo: list[tuple[str, str, int, int]]) -> None:
    floor = Floor(20)
    floor.done(ops.AddBatch(tuple(new_item(f"first{n}", priority=30, requirements=GPU) for n in range(4))))
    for node_id in NODES:
        floor.ask(node_id)
    for number, (verb, node_id, step_ms, priority) in enumerate(todo):
        if verb == "add":
            kind = ("selfplay", "training")[number % 2]
            floor.done(ops.Add(new_item(f"i{number}", priority=priority, requirements=GPU, work_type=kind)), step_ms)
        elif verb == "ask":
            floor.ask(node_id, step_ms)
        elif verb == "renew":
            floor.renew(node_id, step_ms)
        elif floor.runs[node_id]:
            floor.do(ops.Complete(*floor.runs[node_id].popitem()), step_ms)
        for view in floor.machine.items(cursor=None, limit=100)[0]:
            ends = [one["outcome"] for one in view["history"]]
            assert view["attempt"] == ends.count("expired"), "only silence costs an attempt here"
            held = [one for one in NODES if view["lease"] and view["lease"]["node_id"] == one]
            assert len(held) <= 1 and (view["state"] in ("ASSIGNED", "RUNNING")) == bool(held)
        for work_id, step in floor.checkpoints.items():
            item = floor.machine.tables.items[work_id]
            assert msgpack.unpackb(item.progress or b"")["step"] == step
    assert StateMachine.restore(floor.machine.snapshot(), strict=True).digest() == floor.machine.digest()
