"""Shared first places, void games and matches against oneself, from an item's result to the ratings."""

import math
import random
import sqlite3
from contextlib import ExitStack, closing

import pytest

from ringraft.state.training.match_counts import count_places
from ringraft.state.training.result_exclusions import ResultFilter
from ringraft.training.history import result_table
from ringraft.training.ratings.fit import rate_sums
from ringraft.training.ratings.results import GameResult
from ringraft.training.ratings.statistics import Decision, Sprt, Tally, _fit, is_uneven
from ringraft.training.ratings.sums import ResultSums
from ringraft.training.stages.results import result_of
from tests.training.ratings.rating import rate


def played(candidate, opponent, places, players=2, at=1, node="w1"):
    config = {"board_type": "toy", "num_players": players, "candidate": candidate, "opponent": opponent}
    item = {"work_id": f"e{at}", "work_type": "evaluation", "state": "COMPLETED"}
    item |= {"config": config | {"num_games": len(places)}, "result": count_places(places, players)}
    return result_of(item, at, node)


@pytest.fixture
def table_of():
    def create(results):
        connection = connections.enter_context(closing(sqlite3.connect(":memory:")))
        result_table.create(connection)
        result_table.add(connection, results)
        return connection

    with ExitStack() as connections:
        yield create


def test_a_copy_of_the_anchor_that_often_shares_the_first_place_has_its_rating():
    places = [1] * 50 + [1 / 2] * 60 + [1 / 3] * 45 + [1 / 4] * 20 + [0] * 225
    assert sum(places) == pytest.approx(len(places) / 4)
    assert rate([played("copy", "random", places, players=4)]).elo_of("copy") == pytest.approx(400, abs=1)


def test_the_archive_and_other_voters_get_the_shares_and_the_void_games(table_of):
    results = [
        played("a", "random", [1, 1 / 2, 1 / 3, 1 / 4, 0, None], 4, at=1),
        played("a", "random", [1, 1 / 2, 1 / 3, 1 / 4, 0, 0], 4, at=2),
        played("a", "random", [None] * 4, 4, at=3, node="w2"),
        played("b", "a", [None] * 4, 4, at=4, node="w2"),
        played("a", "a", [1, 1 / 2, 0, None], 4, at=5),
    ]
    assert [GameResult.of_body(result.body()) for result in results] == results
    connection = table_of(results)
    assert [result_table.find(connection, result.key) for result in results] == results
    stored = ResultSums()
    stored.add_sums(result_table.summed(connection, "toy_4p", range(1, 6), {}, ResultFilter(())))
    assert list(stored.contests()) == list(ResultSums(results).contests())
    assert stored.against_itself == Tally(1, 1, 1, shared=(1,), void=1)
    assert [row.model for row in rate_sums(stored).rows] == ["a", "random"]
    assert result_table.void_by_worker(connection, "toy_4p") == [("w2", 8, 8), ("w1", 2, 16)]


def test_the_copy_of_a_result_that_an_older_voter_has_shortened_gives_way(table_of):
    whole = played("a", "random", [1, 1 / 2, 0, None], 4)
    shortened = GameResult.of_body(whole.body().replace(b'"shared"', b'"x"').replace(b'"void"', b'"y"'))
    for order in ([whole, shortened], [shortened, whole]):
        connection = table_of(order)
        assert result_table.find(connection, whole.key) == whole
        assert result_table.buckets(connection) == result_table.buckets(table_of([whole]))


@pytest.mark.parametrize("players", [2, 4])
def test_the_intervals_cover_equal_models_whose_losses_are_often_void(players):
    losses = 1000 * (players - 1)
    places = [1] * 1000 + [0] * (losses * 4 // 5) + [None] * (losses // 5)
    line = ["random", "a", "b", "c"]
    ratings = rate(played(line[at], line[at - 1], places, players, at) for at in (1, 2, 3))
    gain = ratings.difference("c", "a")
    assert gain.value == pytest.approx(2 * 400 * math.log10(5 / 4), abs=1) and gain.low < 0
    assert ratings.elo_of("c") - ratings.of("c").error < 400


def test_a_sequential_test_decides_only_what_the_void_games_cannot_change():
    assert Sprt().decide(Tally(200, 0, 120)) is Decision.BETTER
    assert Sprt().decide(Tally(200, 0, 120, void=5)) is Decision.BETTER
    assert Sprt().decide(Tally(200, 0, 120, void=80)) is Decision.UNDECIDED
    assert Sprt().decide(Tally(120, 0, 200, void=140)) is Decision.UNDECIDED


def test_the_likelihood_of_more_than_three_outcomes_agrees_with_the_closed_form():
    rng = random.Random(1)
    for _ in range(50):
        wins, draws, losses, mean = *(rng.randint(1, 99) for _ in range(3)), rng.uniform(0.1, 0.9)
        split = [(1.0, wins), (0.25, draws / 3), (0.25, 2 * draws / 3), (0.0, losses)]
        whole = [(1.0, wins), (0.25, draws), (0.0, losses)]
        by_four, by_three = (_fit([(score - mean, count) for score, count in each]) for each in (split, whole))
        assert [by_four[0], by_four[1] + by_four[2], by_four[3]] == pytest.approx(by_three)


def test_a_score_against_oneself_is_uneven_only_beyond_luck_and_void_games():
    assert is_uneven(Tally(50, 0, 50), 4) and is_uneven(Tally(25, 0, 75), 2)
    assert not is_uneven(Tally(50, 0, 50), 2) and not is_uneven(Tally(4, 0, 0), 2)
    assert not is_uneven(Tally(500, 0, 300, void=200), 2)
    assert not is_uneven(Tally.of(100, 0, 0, distinct=2), 2)
