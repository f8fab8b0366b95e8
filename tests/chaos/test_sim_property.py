"""Property test: no fault schedule on three or five voters violates an invariant, in any consensus mode."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from chaos.sim.batch import quiet
from chaos.sim.plan import LEADER, MODES, Fault, Plan
from chaos.sim.world import World
from tests.breadth import by_tier

FAULT_S = 10.0


def _targets(voters: int) -> st.SearchStrategy[tuple[int, ...]]:
    some = st.sets(st.integers(0, voters - 1), min_size=1).map(lambda nodes: tuple(sorted(nodes)))
    return st.just((LEADER,)) | some


@st.composite
def plans(draw: Any, mode: str) -> Plan:
    """Generate a plan with a small cluster and up to six faults, none of them disk faults."""
    voters = draw(st.sampled_from([3, 5]))

    def fault(kind: str, nodes: st.SearchStrategy[tuple[int, ...]], **args: st.SearchStrategy[Any]) -> Any:
        at_s = st.floats(1.0, FAULT_S - 1.0).map(lambda value: round(value, 3))
        for_s = st.floats(0.05, 4.0).map(lambda value: round(value, 3))
        return st.builds(Fault, st.just(kind), at_s, for_s, nodes, st.fixed_dictionaries(args))

    one = st.integers(0, voters - 1).map(lambda node: (node,))
    faults = st.one_of(
        fault("kill", _targets(voters)),
        fault("pause", _targets(voters)),
        fault("restart", _targets(voters)),
        fault("isolate", one | st.just((LEADER,)), way=st.sampled_from(["both", "in", "out"])),
        fault("halves", st.just(tuple(range(voters // 2)))),
        fault("resets", st.just(()), every_s=st.sampled_from([0.05, 0.3])),
        fault("transfer", one),
    )
    return Plan(
        seed=draw(st.integers(0, 2**16)),
        voters=voters,
        fault_s=FAULT_S,
        snapshot_entries=draw(st.sampled_from([20, 200])),
        mode=mode,
        priorities=tuple(draw(st.lists(st.integers(0, 2), min_size=voters, max_size=voters))),
        leader_lease_ms=draw(st.sampled_from([1000, 2000])),
        settle_ms=draw(st.sampled_from([300, 1000])),
        faults=tuple(draw(st.lists(faults, max_size=6))),
    )


@pytest.mark.parametrize("mode", MODES)
@settings(max_examples=by_tier(2, long=8), deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))
@given(data=st.data())
def test_no_fault_schedule_causes_a_violation(mode: str, data: st.DataObject) -> None:
    plan = data.draw(plans(mode))
    with quiet():
        result = World(plan).run()
    assert result.violation is None, f"{result.violation}\n{plan.as_json()}"
