"""The cells of the matrix, for results whose sums are known."""

import json
from itertools import count

import pytest

from ringraft.training.history.lines import Line
from ringraft.training.history.matrix import AGENTS_MAX, matrix_of
from ringraft.training.ratings.elo import Rating, Ratings
from ringraft.training.ratings.results import GameResult
from ringraft.training.ratings.sums import ResultSums

KEYS = map(str, count())


def model(number):
    return f"{number:064x}"


def result(players, *agents, **played):
    names = tuple(model(agent) if isinstance(agent, int) else agent for agent in agents)
    return GameResult(next(KEYS), f"g_{players}p", "id", "evaluation", 0, names, **played)


def matrix(generations, results, size=10, run_of=lambda model: None):
    sums = ResultSums(results)
    numbers = {model(number): number for number in range(1, generations + 1)}
    rated = {name: Rating(sums.config, name, 0, 0, 0, 0, 0, 0, False) for name in numbers}
    line = Line(numbers, [], None, Ratings(pairings=sums.copy_pairings()), None, rated)
    sums.add(results)  # Later results must not reach the copy.
    return matrix_of(f"{sums.config}:name", line, range(1, 10_000), size, run_of)


def cells(generations, *results):
    return {(cell["row"] + 1, cell["column"] + 1): cell for cell in matrix(generations, results)["cells"]}


def test_a_cell_joins_gates_and_rating_games_from_both_sides():
    found = cells(2, result(2, 2, 1, counts=(5, 2, 1), gate=True), result(2, 1, 2, counts=(1, 0, 1), void=2))
    assert [found[2, 1][name] for name in ("score", "games", "wins", "draws", "losses", "void")] == [
        0.7,
        10,
        6,
        2,
        2,
        2,
    ]
    assert (found[1, 2]["score"], found[1, 2]["low"]) == pytest.approx((0.3, 1 - found[2, 1]["high"]))


def test_repeated_games_do_not_narrow_the_interval():
    varied, repeated = (cells(2, result(2, 2, 1, counts=(40, 0, 0), distinct=each))[2, 1] for each in (None, 2))
    assert varied["low"] > 0.9 and repeated["low"] < 0.5 and repeated["games"] == 40


@pytest.mark.parametrize(
    ("players", "counts", "shared"),
    [(3, (10, 0, 20), ()), (4, (10, 0, 30), ()), (4, (0, 8, 0), ()), (4, (0, 8, 8), (8,))],
)
def test_an_equal_share_of_first_places_is_even_and_one_seat_is_not_turned_round(players, counts, shared):
    found = cells(2, result(players, 2, 1, counts=counts, shared=shared))
    assert {place: cell["score"] for place, cell in found.items()} == {(2, 1): 0.5}


def test_a_game_among_several_counts_for_each_pair_unless_both_are_last():
    found = cells(4, result(4, 1, 2, 3, 4, points=(0, 0, 1, 1)), result(4, 3, 1, counts=(1, 0, 3)))
    assert (1, 2) not in found and (found[4, 3]["draws"], found[4, 2]["score"], found[2, 4]["score"]) == (1, 1, 0)
    assert (found[3, 1]["games"], found[3, 1]["score"]) == (5, 0.6)


def test_only_the_most_played_named_agents_get_columns_and_models_of_no_run_none():
    played = [result(2, 1, f"engine-{games}", counts=(games, 0, 0)) for games in range(1, 9)]
    found = matrix(1, [*played, result(2, 1, 99, counts=(99, 0, 0))])
    assert [side["agent"] for side in found["sides"][-AGENTS_MAX - 1 :]] == [
        None,
        *(f"engine-{n}" for n in range(5, 9)),
    ]


def test_only_the_most_played_other_runs_get_columns():
    played = [result(2, 1, other, counts=(other, 0, 0)) for other in range(2, 10)]
    found = matrix(1, played, run_of=lambda model: f"g_2p:run{model[-1]}")
    assert [side["agent"] for side in found["sides"][1:]] == [f"g_2p:run{n}" for n in range(6, 10)]


def test_three_thousand_generations_are_grouped_without_losing_a_game():
    pairs = [(number, older) for number in range(2, 3001) for older in {number - 1, number // 2}]
    found = matrix(3000, [result(2, *pair, counts=(3, 0, 1)) for pair in pairs], size=20)
    assert found["sides"][-1] == {"first": 2801, "last": 3000, "agent": None} and len(json.dumps(found)) < 20_000
    lower = [cell for cell in found["cells"] if cell["row"] >= cell["column"]]
    assert {cell["score"] for cell in lower} == {0.75} and sum(cell["games"] for cell in lower) == 4 * len(pairs)
