"""Gangs: all of an item's workers or none, whatever happens; and they come together beside a stream of other work."""

from __future__ import annotations

from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringraft.state import commands as ops
from ringraft.state import invariants
from ringraft.state.decide.gang import RESERVATION_TIMEOUT_MS_MAX
from ringraft.state.machine import StateMachine
from ringraft.state.model import BASELINE, TOKENS_PER_ENTRY, Limits
from ringraft.state.scheduling.policy import cooldown_until
from tests.breadth import by_tier, sampled
from tests.state.support import PROFILE, Queue, new_item

NODES = ("n1", "n2", "n3", "n4")
GATHER_MS = 10_000
LIMITS = Limits(lease_default_ms=30_000, backoff_base_ms=100, backoff_cap_ms=20_000, retention_ms=10_000_000)


def gang(name: str, size: int, **more: Any) -> Any:
    return new_item(name, gang_size=size, gang_timeout_ms=GATHER_MS, **more)


class Hall(Queue):
    """A queue, and what each of its workers runs: (work_id, token), or nothing. Each submitter may have ``most`` leases
    at once."""

    def __init__(self, most: int | None = None) -> None:
        super().__init__(LIMITS)
        self.most = most
        if most is not None:
            self.done(ops.SetShares((("*", "leases", most),)))
        for name in NODES:
            self.do(ops.RegisterNode(name, 1, ("worker",), None, b"\x80", (), "1.0"))
        self.runs: dict[str, tuple[str, int] | None] = dict.fromkeys(NODES)

    def ask(self, node_id: str, step_ms: int = 0, lease_ms: int | None = None) -> None:
        told = self.done(ops.Claim(node_id, None, 1, lease_ms, None), step_ms)
        if told["claimed"]:
            self.runs[node_id] = told["claimed"][0], told["tokens"][0]
        self.check()

    def end(self, node_id: str, verb: str) -> None:
        run = self.runs[node_id]
        if run is None:
            return
        self.runs[node_id] = None
        kinds = {"complete": ops.Complete(*run), "fail": ops.Fail(*run, "broke"), "release": ops.Release(*run)}
        self.do(kinds[verb])
        self.check()

    def count(self, kind: str) -> int:
        """Events of a kind so far."""
        return [name for name, _ in self.events].count(kind)

    def check(self) -> None:
        tables = self.machine.tables
        assert len(tables.gang_reservations) <= 1
        # A rest may lie before it, as long as the longest gathering.
        assert all(
            one.until_log_ms <= self.log_ms + 2 * RESERVATION_TIMEOUT_MS_MAX
            for one in tables.gang_reservations.values()
        )
        leases = max(tables.indexes.leased_of.values(), default=0)
        assert self.most is None or leases <= self.most, "more leases than one may have"
        for item in tables.items.values():
            size = item.spec.new.gang_size
            if size and item.is_leased:
                done = sum(1 for member in item.members if member.is_done)
                assert len(item.holders()) + done == size, f"{item.spec.work_id} has a part of its workers"
                assert len({member.token for member in item.members}) == size
                assert len({member.token // TOKENS_PER_ENTRY for member in item.members}) == 1, "in more than one entry"
            elif size:
                assert not item.holders()


acts = st.lists(
    st.tuples(
        st.sampled_from(["claim", "claim", "claim", "complete", "fail", "release", "down", "up", "cancel", "restart"]),
        st.sampled_from(NODES),
        st.sampled_from([0, 0, 500, 6_000, 31_000]),
    ),
    max_size=50,
)


@given(sizes=st.lists(st.integers(1, 4), min_size=1, max_size=4), steps=acts, most=st.sampled_from([None, 2, 3]))
@settings(PROFILE)
def test_a_gang_has_all_its_workers_or_none(
    sizes: list[int], steps: list[tuple[str, str, int]], most: int | None
) -> None:
    hall = Hall(most)
    for number, size in enumerate(sizes):
        hall.done(ops.Add(gang(f"g{number}", size, work_type=("selfplay", "training")[number % 2])))
    hall.done(ops.AddBatch(tuple(new_item(f"a{number}") for number in range(5))))
    for number, (verb, node_id, step_ms) in enumerate(steps):
        if verb == "claim":
            hall.ask(node_id, step_ms)
        elif verb in ("up", "down"):
            hall.do(ops.NodeStatus(node_id, 1, verb == "up"), step_ms)
        elif verb == "cancel":
            hall.do(ops.Cancel(f"g{number % len(sizes)}"), step_ms)
        elif verb == "restart":
            hall.runs[node_id] = None
            hall.do(ops.RegisterNode(node_id, number + 2, ("worker",), None, b"\x80", (), "1.0"), step_ms)
        else:
            hall.end(node_id, verb)
        hall.check()


@given(
    sizes=st.lists(st.integers(2, 4), min_size=1, max_size=3),
    order=st.randoms(use_true_random=False),
    most=st.sampled_from([None, 4]),
)
@settings(PROFILE, max_examples=by_tier(4, long=25))
def test_gangs_come_together_beside_a_stream_of_other_work(sizes: list[int], order: Any, most: int | None) -> None:
    """Four workers that always ask for more, and more single items than they can run: each gang has its turn, also
    where all items are on one account that may have four leases."""
    hall = Hall(most)
    hall.done(ops.AddBatch(tuple(new_item(f"a{number}") for number in range(100))))
    for number, size in enumerate(sizes):
        hall.done(ops.Add(gang(f"g{number}", size, work_type="training")))
    for _ in range(40):
        for node_id in order.sample(NODES, len(NODES)):
            if order.random() < 0.7:
                hall.end(node_id, "complete")
            if hall.runs[node_id] is None:
                hall.ask(node_id, 100)
    states = {f"g{number}": hall.item(f"g{number}")["state"] for number in range(len(sizes))}
    assert set(states.values()) <= {"COMPLETED", "ASSIGNED"}, states


def test_two_gangs_never_hold_half_of_their_workers_each() -> None:
    """Two of three workers each need: one is granted whole, the other waits, and nobody holds a third for nothing."""
    hall = Hall()
    hall.done(ops.AddBatch((gang("g", 3), gang("h", 3, work_type="training"))))
    for node_id in NODES:
        hall.ask(node_id)
    granted = [name for name in ("g", "h") if hall.item(name)["state"] == "ASSIGNED"]
    assert len(granted) == 1
    for node_id in NODES:
        hall.ask(node_id)
        hall.end(node_id, "complete")
    for _ in range(2):
        for node_id in NODES:
            hall.ask(node_id)
    assert all(hall.item(name)["state"] in ("ASSIGNED", "COMPLETED") for name in ("g", "h"))


def test_a_gathering_ends_with_its_time_and_lets_the_others_go_on() -> None:
    hall = Hall()
    hall.done(ops.Add(gang("g", 4, work_type="training")))
    hall.done(ops.AddBatch(tuple(new_item(f"a{number}") for number in range(9))))
    hall.runs["n4"] = ("elsewhere", 0)  # it never asks
    hall.ask("n1")
    first = hall.runs["n1"]
    hall.end("n1", "complete")
    hall.ask("n1", 100)
    assert hall.runs["n1"] is None or first is None, "one of the two claims began to gather"
    for node_id in ("n1", "n2", "n3"):
        hall.ask(node_id, 100)
        assert hall.runs[node_id] is None, "held back while four workers are there"
    hall.ask("n1", GATHER_MS)
    assert hall.runs["n1"] is not None, "the time is over"
    assert hall.count("GANG_TIMED_OUT") == 1


@pytest.mark.parametrize("gangs", sampled([1, 2, 5], usual=[2]))
def test_gangs_that_never_come_together_leave_the_others_half_of_the_time(gangs: int) -> None:
    """Four workers are up and one of them never asks: whatever waits for all four waits in vain."""
    hall, spent_ms, lasts_ms, step_ms, now_ms = Hall(), 0, 2_000, 1_000, 0
    hall.done(ops.AddBatch(tuple(gang(f"g{n}", 4, work_type="training", class_key=f"{n}") for n in range(gangs))))
    ends_ms = dict.fromkeys(NODES[:3], 0)
    # Each time in vain is followed by a rest as long.
    while hall.count("GANG_TIMED_OUT") < gangs + 2 or hall.log_ms < cooldown_until(hall.machine.tables):
        hall.do(ops.Add(new_item(f"a{now_ms}")), step_ms)
        hall.do(ops.Add(new_item(f"b{now_ms}")))
        for node_id in ends_ms:
            if ends_ms[node_id] <= now_ms:
                hall.end(node_id, "complete")
                hall.ask(node_id)
                if hall.runs[node_id] is not None:
                    ends_ms[node_id] = now_ms + lasts_ms
                    spent_ms += lasts_ms
        now_ms += step_ms
    assert spent_ms >= 0.45 * 3 * now_ms


@pytest.mark.parametrize(
    "never",
    [[{}], [{}] * 8, [{"excluded_nodes": (f"x{n}",)} for n in range(3)], [{"class_key": f"{n}"} for n in range(3)]],
    ids=["one", "of one shape", "of one class", "of other classes"],
)
def test_a_gang_that_comes_together_is_kept_waiting_by_none_that_never_do(never: list[dict[str, Any]]) -> None:
    """Three workers that always have other work to do are all that ever ask; the older gangs need a fourth."""
    hall = Hall()
    others = (gang(f"never{n}", 4, work_type="training", **more) for n, more in enumerate(never))
    hall.done(ops.AddBatch((*others, gang("g", 3, work_type="training"))))
    most_s = 3 * GATHER_MS // 1_000 * (1 + len({str(more) for more in never}))
    for number in range(most_s):
        hall.do(ops.AddBatch(tuple(new_item(f"a{number}-{node_id}") for node_id in NODES)), 1_000)
        for node_id in NODES[:3]:
            if hall.item("g")["state"] == "PENDING":
                hall.end(node_id, "complete")
                hall.ask(node_id)
    assert {data["work_id"] for name, data in hall.events if name == "GANG_FORMED"} == {"g"}


def test_a_gang_of_busy_workers_has_its_time_beside_one_that_idle_workers_wait_for_in_vain() -> None:
    """n1 always waits for n2, which never asks. n3 and n4 have other work, and ask every few seconds."""
    hall = Hall()
    hall.done(ops.Add(gang("never", 2, excluded_nodes=("n3", "n4"))))
    hall.done(ops.Add(gang("g", 2, work_type="training", excluded_nodes=("n1", "n2"))))
    for second in range(20 * GATHER_MS // 1_000):
        hall.do(ops.Add(new_item(f"a{second}", excluded_nodes=("n1", "n2"))), 1_000)
        hall.ask("n1")
        if second % 4 == 0 and hall.item("g")["state"] == "PENDING":
            for node_id in ("n3", "n4"):
                hall.end(node_id, "complete")
                hall.ask(node_id)
    assert hall.count("GANG_FORMED") >= 1


def test_workers_that_run_long_items_come_together_after_some_time() -> None:
    """Each is free once in 36 s, one after the other, and a gang of all four is gathered for 10 s at first."""
    hall = Hall()
    hall.done(ops.Add(gang("g", 4, work_type="training")))
    for second in range(300):
        hall.do(ops.Add(new_item(f"a{second}")), 1_000)
        for place, node_id in enumerate(NODES):
            if second % 36 == 9 * place:
                hall.end(node_id, "complete")
            if hall.runs[node_id] is None and hall.item("g")["state"] == "PENDING":
                hall.ask(node_id, lease_ms=60_000)
    assert hall.item("g")["state"] == "ASSIGNED"


def test_the_leases_of_a_gang_are_kept_for_it_as_they_become_free() -> None:
    hall = Hall(3)
    hall.done(ops.AddBatch(tuple(new_item(f"a{number}") for number in range(20))))
    for node_id in NODES[:3]:
        hall.ask(node_id)
    hall.done(ops.Add(gang("g", 3, work_type="training")))
    for node_id in NODES[:3] * 2:
        if hall.item("g")["state"] == "PENDING":
            hall.end(node_id, "complete")
            hall.ask(node_id)
    assert hall.item("g")["state"] == "ASSIGNED"
    hall.ask("n4")
    assert hall.runs["n4"] is None, "its submitter has all leases that it may have"


def test_a_late_renewal_gives_a_member_that_is_done_no_lease_again() -> None:
    hall = Hall()
    hall.done(ops.Add(gang("g", 2)))
    hall.ask("n1")
    hall.ask("n2")
    first, second = hall.machine.tables.items["g"].members
    hall.done(ops.Complete("g", second.token))
    [told] = hall.done(ops.Renew(second.node_id, (ops.LeaseRef("g", second.token),)))["leases"]
    assert (told["ok"], told["code"]) == (False, "wrong_state")
    hall.done(ops.Complete("g", first.token))
    hall.check()
    older = StateMachine(strict=True, version=BASELINE)
    for index, entry in enumerate(hall.entries, 1):
        older.apply(index, entry)
        invariants.check(older)


def test_who_was_granted_two_gangs_is_told_of_the_same_one_by_every_replica() -> None:
    hall = Hall()
    hall.done(ops.AddBatch((gang("older", 2, work_type="training"), gang("younger", 2))))
    for work_type in ("selfplay", "training"):
        for node_id in ("n1", "n2"):
            hall.done(ops.Claim(node_id, (work_type,), 1, None, None))
    restored = StateMachine.restore(hall.machine.snapshot(), strict=True)
    assert hall.done(ops.Claim("n1", None, 1, None, None))["claimed"] == ["older"]
    restored.apply(hall.index, hall.entries[-1])
    assert restored.digest() == hall.machine.digest()


def test_a_gang_of_one_has_its_gpu_with_the_first_claim() -> None:
    hall = Hall()
    gpu = msgpack.packb({"gpus": [{"name": "RTX 5090", "vram_gb": 32}]})
    hall.do(ops.RegisterNode("n1", 1, ("worker",), None, gpu, (), "1.0"))
    hall.done(ops.Add(gang("g", 1, requirements=msgpack.packb({"gpu": "rtx5090"}))))
    hall.ask("n1")
    assert hall.runs["n1"] is not None
