"""Two-player ratings: independence of result order, recovery of known strengths, and separate games."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringraft.training.ratings.elo import Result, ratings
from ringraft.training.ratings.statistics import expected_score

names = st.sampled_from(["random", "a", "b", "c", "d"])


@st.composite
def results(draw: st.DrawFn) -> Result:
    first, second = draw(st.lists(names, min_size=2, max_size=2, unique=True))
    counts = draw(st.tuples(*(st.integers(0, 20) for _ in range(3))).filter(any))
    key = draw(st.sampled_from([f"m{number}" for number in range(12)]))
    return Result(key, draw(st.sampled_from(["hex8_2p", "hex8_3p"])), first, second, *counts)


@given(st.lists(results(), max_size=15), st.randoms())
def test_neither_order_nor_repetition_matters(known: list[Result], rng: random.Random) -> None:
    shuffled = [*known, *known]
    rng.shuffle(shuffled)
    assert ratings(known) == ratings(shuffled)


@given(st.lists(results(), max_size=15))
def test_games_are_rated_separately_and_anchors_stay_fixed(known: list[Result]) -> None:
    apart = [each for each in known if each.config == "hex8_2p"]
    found = ratings(known)
    assert [each for each in found if each.config == "hex8_2p"] == ratings(apart)
    for each in found:
        assert each.games == each.wins + each.draws + each.losses
        if each.model == "random":
            assert (each.elo, each.error, each.is_pinned) == (400, 0, True)


@given(st.lists(results(), min_size=1, max_size=15))
def test_expected_points_equal_actual_points(known: list[Result]) -> None:
    """At the maximum likelihood, each unpinned model's expected points equal its actual points."""
    found = {each.model: each for each in ratings([each for each in known if each.config == "hex8_2p"])}
    played = {each.key: each for each in sorted(known, key=lambda r: (r.key,)) if each.config == "hex8_2p"}
    if len({each.key for each in known}) < len(known):
        return  # Conflicting results with one key are tested above.
    for model, rating in found.items():
        if rating.is_pinned or abs(rating.elo - 1500) > 1000:
            continue  # For extreme ratings, rounding to 0.01 Elo exceeds the tolerance.
        expected, got = expected_score(rating.elo - 1500), 0.5
        for each in played.values():
            if model not in (each.first, each.second):
                continue
            games = each.wins + each.draws + each.losses
            other = each.second if each.first == model else each.first
            got += (each.wins if each.first == model else each.losses) + each.draws / 2
            expected += games * expected_score(rating.elo - found[other].elo)
        assert expected == pytest.approx(got, abs=0.02)


def test_known_strengths_are_recovered() -> None:
    truth = {"a": 1300.0, "b": 1500.0, "c": 1650.0, "random": 400.0}
    draws, known = random.Random(3), []
    for first in truth:
        for second in truth:
            if first < second:
                wins = sum(draws.random() < expected_score(truth[first] - truth[second]) for _ in range(2000))
                known.append(Result(f"{first}-{second}", "hex8_2p", first, second, wins, 0, 2000 - wins))
    found = {each.model: each for each in ratings(known)}
    gaps = [found["c"].elo - found["b"].elo, found["b"].elo - found["a"].elo]
    assert gaps == [pytest.approx(150, abs=25), pytest.approx(200, abs=25)]
    assert [each.model for each in ratings(known)] == ["c", "b", "a", "random"]


def test_unbeaten_model_has_a_finite_rating_with_a_large_error() -> None:
    (best, _) = ratings([Result("m", "hex8_2p", "a", "b", 10, 0, 0)])
    assert best.model == "a" and 1500 < best.elo < 2500
    assert best.error > 100


def test_invalid_result_is_refused() -> None:
    with pytest.raises(ValueError, match="against itself"):
        Result("m", "hex8_2p", "a", "a", 1, 0, 0)
    with pytest.raises(ValueError, match="at least one game"):
        Result("m", "hex8_2p", "a", "b", 0, 0, 0)


def test_long_chain_of_generations_reaches_the_maximum_likelihood() -> None:
    """Each generation plays only its predecessor, so the ends of the chain affect each other only indirectly."""
    games, won = 2000, 1160
    chain = [Result("m0", "hex8_2p", "g000", "random", 1900, 0, 100)]
    chain += [
        Result(f"m{number}", "hex8_2p", f"g{number:03}", f"g{number - 1:03}", won, 0, games - won)
        for number in range(1, 60)
    ]
    elos = {rating.model: rating.elo for rating in ratings(chain)}
    free = elos.keys() - {"random"}
    # At the maximum, each model's expected points equal its actual points. In the sum over all models, their games
    # against each other cancel out, with their rounding errors. Only the anchor's games and the prior draws remain.
    beyond = 1900 - 2000 * expected_score(elos["g000"] - elos["random"])
    beyond += sum(0.5 - expected_score(elos[model] - 1500) for model in free)
    assert beyond == pytest.approx(0, abs=0.01)


def test_extreme_results_converge() -> None:
    found = ratings([
        Result("a", "hex8_2p", "a", "random", 10**9, 0, 0),
        Result("b", "hex8_2p", "b", "random", 0, 0, 10**9),
        Result("c", "hex8_2p", "c", "a", 1, 10**9, 0),
        Result("d", "hex8_2p", "d", "e", 7, 0, 0),
    ])  # fmt: skip
    elos = {rating.model: rating.elo for rating in found}
    assert elos["a"] > 3000 and elos["a"] == pytest.approx(elos["c"], abs=0.1)
    assert elos["random"] == 400 and elos["b"] < -2000 and 1500 < elos["d"] < 2200
