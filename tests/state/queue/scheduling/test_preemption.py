"""Preemption: an item never has two leases, and loses neither an attempt nor its checkpoint."""

from __future__ import annotations

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringraft.state import commands as ops
from ringraft.state.machine import StateMachine
from ringraft.state.model import Limits
from tests.breadth import examples
from tests.scheduling.scheduled import Scheduled
from tests.state.support import PROFILE, new_item

NODES = ("n1", "n2")
GPU = msgpack.packb({"gpu": {}})
CAPABILITIES = msgpack.packb({"gpus": [{"name": "a"}]})


class GpuCluster(Scheduled):
    """Workers with one GPU each. ``runs`` maps the items that each still runs to their tokens, even without a lease."""

    def __init__(self, margin: int) -> None:
        super().__init__(Limits(preempt_margin=margin, lease_default_ms=30_000, retention_ms=10_000_000))
        for name in NODES:
            self.do(ops.RegisterNode(name, 1, ("worker",), None, CAPABILITIES, (), "1.0"))
        self.runs: dict[str, dict[str, int]] = {name: {} for name in NODES}
        self.checkpoints: dict[str, int] = {}

    def claim_and_start(self, node_id: str, step_ms: int = 0) -> list[str]:
        answer = self.done(ops.Claim(node_id, None, 1, None, None), step_ms)
        for work_id, token in zip(answer["claimed"], answer["tokens"], strict=True):
            self.runs[node_id][work_id] = token
            self.done(ops.Start(work_id, token))
        return list(answer["claimed"])

    def renew(self, node_id: str, step_ms: int = 0) -> dict[str, str]:
        """Renew all of a worker's leases with new checkpoints.

        Stops the items that were lost, and returns their codes.
        """
        held, refs = self.runs[node_id], []
        for work_id, token in held.items():
            refs.append(ops.LeaseRef(work_id, token, msgpack.packb({"files": ["ab"], "step": self.index})))
        answer = self.done(ops.Renew(node_id, tuple(refs)), step_ms)["leases"] if refs else []
        for one in answer:
            if one["ok"] or one["code"] == "preempted":
                self.checkpoints[one["work_id"]] = msgpack.unpackb(refs[answer.index(one)].progress)["step"]
        lost = {one["work_id"]: one["code"] for one in answer if not one["ok"]}
        for work_id in lost:
            del held[work_id]
        return lost


def test_preemption_is_off_by_default() -> None:
    assert Limits().preempt_margin == 0
    cluster = GpuCluster(0)
    cluster.done(ops.Add(new_item("low", priority=0, requirements=GPU)))
    cluster.claim_and_start("n1")
    cluster.renew("n1")
    cluster.done(ops.Add(new_item("high", priority=100, requirements=GPU, target_node="n1")))
    assert cluster.renew("n1", 10_000) == {}


def test_an_item_whose_program_has_exited_is_not_preempted() -> None:
    cluster = GpuCluster(10)
    cluster.done(ops.Add(new_item("low", priority=0, requirements=GPU)))
    cluster.claim_and_start("n1")
    cluster.done(ops.Renew("n1", (ops.LeaseRef("low", cluster.runs["n1"]["low"], has_exited=True),)))
    cluster.renew("n1")
    cluster.done(ops.Add(new_item("high", priority=100, requirements=GPU, target_node="n1")))
    assert cluster.renew("n1", 10_000) == {}
    assert cluster.claim_and_start("n1") == ["high"]


def test_an_item_preempts_again_only_if_its_worker_falls_silent() -> None:
    cluster = GpuCluster(10)
    cluster.done(ops.AddBatch(tuple(new_item(name, requirements=GPU) for name in ("a", "b"))))
    assert cluster.claim_and_start("n1") + cluster.claim_and_start("n2") == ["a", "b"]
    assert cluster.renew("n1") == cluster.renew("n2") == {}
    cluster.done(ops.Add(new_item("high", priority=60, requirements=GPU, work_type="training")))
    assert cluster.renew("n1", 10_000) == {"a": "preempted"}
    assert cluster.renew("n2") == {}, "one preemption is enough"
    assert cluster.renew("n2", 20_000) == {}, "the first job may still be saving"
    for _ in range(4):
        cluster.renew("n2", 20_000)
    assert not cluster.runs["n2"], "n1 has neither named that job nor claimed"
    assert cluster.claim_and_start("n2") == ["high"]


def test_a_preempted_item_can_complete_until_it_is_granted_again() -> None:
    cluster = GpuCluster(10)
    cluster.done(ops.AddBatch(tuple(new_item(name, requirements=GPU) for name in ("a", "b"))))
    cluster.claim_and_start("n1")
    cluster.claim_and_start("n2")
    assert cluster.renew("n1") == {}
    tokens = {**cluster.runs["n1"], **cluster.runs["n2"]}
    cluster.done(ops.AddBatch(tuple(new_item(name, priority=60, requirements=GPU) for name in ("c", "d"))))
    assert cluster.renew("n1", 10_000) | cluster.renew("n2") == {"a": "preempted"}
    cluster.done(ops.Complete("a", tokens["a"]))
    assert cluster.item("a")["state"] == "COMPLETED"


@pytest.mark.parametrize("order", [NODES, NODES[::-1]])
def test_two_items_preempt_at_the_next_renewals_in_either_order(order) -> None:
    cluster = GpuCluster(10)
    cluster.done(ops.AddBatch(tuple(new_item(name, requirements=GPU) for name in ("a", "b"))))
    for node_id in NODES:
        assert cluster.claim_and_start(node_id) and not cluster.renew(node_id)
    cluster.done(ops.AddBatch(tuple(new_item(name, priority=60, requirements=GPU) for name in ("c", "d"))))
    cluster.done(ops.Tick(), 10_000)
    for node_id, urgent in zip(order, "cd", strict=True):
        [(victim, token)] = cluster.runs[node_id].items()
        assert cluster.renew(node_id) == {victim: "preempted"}
        cluster.done(ops.Renew(node_id, (ops.LeaseRef(victim, token, has_exited=True),)))
        assert cluster.claim_and_start(node_id) == [urgent]


@pytest.mark.parametrize(("max_attempts", "lost"), [(1, {}), (2, {"low": "preempted"})])
def test_an_item_with_one_attempt_is_never_preempted(max_attempts, lost) -> None:
    cluster = GpuCluster(10)
    cluster.done(ops.Add(new_item("low", priority=0, requirements=GPU, max_attempts=max_attempts)))
    cluster.claim_and_start("n1")
    cluster.renew("n1")
    cluster.done(ops.Add(new_item("high", priority=100, requirements=GPU, target_node="n1")))
    assert cluster.renew("n1", 10_000) == lost
    assert ("max_attempts" in str(cluster.why("high"))) == (max_attempts == 1)


steps = st.lists(
    st.tuples(
        st.sampled_from(["claim", "renew", "renew", "complete", "add", "add"]),
        st.sampled_from(NODES),
        st.sampled_from([0, 1_000, 10_000, 10_000]),
        st.sampled_from([10, 50, 60, 90]),
    ),
    min_size=10,
    max_size=60,
)


@given(steps)
@settings(PROFILE, max_examples=examples(100))
def test_no_attempt_and_no_checkpoint_is_lost_and_no_lease_is_doubled(todo: list[tuple[str, str, int, int]]) -> None:
    cluster = GpuCluster(20)
    cluster.done(ops.AddBatch(tuple(new_item(f"first{n}", priority=30, requirements=GPU) for n in range(4))))
    for node_id in NODES:
        cluster.claim_and_start(node_id)
    for number, (verb, node_id, step_ms, priority) in enumerate(todo):
        if verb == "add":
            kind = ("selfplay", "training")[number % 2]
            cluster.done(ops.Add(new_item(f"i{number}", priority=priority, requirements=GPU, work_type=kind)), step_ms)
        elif verb == "claim":
            cluster.claim_and_start(node_id, step_ms)
        elif verb == "renew":
            cluster.renew(node_id, step_ms)
        elif cluster.runs[node_id]:
            cluster.do(ops.Complete(*cluster.runs[node_id].popitem()), step_ms)
        for view in cluster.machine.items(cursor=None, limit=100)[0]:
            ends = [one["outcome"] for one in view["history"]]
            assert view["attempt"] == ends.count("expired"), "only an expired lease uses an attempt here"
            held = [one for one in NODES if view["lease"] and view["lease"]["node_id"] == one]
            assert len(held) <= 1 and (view["state"] in ("ASSIGNED", "RUNNING")) == bool(held)
        for work_id, step in cluster.checkpoints.items():
            item = cluster.machine.tables.items[work_id]
            assert msgpack.unpackb(item.progress or b"")["step"] == step
    assert StateMachine.restore(cluster.machine.snapshot(), strict=True).digest() == cluster.machine.digest()


def test_a_reservation_for_less_urgent_work_prevents_no_preemption() -> None:
    cluster = GpuCluster(10)

    def add(name: str, priority: int, by: str) -> None:
        cluster.done(ops.Add(new_item(name, priority=priority, requirements=GPU, target_node="n1"), by=by))

    add("low", 50, "alice")
    cluster.claim_and_start("n1")
    cluster.renew("n1")
    add("other", 50, "bob")
    add("high", 100, "alice")
    assert cluster.renew("n1", 10_000) == {"low": "preempted"}
    assert cluster.claim_and_start("n1") == ["high"]
    cluster.done(ops.Complete("high", cluster.runs["n1"]["high"], b"\x80"))
    assert cluster.claim_and_start("n1") == ["other"]
