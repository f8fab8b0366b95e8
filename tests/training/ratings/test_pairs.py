"""The sequential test over pairs of games."""

import random
from dataclasses import replace

import pytest

from ringraft.state.training.match_counts import POINT, pairs_field, read_rotations
from ringraft.training.ratings.statistics import Decision, Sprt, Tally, elo, pairs_view

GAIN = Sprt(0, 2, is_normalized=True)


def paired(*counts):
    wins, draws, losses = counts[3] + 2 * counts[4], counts[1] + 2 * counts[2] + counts[3], 2 * counts[0] + counts[1]
    return Tally(wins, draws, losses, rotations=tuple((at * POINT // 2, n) for at, n in enumerate(counts) if n))


@pytest.mark.parametrize(
    ("pentanomial", "ratios"),
    [
        ((39, 2226, 31451, 2412, 40), (-68.719, 2.937, 5.034)),
        ((141, 4210, 9702, 4395, 160), (-2.445, 1.884, 2.963)),
        ((520, 3150, 6100, 3020, 498), (-13.621, -2.054, -1.283)),
        ((2, 30, 70, 52, 9), (1.278, 0.330, 0.339)),
        ((0, 0, 50, 3, 0), (0.756, 0.071, 0.074)),
    ],
)
def test_the_ratio_is_the_one_that_fishtest_computes(pentanomial, ratios):
    tests = (Sprt(0, 5), GAIN, Sprt(-1.75, 0.25, is_normalized=True))
    assert [test.ratio(paired(*pentanomial)) for test in tests] == pytest.approx(ratios, abs=0.0006)
    assert pairs_view(paired(*pentanomial), 2) == {"pairs": sum(pentanomial), "pentanomial": list(pentanomial)}


def test_any_counts_and_bounds_give_a_finite_ratio():
    rng = random.Random(1)
    for _ in range(100):
        players, low = rng.choice([2, 3, 4, 8]), rng.uniform(-100, 99)
        rotations = tuple((at * POINT // 2, rng.choice([1, 10**6])) for at in rng.sample(range(2 * players + 1), 2))
        tally = Tally(0, players * sum(count for _, count in rotations), 0, rotations=tuple(sorted(rotations)))
        test = Sprt(low, rng.uniform(low, 100), players=players, is_normalized=True)
        assert abs(test.ratio(tally)) < 1e9 and test.games_left(tally) >= 0


def test_lopsided_openings_narrow_the_interval_of_pairs_and_not_that_of_single_games():
    pairs = Tally(520, 0, 480, rotations=((0, 10), (POINT, 460), (2 * POINT, 30)))
    by_pairs, by_games = elo(pairs), elo(replace(pairs, rotations=()))
    # A pair's mean score has the variance 40 / 500 / 4 - 0.02², so the score is 0.52 ± 1.96 × 0.0063.
    assert (by_pairs.low, by_pairs.high) == pytest.approx((5.3, 22.5), abs=0.3)
    assert by_games.low < 0 and by_games.value == by_pairs.value


def test_a_match_with_items_that_report_no_pairs_is_a_test_of_single_games():
    mixed = paired(2, 30, 70, 52, 9) + Tally(10, 5, 5)
    assert pairs_view(mixed, 2) == {} and GAIN.ratio(mixed) == GAIN.ratio(replace(mixed, rotations=()))


def test_a_pair_with_a_void_game_may_have_had_any_result():
    test, ahead = Sprt(0, 50), paired(2, 30, 70, 62, 12)
    assert test.decide(ahead) is test.decide(ahead + Tally(1, 0, 0, void=1)) is Decision.BETTER
    assert test.ratio(ahead + Tally(1, 0, 0, void=1), 0.0) == pytest.approx(test.ratio(paired(3, 30, 70, 62, 12)))
    assert test.decide(ahead + Tally(20, 0, 0, void=20)) is Decision.UNDECIDED


def test_the_games_left_are_those_that_the_bounds_imply():
    assert GAIN.games_left(Tally()) == pytest.approx((2.944 * 347.44 / 2) ** 2, rel=0.001)
    tally = paired(141, 4210, 9702, 4395, 160)
    assert GAIN.games_left(tally) == pytest.approx(tally.games * (2.944 - 1.884) / 1.884, rel=0.01)
    assert GAIN.games_left(paired(39, 2226, 31451, 2500, 40)) == 0


@pytest.mark.parametrize("pairs", [[2, 2], [1], [1, 1, 1], [1, "1"], [3, -1], [1, float("nan")], 2, {"1": 2}])
def test_pairs_that_contradict_the_counts_are_not_used(pairs):
    result = {"wins": 2, "draws": 0, "losses": 2}
    assert read_rotations(result | {"pairs": [1, 1.0]}, 2) == ((POINT, 2),)
    assert read_rotations(result | {"pairs": pairs}, 2) == (((POINT, 1),) if pairs == [1] else None)


def test_only_whole_rotations_of_one_opening_are_pairs():
    assert pairs_field([1, 0, 1 / 3, 1, 1, None, 0, 1], 2, 3) == {"pairs": [1.3333]}
    assert read_rotations({"wins": 1, "draws": 1, "losses": 1, "pairs": [1.33]}, 3) == ((4 * POINT // 3, 1),)
