"""Intervals, Elo differences and sequential tests, checked against known values and simulated games."""

import functools
import math
import random
from collections import Counter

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
    found, mirrored = wilson(tally), wilson(Tally(tally.losses, tally.draws, tally.wins))
    assert 0 <= found.low <= found.value <= found.high <= 1
    assert math.isclose(found.low, 1 - mirrored.high, abs_tol=1e-9)
    bars = elo(tally)
    assert -ELO_SHOWN_MAX <= bars.low <= bars.value <= bars.high <= ELO_SHOWN_MAX


@given(st.floats(-800, 800))
def test_elo_and_score_are_inverse(difference: float) -> None:
    assert math.isclose(elo_of(expected_score(difference)), difference, abs_tol=1e-6)


@pytest.mark.parametrize("games", [20, 100, 400])
@pytest.mark.parametrize("expected_losses", [0.1, 0.17, 0.5, 1.0])
def test_the_elo_interval_of_a_one_sided_match_has_the_truth(games: int, expected_losses: float) -> None:
    """Wilson's interval alone has it 84 % of the time at 0.17."""
    chance = expected_losses / games
    truth, coverage = elo_of(1 - chance), 0.0
    for losses in range(games + 1):
        interval, turned = elo(Tally(games - losses, 0, losses)), elo(Tally(losses, 0, games - losses))
        assert (turned.low, turned.high) == pytest.approx((-interval.high, -interval.low))
        if interval.low <= truth <= interval.high:
            coverage += math.comb(games, losses) * chance**losses * (1 - chance) ** (games - losses)
    assert coverage >= 0.95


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


@pytest.mark.parametrize(("tally", "ratio"), [(Tally(8, 0, 0), 1.07), (Tally(40, 0, 0), 5.34), (Tally(), 0)])
def test_sprt_of_a_lopsided_score_is_fishtests(tally: Tally, ratio: float) -> None:
    assert Sprt().ratio(tally) == pytest.approx(ratio, abs=0.005)


@pytest.mark.parametrize("tally", [Tally(3, 1, 1), Tally(1, 30, 2), Tally(0, 40, 0), Tally(170, 90, 140)])
def test_sprt_agrees_with_a_search_over_draw_rates(tally: Tally) -> None:
    def best(mean: float) -> float:
        counts = [count or 0.001 for count in (tally.wins, tally.draws, tally.losses)]
        rates = (2 * min(mean, 1 - mean) * step / 4000 for step in range(1, 4000))
        chances = ((mean - rate / 2, rate, 1 - mean - rate / 2) for rate in rates)
        return max(sum(count * math.log(p) for count, p in zip(counts, each, strict=True)) for each in chances)

    assert Sprt(-10, 40).ratio(tally) == pytest.approx(best(expected_score(40)) - best(expected_score(-10)), abs=0.005)


@pytest.mark.parametrize("test", [Sprt(), Sprt(players=4), Sprt(0, 100), Sprt(alpha=0.1, beta=0.2)], ids=str)
def test_error_rates_hold_within_the_games_needed(test: Sprt) -> None:
    def passes(difference: float) -> float:
        """The exact probability of passing, for games without draws in rounds of 40."""
        p, passed, running = expected_score(difference, test.players), 0.0, {0: 1.0}
        for start in range(0, test.games_needed, 40):
            size, after = min(40, test.games_needed - start), Counter()
            for won in range(size + 1):
                chance = math.comb(size, won) * p**won * (1 - p) ** (size - won)
                after.update({wins + won: before * chance for wins, before in running.items()})
            decisions = {wins: decide(Tally(wins, 0, start + size - wins)) for wins in after}
            passed += sum(after[wins] for wins in after if decisions[wins] is Decision.BETTER)
            running = {wins: after[wins] for wins in after if decisions[wins] is Decision.UNDECIDED}
        return passed

    decide = functools.cache(test.decide)
    assert passes(test.elo0) <= test.alpha and passes(test.elo1) >= 1 - test.beta


def test_draws_do_not_favour_the_candidate_among_four_players() -> None:
    even = Tally(150, 400, 450)
    assert Sprt(players=4).decide(even) is Decision.NOT_BETTER and elo(even, 4).value == pytest.approx(0)


def test_repeated_games_are_no_evidence() -> None:
    assert Tally.of(100, 0, 100, 90).distinct == pytest.approx(90)
    assert Sprt().ratio(Tally.of(30, 0, 10, 40)) == Sprt().ratio(Tally(30, 0, 10))
    same_two = sum([Tally.of(20, 0, 0, 2)] * 50, Tally())
    assert Sprt().ratio(same_two) == pytest.approx(Sprt().ratio(Tally(2, 0, 0)), abs=0.01)
    assert wilson(same_two).low == pytest.approx(wilson(Tally(2, 0, 0)).low, abs=0.001)


@pytest.mark.parametrize("possible", [24, 90, 1000])
def test_distinct_games_of_a_match_are_estimated_from_its_items(possible: int) -> None:
    draws = random.Random(1)
    items = [{draws.randrange(possible) for _ in range(20)} for _ in range(30)]
    total = sum((Tally.of(10, 0, 10, len(games)) for games in items), Tally())
    assert total.distinct == pytest.approx(len(set().union(*items)), rel=0.25)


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
