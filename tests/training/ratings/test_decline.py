"""Falls, pairings and circles in runs whose true strengths are known."""

import numpy as np
import pytest

from bench import falls
from ringraft.training.ratings import decline
from ringraft.training.ratings.fit import rate
from ringraft.training.ratings.verdict import State, verdict
from tests.training.ratings.simulated import chain, match

MODELS = [f"g{number}" for number in range(12)]


def test_a_check_confirms_a_fall_and_no_wobble():
    gaps = np.repeat([[decline.FALL_ELO], [decline.WOBBLE_ELO]], 30_000, axis=1)
    fallen, wobbling = falls.confirmed_falls(gaps, np.random.default_rng(0)).mean(axis=1)
    assert fallen > 0.99 and wobbling == 0


def test_a_slow_decline_is_measured_from_the_peak():
    run = falls.WatchedRun([0, 200, 400, 600, *range(550, 249, -50)], seed=0)
    found = [run.check()[0] for _ in run.generations()]
    assert not any(found[:6]) and found[-1]


def test_few_rating_games_go_to_distant_players():
    run = falls.WatchedRun(range(0, 2000, 250), seed=0)
    for _ in run.generations():
        run.watch()
    assert run.distant_games < run.rating_games / 3


def test_a_fall_after_a_long_gain_is_no_yes():
    found = verdict(rate([*chain(11, 300, 100), match("g11", "g10", 2, 38)]), MODELS, "g11")
    assert (found.state, found.peak) == (State.UNCLEAR, "g10") and found.gain.low > 0


@pytest.mark.parametrize(
    ("old_wins", "agent_wins", "state"),
    [
        (20, 20, State.UNCLEAR),
        (20, None, State.UNCLEAR),
        (None, 20, State.UNCLEAR),
        (None, 40, State.GAINING),
        (28, 40, State.GAINING),
    ],
)
def test_beating_the_last_ancestors_is_a_yes_unless_the_yardsticks_show_no_gain(old_wins, agent_wins, state):
    games = []
    for place, model in enumerate(MODELS):
        games += [match(model, near, 128, 72) for near in MODELS[max(0, place - 3) : place]]
        if old_wins and place > 3:
            games.append(match(model, "g0", old_wins, 40 - old_wins))
        if agent_wins:
            games.append(match(model, "random", agent_wins, 40 - agent_wins))
    found = verdict(rate(games), MODELS, "g11")
    assert (found.state, found.is_contradicted) == (state, state is State.UNCLEAR)


def test_a_few_games_dropped_to_a_weak_agent_contradict_no_gain():
    """These are the decisive games of a KataGo run."""
    against_agent = [match("g1", "random", 84, 7), match("g2", "random", 83, 10), match("g3", "random", 22, 1)]
    early = [match("g2", "g1", 17, 14), match("g3", "g2", 15, 8), match("g3", "g1", 46, 4)]
    late = [match("g4", "g3", 49, 3), match("g4", "g2", 45, 1), match("g5", "g4", 87, 8)]
    assert verdict(rate([*against_agent, *early, *late]), MODELS[1:6], "g5").state is State.GAINING
