"""The fit and its intervals, against known strengths and an independent implementation."""

import itertools
import math
import random

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringraft.training.ratings import elimination, fit
from ringraft.training.ratings.fit import rate_sums
from ringraft.training.ratings.sums import ResultSums
from tests.breadth import by_tier
from tests.training.ratings.rating import rate
from tests.training.ratings.simulated import chain, gated_run, match, played, ranking

UNIT = 400 / math.log(10)


@st.composite
def results(draw):
    names = st.sampled_from(["random", "a", "b", "c", "d"])
    first, second = draw(st.lists(names, min_size=2, max_size=2, unique=True))
    counts = draw(st.tuples(*[st.sampled_from([0, 0, 1, 3, 20, 10**9])] * 3).filter(any))
    return match(first, second, *counts, gate=draw(st.booleans()))


def holds(rating, truth):
    return abs(rating.elo - truth) <= rating.error


@given(st.lists(results(), max_size=12), st.randoms())
def test_any_results_rate_every_agent_whatever_their_order(known, rng):
    found = rate(known).rows
    assert found == rate(rng.sample(known, len(known))).rows
    assert {row.model for row in found} == {agent for result in known for agent in result.agents}
    for row in found:
        assert abs(row.elo) < 20_000 and 0 <= row.error < 20_000
        assert row.model != "random" or (row.elo, row.error, row.is_pinned) == (400, 0, True)


def independent_fit(known, names, *, firth):
    """Logistic regression on a design matrix, with the anchor's column left out. Returns Elo and its covariance."""
    design = np.array([[(name == one.agents[0]) - (name == one.agents[1]) for name in names] for one in known], float)
    wins, games = np.array([[one.counts[0], sum(one.counts)] for one in known], float).T
    strengths = np.zeros(len(names))
    for _ in range(100):
        chance = 1 / (1 + np.exp(-design @ strengths))
        weight = games * chance * (1 - chance)
        covariance = np.linalg.inv(design.T * weight @ design)
        leverage = firth * weight * np.diag(design @ covariance @ design.T)
        strengths += covariance @ design.T @ (wins - games * chance + leverage * (0.5 - chance)) / 2
    return 400 + UNIT * strengths, UNIT**2 * covariance


@pytest.mark.parametrize(("firth", "tolerance"), [(True, 0.1), (False, 5)])
def test_the_fit_and_its_covariance_agree_with_an_independent_one(firth, tolerance, monkeypatch):
    monkeypatch.setattr(elimination, "BLOCK_ROWS", 2)
    monkeypatch.setattr(elimination, "DENSE_SHARE", 1)
    rng = random.Random(1)
    truth = {"random": 400} | {f"g{number}": 500 + 40 * number for number in range(12)}
    names = list(truth)
    pairs = [(names[at], names[at - back]) for at in range(13) for back in (1, 2, 4) if back <= at]
    known = [played(rng, truth, *pair, 100) for pair in pairs]
    elos, covariance = independent_fit(known, names[1:], firth=firth)
    found = rate(known)
    assert [found.of(name).elo for name in names[1:]] == pytest.approx(elos, abs=tolerance)
    assert [found.of(name).error for name in names[1:]] == pytest.approx(1.96 * np.diag(covariance) ** 0.5, rel=0.01)
    gap = found.difference("g11", "g9")
    error = 1.96 * math.sqrt(covariance[11, 11] + covariance[9, 9] - 2 * covariance[11, 9])
    assert gap.high - gap.value == pytest.approx(error, rel=0.01) and error < found.of("g11").error


def test_intervals_of_differences_hold_the_truth_with_draws():
    truth, rng = {"random": 400} | {f"g{number}": 450 + 20 * number for number in range(6)}, random.Random(5)
    names = list(truth)
    pairs = [(names[at], names[at - back]) for at in range(7) for back in (1, 2) if back <= at]
    runs = (rate([played(rng, truth, *pair, 60, drawn=0.6) for pair in pairs]) for _ in range(200))
    gaps = [one.difference("g5", "g2") for one in runs]
    deviation = math.sqrt(np.mean([(one.value - 60) ** 2 for one in gaps]))
    assert np.mean([one.high - one.value for one in gaps]) == pytest.approx(1.96 * deviation, rel=0.12)
    assert sum(one.low <= 60 <= one.high for one in gaps) >= 0.9 * len(gaps)


def test_twenty_even_generations_gain_nothing():
    found = rate(chain(20, 20, 20))
    assert found.difference("g19", "g0").value == 0
    assert found.of("g19").elo == pytest.approx(400 + 400 * math.log10(30.5 / 10.5), abs=0.01)


@pytest.mark.parametrize("generations", [50, 200, 1000])
def test_a_chain_keeps_its_gain_however_long_it_is(generations):
    gain = rate(chain(generations, 24, 16)).difference(f"g{generations - 1}", "g0")
    likeliest = (generations - 1) * 400 * math.log10(24 / 16)  # 3,451 for 50 generations.
    assert gain.value == pytest.approx(likeliest, rel=0.03) and gain.low < likeliest < gain.high
    assert gain.high - gain.value == pytest.approx(1.96 * UNIT * math.sqrt((generations - 1) / 9.6), rel=0.02)


def test_one_sided_games_against_old_models_do_not_shrink_a_chain():
    links = chain(200, 24, 16)
    routs = [match(f"g{number}", old, 8, 0) for number in range(40, 200) for old in ("g0", "random", f"g{number - 32}")]
    assert rate(links + routs).of("g199").elo == pytest.approx(rate(links).of("g199").elo, abs=20)


def test_intervals_hold_the_truth_in_coin_toss_runs_with_a_gate():
    runs, held = by_tier(100, long=1000), 0
    for seed in range(runs):
        known, _, bests = gated_run(random.Random(seed), [0] * 9)
        held += holds(rate(known).of(bests[-1]), 600)
    assert held >= 0.9 * runs


@pytest.mark.parametrize("drawn", [0, 0.7])
def test_intervals_are_neither_too_narrow_nor_too_wide_with_draws(drawn):
    truth, rng = {"random": 400, "a": 450, "b": 520, "c": 560}, random.Random(2)
    pairs = [("a", "random"), ("b", "a"), ("c", "b"), ("c", "a")]
    found = [rate([played(rng, truth, *pair, 100, drawn=drawn) for pair in pairs]).of("c") for _ in range(200)]
    deviation = math.sqrt(np.mean([(one.elo - 560) ** 2 for one in found]))
    assert np.mean([one.error for one in found]) == pytest.approx(1.96 * deviation, rel=0.12)


@pytest.mark.parametrize("winner_only", [False, True])
def test_three_players_get_their_true_ratings_after_a_hundred_matches(winner_only):
    truth, rng = {"random": 400, "a": 500, "b": 600, "c": 700}, random.Random(3)
    tables = list(itertools.combinations(truth, 3)) * 25
    found = [rate([ranking(rng, truth, seats, winner_only=winner_only) for seats in tables]) for _ in range(60)]
    assert sum(holds(one.of(name), truth[name]) for one in found for name in "abc") >= 0.9 * 180
    for name in "abc":
        assert np.mean([one.of(name).elo for one in found]) == pytest.approx(truth[name], abs=25)


def test_a_candidate_that_wins_its_share_against_copies_is_equal():
    found = rate([match("a", "random", 1000, 3000, 400, config="maedn_4p")]).of("a")
    assert found.elo == pytest.approx(400, abs=1) and (found.games, found.wins) == (4400, 1000)


@pytest.mark.parametrize("games", [1, 40, 10**9])
def test_a_perfect_score_has_a_finite_rating_with_a_wide_interval(games):
    found = rate([match("a", "random", games, 0), match("b", "random", 0, games), match("c", "a", 60, 40)])
    gap = 400 * math.log10(2 * games + 1)
    assert (found.of("a").elo, found.of("b").elo) == pytest.approx((400 + gap, 400 - gap), abs=0.02)
    assert found.of("a").error > 450
    assert found.difference("c", "a").high - found.difference("c", "a").value < 70


def test_an_agent_between_far_off_opponents_gets_a_huge_interval():
    routs = [match("x", "g0", 8, 0), match("x", "g199", 0, 8), match("y", "x", 20, 20)]
    found = rate(chain(200, 39, 1) + routs)
    assert found.of("g0").elo < found.of("x").elo < found.of("g199").elo < found.of("x").error
    assert found.of("g199").elo == pytest.approx(rate(chain(200, 39, 1)).of("g199").elo, abs=0.1)


def test_groups_that_never_met_are_not_compared():
    found = rate([match("a", "random", 6, 4), match("x", "y", 30, 10)])
    x, y = found.of("x"), found.of("y")
    assert (x.is_anchored, x.is_provisional, found.of("a").is_anchored) == (False, False, True)
    assert (x.elo + y.elo) / 2 == pytest.approx(1500) and found.difference("x", "a") is None
    assert x.error == y.error == pytest.approx((found.difference("x", "y").high - x.elo + y.elo) / 2, abs=0.02)


def test_gate_games_only_place_the_models_that_have_no_other_games():
    fresh = [match("a", "random", 30, 10), match("c", "a", 50, 50)]
    gates = [match(new, old, 30, 10, gate=True) for new, old in ("ca", "dc", "ed")] + [match("f", "e", 20, 20)]
    alone, found = rate(fresh), rate(fresh + gates)
    assert (found.of("c").elo, found.of("c").error) == (alone.of("c").elo, alone.of("c").error)
    assert [row.model for row in found.rows if row.is_provisional] == ["e", "f", "d"]
    assert found.of("d").elo == pytest.approx(found.of("c").elo + 185.25, abs=0.02)
    assert found.of("d").error == pytest.approx(math.hypot(found.of("c").error, found.of("a").error), abs=0.02)
    assert found.difference("d", "c") is None and found.difference("f", "e").value == 0


def test_repeated_games_count_once():
    repeated = rate([match("a", "random", 15, 5, distinct=4) for _ in range(50)]).of("a")
    assert repeated.games == 1000
    assert repeated.error == pytest.approx(rate([match("a", "random", 3, 1)]).of("a").error, rel=0.02)


def test_more_agents_than_one_fit_takes_are_rated_in_parts(monkeypatch):
    known = chain(50, 24, 16)
    whole = rate(known)
    monkeypatch.setattr(fit, "UNKNOWNS_MAX", 8)
    parts = rate(known)
    for row in whole.rows:
        assert (parts.of(row.model).elo, parts.of(row.model).error) == pytest.approx((row.elo, row.error), abs=0.02)
    assert parts.difference("g49", "g0").high >= whole.difference("g49", "g0").high
    assert parts.difference("g48", "g47") == whole.difference("g48", "g47")


def test_new_results_fit_only_their_batches_again_and_give_the_ratings_of_a_fresh_fit(monkeypatch):
    monkeypatch.setattr(fit, "UNKNOWNS_MAX", 8)
    known, _, bests = gated_run(random.Random(4), [30] * 60)
    sums, cache = ResultSums(known), {}
    rate_sums(sums, cache=cache)
    changed = []
    for new in (match("new", bests[-1], 9, 5, 2), match("g0", "random", 3, 9), match("newer", "new", 5, 9, gate=True)):
        before = dict(cache)
        known.append(new)
        sums.add([new])
        found, fresh = rate_sums(sums, cache=cache), rate_sums(ResultSums(known), cache=(kept := {}))
        assert found.rows == fresh.rows and found.difference("new", "g0") == fresh.difference("new", "g0")
        assert cache.keys() == kept.keys()
        changed.append(sum(one is not before.get(key) for key, one in cache.items()))
    assert changed[0] <= 2 and changed[1] > 6 and changed[2] == 1
