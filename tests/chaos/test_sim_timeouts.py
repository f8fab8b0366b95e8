"""With default settings, voters keep their leader through stalls and on far links, and still replace a lost one."""

from __future__ import annotations

from dataclasses import replace

import pytest

from chaos.sim import net
from chaos.sim.batch import quiet
from chaos.sim.plan import LEADER, MODES, Fault, Plan
from chaos.sim.world import World
from ringraft.consensus.config import ELECTION_BOUND_MS
from tests.breadth import by_tier, sampled

LEARNED_S = 15.0
END_S = by_tier(30.0, long=300.0)
SEEDS = range(by_tier(1, long=5))
DEFAULTS = Plan(
    seed=0, voters=3, fault_s=END_S, election_bound_ms=ELECTION_BOUND_MS, ops_per_s=1, lease_ms=(5000, 10_000),
    leader_lease_ms=10_000, settle_ms=5000,
)  # fmt: skip
FAR = {"delay_ms": (190, 200), "loss": 0.02}


def stalls(stall_s: float) -> dict:
    return {"faults": (Fault("stalls", 2, END_S, args={"stall_s": stall_s, "every_s": 2}),)}


def changing_delay() -> dict:
    return {"faults": (Fault("changing_delay", 2, END_S, args={"round_trip_ms": 400, "every_s": 2}),)}


@pytest.fixture(autouse=True)
def far_retransmissions(monkeypatch: pytest.MonkeyPatch) -> None:
    """At a round trip of 400 ms, from a fast retransmit to a time-out."""
    monkeypatch.setattr(net, "RESEND_S", (0.4, 0.7))


def terms_begun(plan: Plan) -> list[float]:
    """Run the plan, and return when each term's leader had committed its first entry."""
    world, begun_s = World(plan), {}

    def look() -> None:
        leader = world.leader()
        if leader is not None and leader.process.consensus.node.entries.has_begun():
            begun_s.setdefault(leader.process.consensus.node.log.term(), world.queue.now_s)
        if world.queue.now_s < plan.fault_s:
            world.after(0.01, look)

    look()
    with quiet():
        assert world.run().violation is None
    return list(begun_s.values())


@pytest.mark.parametrize("mode", sampled(MODES, usual=["raft"]))
@pytest.mark.parametrize("voters", sampled([3, 5], usual=[3]))
@pytest.mark.parametrize("trouble", [stalls(0.6), stalls(1.0), FAR, changing_delay()], ids=["0.6", "1", "far", "mixed"])
def test_no_election_follows_the_first_seconds(trouble: dict, voters: int, mode: str) -> None:
    seed = MODES.index(mode) + len(MODES) * (voters > 3)  # So each trouble meets six seeds.
    assert max(terms_begun(replace(DEFAULTS, seed=seed, voters=voters, mode=mode, **trouble))) < LEARNED_S


def test_fixed_timeouts_lose_the_leader_at_every_stall() -> None:
    assert max(terms_begun(replace(DEFAULTS, election_bound_ms=0, **stalls(0.6)))) > END_S - 7


def failover_s(plan: Plan, kind: str) -> float:
    fault = Fault(kind, LEARNED_S + 1.5, 6, (LEADER,))
    begun_s = terms_begun(replace(plan, fault_s=fault.at_s + fault.for_s, faults=(*plan.faults, fault)))
    return min(at_s for at_s in begun_s if at_s > fault.at_s) - fault.at_s


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    ("trouble", "kind", "limit_s"),
    [({}, "pause", 0.5), (stalls(0.3), "kill", 0.2), (stalls(1.0), "pause", 5.0), (FAR, "kill", 4.5)],
    ids=["hung", "killed after stalls", "hung after stalls", "killed far away"],
)
def test_a_lost_leader_is_replaced_in_time(trouble: dict, kind: str, limit_s: float, seed: int) -> None:
    assert failover_s(replace(DEFAULTS, seed=seed, **trouble), kind) < limit_s
