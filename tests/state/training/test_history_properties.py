"""Rollbacks, forks, restores, exclusions and distrust keep their promises while workers hold leases and report late."""

import random

import pytest

from chaos.sim import training_run
from ringraft.state.machine import StateMachine
from ringraft.state.model import Command
from tests.breadth import by_tier
from tests.state.support import Queue

EVENTS = {"MODEL_ROLLED_BACK", "MODEL_FORKED", "GAME_RESTORED", "GAMES_EXCLUDED", "NODE_DISTRUSTED", "WORK_RELEASED"}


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


@pytest.mark.parametrize("seed", range(by_tier(1, long=100)))
def test_each_run_and_fork_keeps_to_one_line_and_its_games(seed):
    events = run(seed, random.Random(seed).choices([0, 100, 1000, 3000], k=130))
    assert seed or events >= EVENTS, "the first seed has every command"
