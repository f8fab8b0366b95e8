"""Gangs: an item gets all its workers or none, and gangs form beside a stream of other work."""

from __future__ import annotations

from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringraft.state import commands as ops
from ringraft.state import invariants
from ringraft.state.machine import StateMachine
from ringraft.state.model import BASELINE, COMMAND_VERSION, TOKENS_PER_ENTRY, Limits
from tests.breadth import by_tier, sampled
from tests.scheduling.scheduled import Scheduled
from tests.state.support import PROFILE, new_item

NODES = ("n1", "n2", "n3", "n4")
TIMEOUT_MS = 10_000
LIMITS = Limits(lease_default_ms=30_000, backoff_base_ms=100, backoff_cap_ms=20_000, retention_ms=10_000_000)


def gang(name: str, size: int, **more: Any) -> Any:
    return new_item(name, gang_size=size, gang_timeout_ms=TIMEOUT_MS, **more)


class GangCluster(Scheduled):
    """A queue, and each worker's current (work_id, token) or None. ``most`` is each submitter's lease quota."""

    def __init__(self, most: int | None = None, version: int = COMMAND_VERSION) -> None:
        super().__init__(LIMITS, version)
        self.most = most
        if most is not None:
            self.done(ops.SetShares((("*", "leases", most),)))
        for name in NODES:
            self.do(ops.RegisterNode(name, 1, ("worker",), None, b"\x80", (), "1.0"))
        self.runs: dict[str, tuple[str, int] | None] = dict.fromkeys(NODES)

    @property
    def checks_every(self) -> int:
        return 1 if len(self.tables.items) < 10 else 47

    def claim_on(self, node_id: str, step_ms: int = 0, lease_ms: int | None = None) -> None:
        answer = self.done(ops.Claim(node_id, None, 1, lease_ms, None), step_ms)
        if answer["claimed"]:
            self.runs[node_id] = answer["claimed"][0], answer["tokens"][0]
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
        """The number of events of this type so far."""
        return [name for name, _ in self.events].count(kind)

    def check(self) -> None:
        tables = self.machine.tables
        leases = max(tables.indexes.leased_of.values(), default=0)
        assert self.most is None or leases <= self.most, "the lease quota is exceeded"
        for item in tables.items.values():
            size = item.spec.new.gang_size
            if size and item.is_leased:
                done = sum(1 for member in item.members if member.is_done)
                assert len(item.holders()) + done == size, f"{item.spec.work_id} has an incomplete gang"
                assert len({member.token for member in item.members}) == size
                assert len({member.token // TOKENS_PER_ENTRY for member in item.members}) == 1, (
                    "granted in several entries"
                )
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
    cluster = GangCluster(most)
    for number, size in enumerate(sizes):
        cluster.done(ops.Add(gang(f"g{number}", size, work_type=("selfplay", "training")[number % 2])))
    cluster.done(ops.AddBatch(tuple(new_item(f"a{number}") for number in range(5))))
    for number, (verb, node_id, step_ms) in enumerate(steps):
        if verb == "claim":
            cluster.claim_on(node_id, step_ms)
        elif verb in ("up", "down"):
            cluster.do(ops.NodeStatus(node_id, 1, verb == "up"), step_ms)
        elif verb == "cancel":
            cluster.do(ops.Cancel(f"g{number % len(sizes)}"), step_ms)
        elif verb == "restart":
            cluster.runs[node_id] = None
            cluster.do(ops.RegisterNode(node_id, number + 2, ("worker",), None, b"\x80", (), "1.0"), step_ms)
        else:
            cluster.end(node_id, verb)
        cluster.check()


@given(
    sizes=st.lists(st.integers(2, 4), min_size=1, max_size=3),
    order=st.randoms(use_true_random=False),
    most=st.sampled_from([None, 4]),
)
@settings(PROFILE, max_examples=by_tier(4, long=25))
def test_gangs_form_beside_a_stream_of_other_work(sizes: list[int], order: Any, most: int | None) -> None:
    """Each gang forms although four workers always have single items to run, even under a quota of four leases."""
    cluster = GangCluster(most)
    cluster.done(ops.AddBatch(tuple(new_item(f"a{number}") for number in range(100))))
    for number, size in enumerate(sizes):
        cluster.done(ops.Add(gang(f"g{number}", size, work_type="training")))
    for _ in range(40):
        for node_id in order.sample(NODES, len(NODES)):
            if order.random() < 0.7:
                cluster.end(node_id, "complete")
            if cluster.runs[node_id] is None:
                cluster.claim_on(node_id, 100)
    states = {f"g{number}": cluster.item(f"g{number}")["state"] for number in range(len(sizes))}
    assert set(states.values()) <= {"COMPLETED", "ASSIGNED"}, states


def test_two_gangs_never_hold_half_of_their_workers_each() -> None:
    """Two gangs need three of four workers each. One is granted whole, and the other forms afterwards."""
    cluster = GangCluster()
    cluster.done(ops.AddBatch((gang("g", 3), gang("h", 3, work_type="training"))))
    for node_id in NODES:
        cluster.claim_on(node_id)
    granted = [name for name in ("g", "h") if cluster.item(name)["state"] == "ASSIGNED"]
    assert len(granted) == 1
    for node_id in NODES:
        cluster.claim_on(node_id)
        cluster.end(node_id, "complete")
    for _ in range(2):
        for node_id in NODES:
            cluster.claim_on(node_id)
    assert all(cluster.item(name)["state"] in ("ASSIGNED", "COMPLETED") for name in ("g", "h"))


def test_a_reservation_times_out_and_frees_its_workers() -> None:
    cluster = GangCluster()
    cluster.done(ops.Add(gang("g", 4, work_type="training")))
    cluster.done(ops.AddBatch(tuple(new_item(f"a{number}") for number in range(9))))
    cluster.runs["n4"] = ("elsewhere", 0)  # n4 never claims.
    cluster.claim_on("n1")
    first = cluster.runs["n1"]
    cluster.end("n1", "complete")
    cluster.claim_on("n1", 100)
    assert cluster.runs["n1"] is None or first is None, "one of the two claims started the reservation"
    for node_id in ("n1", "n2", "n3"):
        cluster.claim_on(node_id, 100)
        assert cluster.runs[node_id] is None, "reserved while four workers are up"
    cluster.claim_on("n1", TIMEOUT_MS)
    assert cluster.runs["n1"] is not None, "the reservation has timed out"
    assert cluster.count("GANG_TIMED_OUT") == 1


@pytest.mark.parametrize("gangs", sampled([1, 2, 5], usual=[2]))
def test_gangs_that_never_form_waste_at_most_half_of_the_time(gangs: int) -> None:
    """Four workers are up but one never claims, so every gang of four times out."""
    cluster, spent_ms, lasts_ms, step_ms, now_ms = GangCluster(), 0, 2_000, 1_000, 0
    cluster.done(ops.AddBatch(tuple(gang(f"g{n}", 4, work_type="training", class_key=f"{n}") for n in range(gangs))))
    ends_ms = dict.fromkeys(NODES[:3], 0)
    while now_ms < 4 * TIMEOUT_MS:
        cluster.do(ops.Add(new_item(f"a{now_ms}")), step_ms)
        cluster.do(ops.Add(new_item(f"b{now_ms}")))
        for node_id in ends_ms:
            if ends_ms[node_id] <= now_ms:
                cluster.end(node_id, "complete")
                cluster.claim_on(node_id)
                if cluster.runs[node_id] is not None:
                    ends_ms[node_id] = now_ms + lasts_ms
                    spent_ms += lasts_ms
        now_ms += step_ms
    assert spent_ms >= 0.45 * 3 * now_ms


@pytest.mark.parametrize(
    "never",
    [[{}], [{}] * 8, [{"excluded_nodes": (f"x{n}",)} for n in range(3)], [{"class_key": f"{n}"} for n in range(3)]],
    ids=["one", "of one shape", "of one class", "of other classes"],
)
def test_gangs_that_never_form_do_not_starve_one_that_can(never: list[dict[str, Any]]) -> None:
    """Only three busy workers ever claim. The older gangs need a fourth."""
    cluster = GangCluster()
    others = (gang(f"never{n}", 4, work_type="training", **more) for n, more in enumerate(never))
    cluster.done(ops.AddBatch((*others, gang("g", 3, work_type="training"))))
    most_s = 3 * TIMEOUT_MS // 1_000 * (1 + len({str(more) for more in never}))
    for number in range(most_s):
        cluster.do(ops.AddBatch(tuple(new_item(f"a{number}-{node_id}") for node_id in NODES)), 1_000)
        for node_id in NODES[:3]:
            if cluster.item("g")["state"] == "PENDING":
                cluster.end(node_id, "complete")
                cluster.claim_on(node_id)
    assert {data["work_id"] for name, data in cluster.events if name == "GANG_FORMED"} == {"g"}


def test_a_gang_of_busy_workers_forms_beside_a_stuck_gang_of_idle_workers() -> None:
    """n1 always waits for n2, which never claims. n3 and n4 have other work, and claim every few seconds."""
    cluster = GangCluster()
    cluster.done(ops.Add(gang("never", 2, excluded_nodes=("n3", "n4"))))
    cluster.done(ops.Add(gang("g", 2, work_type="training", excluded_nodes=("n1", "n2"))))
    for second in range(20 * TIMEOUT_MS // 1_000):
        cluster.do(ops.Add(new_item(f"a{second}", excluded_nodes=("n1", "n2"))), 1_000)
        cluster.claim_on("n1")
        if second % 4 == 0 and cluster.item("g")["state"] == "PENDING":
            for node_id in ("n3", "n4"):
                cluster.end(node_id, "complete")
                cluster.claim_on(node_id)
    assert cluster.count("GANG_FORMED") >= 1


def test_a_gang_eventually_forms_among_workers_with_long_items() -> None:
    """The four workers become free in turn, each once in 36 s. The gang's first reservation lasts only 10 s."""
    cluster = GangCluster()
    cluster.done(ops.Add(gang("g", 4, work_type="training")))
    for second in range(300):
        cluster.do(ops.Add(new_item(f"a{second}")), 1_000)
        for place, node_id in enumerate(NODES):
            if second % 36 == 9 * place:
                cluster.end(node_id, "complete")
            if cluster.runs[node_id] is None and cluster.item("g")["state"] == "PENDING":
                cluster.claim_on(node_id, lease_ms=60_000)
    assert cluster.item("g")["state"] == "ASSIGNED"


def test_quota_leases_are_reserved_for_a_gang_as_they_become_free() -> None:
    cluster = GangCluster(3)
    cluster.done(ops.AddBatch(tuple(new_item(f"a{number}") for number in range(20))))
    for node_id in NODES[:3]:
        cluster.claim_on(node_id)
    cluster.done(ops.Add(gang("g", 3, work_type="training")))
    for node_id in NODES[:3] * 2:
        if cluster.item("g")["state"] == "PENDING":
            cluster.end(node_id, "complete")
            cluster.claim_on(node_id)
    assert cluster.item("g")["state"] == "ASSIGNED"
    cluster.claim_on("n4")
    assert cluster.runs["n4"] is None, "the submitter has reached its lease quota"


def test_a_late_renewal_gives_a_member_that_is_done_no_lease_again() -> None:
    cluster = GangCluster()
    cluster.done(ops.Add(gang("g", 2)))
    cluster.claim_on("n1")
    cluster.claim_on("n2")
    first, second = cluster.machine.tables.items["g"].members
    cluster.done(ops.Complete("g", second.token))
    [answer] = cluster.done(ops.Renew(second.node_id, (ops.LeaseRef("g", second.token),)))["leases"]
    assert (answer["ok"], answer["code"]) == (False, "wrong_state")
    cluster.done(ops.Complete("g", first.token))
    cluster.check()
    older = StateMachine(strict=True, version=BASELINE)
    for index, entry in enumerate(cluster.entries, 1):
        older.apply(index, entry)
        invariants.check(older)


def test_every_replica_delivers_the_older_of_two_gang_grants_first() -> None:
    cluster = GangCluster()
    cluster.done(ops.AddBatch((gang("older", 2, work_type="training"), gang("younger", 2))))
    for work_type in ("selfplay", "training"):
        for node_id in ("n1", "n2"):
            cluster.done(ops.Claim(node_id, (work_type,), 1, None, None))
    restored = StateMachine.restore(cluster.machine.snapshot(), strict=True)
    assert cluster.done(ops.Claim("n1", None, 1, None, None))["claimed"] == ["older"]
    restored.apply(cluster.index, cluster.entries[-1])
    assert restored.digest() == cluster.machine.digest()


def test_a_gang_of_one_has_its_gpu_with_the_first_claim() -> None:
    cluster = GangCluster()
    gpu = msgpack.packb({"gpus": [{"name": "RTX 5090", "vram_gb": 32}]})
    cluster.do(ops.RegisterNode("n1", 1, ("worker",), None, gpu, (), "1.0"))
    cluster.done(ops.Add(gang("g", 1, requirements=msgpack.packb({"gpu": "rtx5090"}))))
    cluster.claim_on("n1")
    assert cluster.runs["n1"] is not None
