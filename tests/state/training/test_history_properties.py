"""Rollbacks, forks, restores, exclusions and distrust keep their promises while workers hold leases and report late."""

import random

import pytest

from chaos.sim import training_run
from ringraft.state.machine import StateMachine
from ringraft.state.model import Command
from tests.breadth import by_tier
from tests.state.support import Queue

EVENTS = {
    "MODEL_ROLLED_BACK",
    "MODEL_FORKED",
    "GAME_RESTORED",
    "GAMES_EXCLUDED",
    "NODE_DISTRUSTED",
    "WORK_RELEASED",
    "WORK_COPIED",
    "WORK_RECLAIMED",
}


def run(seed, steps_ms):
    """A second voter is restored from its own snapshot now and then, and so has no caches."""
    queue, owner = Queue(), training_run.TrainingRun(random.Random(seed))
    twin = StateMachine.restore(queue.machine.snapshot(), strict=True)
    for step_ms in steps_ms:
        outcomes = queue.apply(tuple(map(Command, list(owner.commands(queue.machine.tables)))), step_ms)
        assert twin.apply(queue.index, queue.entries[-1]).outcomes == outcomes
        assert twin.digest() == queue.machine.digest()
        assert not list(training_run.faults(queue.machine.tables))
        if queue.index % 7 == 0:
            twin = StateMachine.restore(twin.snapshot(), strict=True)
    return {name for name, _ in queue.events}


def run_seed(seed):
    return run(seed, random.Random(seed).choices([0, 100, 1000, 3000], k=130))


def test_each_run_and_fork_keeps_to_one_line_and_its_games():
    """Any change of the rules changes what a seed does. So seeds run until they have had every event."""
    unseen = set(EVENTS)
    for seed in range(10):
        unseen -= run_seed(seed)
        if not unseen:
            break
    assert not unseen


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, by_tier(2, long=100)))
def test_so_do_those_of_further_seeds(seed):
    assert run_seed(seed)
