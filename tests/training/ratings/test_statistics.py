"""Intervals, Elo differences and sequential tests, checked against known values and simulated games."""

import math
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringraft.training.ratings.statistics import (
    ELO_SHOWN_MAX,
    Decision,
    Sprt,
    Tally,
    elo,
    elo_of,
    expected_score,
    wilson,
)

tallies = st.builds(Tally, *(st.integers(0, 500) for _ in range(3)))


def test_wilson_of_textbook_values() -> None:
    found = wilson(Tally(8, 0, 2))
    assert (round(found.value, 3), round(found.low, 4), round(found.high, 4)) == (0.8, 0.4902, 0.9433)
    assert wilson(Tally()).low == 0 and wilson(Tally()).high == 1


@given(tallies)
def test_interval_contains_its_value_and_is_symmetric_between_sides(tally: Tally) -> None:
    found, mirrored = wilson(tally), wilson(tally.reversed())
    assert 0 <= found.low <= found.value <= found.high <= 1
    assert math.isclose(found.low, 1 - mirrored.high, abs_tol=1e-9)
    bars = elo(tally)
    assert -ELO_SHOWN_MAX <= bars.low <= bars.value <= bars.high <= ELO_SHOWN_MAX


@given(st.floats(-800, 800))
def test_elo_and_score_are_inverse(difference: float) -> None:
    assert math.isclose(elo_of(expected_score(difference)), difference, abs_tol=1e-6)


def test_a_tally_counts_games() -> None:
    assert Tally(1, 2, 3) + Tally(1, 0, 0) == Tally(2, 2, 3)
    with pytest.raises(ValueError, match="below 0: -1"):
        Tally(-1, 0, 0)


@pytest.mark.parametrize(("truth", "wrong"), [(0.0, Decision.BETTER), (50.0, Decision.NOT_BETTER)])
def test_sprt_error_rate_is_within_alpha_and_beta(truth: float, wrong: Decision) -> None:
    test, draws = Sprt(0, 50, 0.05, 0.05), random.Random(5)
    runs, errors, games = 400, 0, 0
    for _ in range(runs):
        tally, decision = Tally(), Decision.UNDECIDED
        while decision is Decision.UNDECIDED:
            # A fifth of the games are draws. The win rate is set so that the expected score matches ``truth``.
            at, win = draws.random(), expected_score(truth) - 0.1
            tally += Tally(at < win, win <= at < win + 0.2, at >= win + 0.2)
            decision = test.decide(tally)
        errors += decision is wrong
        games += tally.games
    # At an error rate of 5 %, 400 runs have at most 33 errors with probability 99.9 %.
    assert errors <= 33
    assert games / runs < 400


def test_invalid_sprt_parameters_are_named() -> None:
    with pytest.raises(ValueError, match="elo0 10 must be below elo1 5"):
        Sprt(10, 5)
    with pytest.raises(ValueError, match=r"alpha 0\.7"):
        Sprt(alpha=0.7)


@given(st.floats(-800, 800), st.integers(2, 4))
def test_equal_player_wins_one_game_in_num_players(difference: float, players: int) -> None:
    assert math.isclose(expected_score(0, players), 1 / players)
    assert math.isclose(elo_of(expected_score(difference, players), players), difference, abs_tol=1e-6)


@pytest.mark.parametrize(("truth", "wrong"), [(0.0, Decision.BETTER), (50.0, Decision.NOT_BETTER)])
def test_sprt_error_rate_holds_for_four_players(truth: float, wrong: Decision) -> None:
    test, draws, errors = Sprt(players=4), random.Random(6), 0
    for _ in range(400):
        tally, decision = Tally(), Decision.UNDECIDED
        while decision is Decision.UNDECIDED:
            has_won = draws.random() < expected_score(truth, 4)
            tally += Tally(int(has_won), 0, int(not has_won))
            decision = test.decide(tally)
        errors += decision is wrong
    assert errors <= 33
