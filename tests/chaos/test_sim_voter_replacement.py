"""Simulated membership changes: voters are removed and added again without violating an invariant."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from chaos.sim.batch import quiet
from chaos.sim.monitors import InvariantViolated
from chaos.sim.plan import LEADER, MODES, REPLACE_VOTER, RESIZE, Fault, Plan, draw
from chaos.sim.voter_replacement import FAULTS_AT_CHANGE
from chaos.sim.voter_tracker import VoterTracker
from chaos.sim.world import World
from tests.breadth import sampled


def plan(*faults: Fault) -> Plan:
    return draw(3, voters=3, seconds=9.0, mode="raft").with_faults(faults)


def test_a_leader_is_replaced_and_nothing_is_lost() -> None:
    out = Fault(REPLACE_VOTER, 2.5, nodes=(LEADER,), args={"away_s": 0.5})
    with quiet():
        result = World(plan(out), keep_notes=True).run()
    assert result.violation is None, str(result.violation)
    assert result.counts["voters_removed"] == 1
    assert [note.text for note in result.notes if note.kind == "replaced"] == ["votes again"]


def test_unrequested_removal_is_reported() -> None:
    world = World(plan())
    with pytest.raises(InvariantViolated, match="removed"):
        world.removed(world.machines["n1"])


def test_other_faults_of_a_seed_do_not_depend_on_replacements() -> None:
    drawn = [draw(seed, voters=3) for seed in range(20)]
    assert any(fault.kind == REPLACE_VOTER for one in drawn for fault in one.faults)
    for one in drawn:
        without = draw(one.seed, voters=3, without=frozenset({REPLACE_VOTER}))
        assert without.faults == tuple(fault for fault in one.faults if fault.kind != REPLACE_VOTER)


@pytest.mark.parametrize("mode", sampled(MODES, usual=["raft"]))
def test_cluster_shrinks_to_one_voter_and_regrows_with_a_fault_at_each_change(mode: str) -> None:
    resize = Fault(RESIZE, 2.5, nodes=(0, 1, 2, 4), args={"away_s": 9.0, "lingers_s": 1.0, "struck": 1.0})
    world = World(Plan(seed=3, voters=5, fault_s=18.0, mode=mode, ops_per_s=4.0, faults=(resize,)))
    with quiet():
        result = world.run()
    assert result.violation is None, str(result.violation)
    assert [len(voters) for voters in world.monitors.voters._voters] == [5, 4, 3, 2, 1, 2, 3, 4, 5]
    assert sum(result.counts[kind] for kind in FAULTS_AT_CHANGE) >= 4


def test_majority_may_be_of_the_current_or_the_previous_voter_set() -> None:
    tracker = VoterTracker(["n1"])
    for index, node_id in ((10, "n2"), (15, "n2"), (20, "n3")):
        tracker.on_event(SimpleNamespace(type="VOTER_ADMITTED", index=index, data={"node_id": node_id}))
    assert [tracker.is_majority(["n1"], index) for index in (9, 19, 20)] == [True, True, False]
    assert [tracker.is_majority(["n2", "n3"], index) for index in (19, 20)] == [False, True]
    assert tracker.is_majority(["n1"], 20, since=9)
