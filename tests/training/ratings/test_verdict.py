"""The verdict on runs whose true gain is known."""

import random
from collections import Counter

import pytest

from ringraft.training.ratings.fit import rate
from ringraft.training.ratings.verdict import State, verdict
from tests.breadth import by_tier
from tests.training.ratings.simulated import chain, gated_run, match

RUNS = by_tier(30, long=400)


def models(count):
    return [f"g{number}" for number in range(count)]


def final_states(gains, games=16):
    runs = (gated_run(random.Random(seed), gains, games=games) for seed in range(RUNS))
    return Counter(verdict(rate(known), models(len(bests)), bests[-1]).state for known, _, bests in runs)


def test_a_coin_toss_gets_no_yes_even_if_someone_looks_after_every_match():
    fooled = 0
    for seed in range(RUNS):
        known, _, bests = gated_run(random.Random(seed), [0] * by_tier(10, long=40))
        for count, result in enumerate(known, 1):
            if not result.is_gate:
                newest = int(result.agents[0][1:])
                if verdict(rate(known[:count]), models(newest + 1), bests[newest]).state is State.GAINING:
                    fooled += 1
                    break
    assert fooled <= 0.05 * RUNS


def test_a_steady_gain_is_seen_within_twenty_generations():
    assert final_states([30] * 19, games=40)[State.GAINING] >= 0.85 * RUNS


@pytest.mark.parametrize("gains", [[30] * 30 + [0] * 90, [0] * 120], ids=["stops", "never"])
def test_a_plateau_is_seen(gains):
    assert final_states(gains)[State.PLATEAU] >= 0.8 * RUNS


def test_gate_games_alone_confirm_nothing():
    gates = [match(f"g{number}", f"g{number - 1}", 35, 5, gate=True) for number in range(1, 10)]
    found = verdict(rate([match("g0", "random", 30, 10), *gates]), models(10), "g9")
    assert (found.state, found.gain) == (State.UNCONFIRMED, None)


def test_the_previous_best_stands_in_until_the_new_one_has_rating_games():
    found = verdict(rate([*chain(5, 30, 10), match("g5", "g4", 40, 0, gate=True)]), models(6), "g5")
    assert (found.state, found.model, found.first) == (State.GAINING, "g4", "g0")
    assert found.gain.value == pytest.approx(4 * 185.25, abs=0.05)


@pytest.mark.parametrize(
    ("known", "count", "best", "state"),
    [
        ([], 1, "g0", State.TOO_EARLY),
        (chain(1, 0, 0), 2, "g0", State.TOO_EARLY),
        (chain(2, 30, 10), 2, "g1", State.GAINING),
        (chain(2, 30, 10), 2, None, State.GAINING),
        (chain(2, 22, 18), 2, "g1", State.UNCLEAR),
        (chain(2, 10, 30), 2, "g1", State.LOSING),
        (chain(20, 20, 20), 20, "g19", State.UNCLEAR),
        (chain(11, 20, 20), 11, "g0", State.TOO_EARLY),
        (chain(30, 20, 20), 30, "g0", State.PLATEAU),
        (chain(200, 24, 16), 200, "g199", State.GAINING),
        (chain(30, 30, 10), 30, "g19", State.UNCLEAR),
    ],
)
def test_clear_cases(known, count, best, state):
    assert verdict(rate(known), models(count), best).state is state
