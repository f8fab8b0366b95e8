"""The simulator is deterministic, and the production code violates no invariant in it."""

from __future__ import annotations

import pytest

from chaos.mutants.mutant import Edit, Mutant
from chaos.sim import world
from chaos.sim.batch import SeedSpec, quiet, simulate
from chaos.sim.history_operator import history_command
from tests.breadth import by_tier, sampled


@pytest.fixture(autouse=True)
def _quiet() -> object:
    with quiet():
        yield


@pytest.mark.parametrize("seed", sampled([3, 104, 110], usual=[3]))
def test_the_same_seed_gives_the_same_trace(seed: int) -> None:
    spec = SeedSpec(seed, 20.0, None)
    first, second = simulate(spec), simulate(spec)
    assert first.trace == second.trace
    assert first.history.ops == second.history.ops
    assert first.events == second.events


def test_another_seed_gives_another_trace() -> None:
    assert simulate(SeedSpec(1, 5.0, 3)).trace != simulate(SeedSpec(2, 5.0, 3)).trace


def test_seed_has_no_violation() -> None:
    """``.ci/run`` and ``test_sim_long.py`` run more seeds, and longer ones."""
    result = simulate(SeedSpec(0, 30.0, None))
    assert result.violation is None, f"{result.violation}\npython -m chaos.sim replay 0 --seconds 30 --timeline"
    assert result.endings["done"] > 20


@pytest.mark.parametrize("seed", sampled(range(5), usual=[0]))
def test_dense_faults_cause_no_violation(seed: int) -> None:
    result = simulate(SeedSpec(seed, 20.0, None, ops_per_s=4.0, is_dense=True))
    assert len(result.plan.faults) > 15
    assert result.violation is None, f"python -m chaos.sim replay {seed} --seconds 20 --ops 4 --dense --timeline"


@pytest.mark.long
@pytest.mark.parametrize("first", sampled(range(14, 200, 20), usual=[14]))
def test_forks_and_restores_among_faults_cause_no_violation(first: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Any change of the rules changes what a seed does. So seeds run until one has had both commands."""
    seen = []
    monkeypatch.setattr(
        world, "history_command", lambda rng, tables: seen.append(tables) or history_command(rng, tables)
    )
    for seed in range(first, first + 1000, 200):
        result = simulate(SeedSpec(seed, 20.0, 3))
        assert result.violation is None, f"python -m chaos.sim replay {seed} --seconds 20 --nodes 3 --timeline"
        if any(one.forked_from for one in seen[-1].ancestries.values()) and seen[-1].game_histories:
            return
    pytest.fail("no seed has had both a fork and a restore")


def test_a_loop_with_rollbacks_keeps_to_one_line() -> None:
    """Any change of the rules changes what a seed does. So seeds run until they have had both events."""
    unseen = {"rollbacks", "winning_copies"}
    for seed in range(10):
        result = simulate(SeedSpec(seed, 40.0, 3, is_training=True))
        replay = f"python -m chaos.sim replay {seed} --seconds 40 --nodes 3 --training --timeline"
        assert result.violation is None, replay
        unseen = {name for name in unseen if not result.counts[name]}
        if not unseen and by_tier(True, long=False):
            break
    assert not unseen


def test_reclaiming_a_lease_that_was_given_up_is_noticed() -> None:
    edit = Edit("ringraft.state.queue.decide.reclaim:reclaim", ' or old.verdict != "expired"', "")
    with Mutant("any_lease_reclaimed", "", "", (edit,)).planted():
        assert any("stale_reclaim" in str(simulate(SeedSpec(seed, 20.0, 3)).violation) for seed in range(2, 60, 3))
