"""The openings of built-in matches: there are enough, and each is played from every seat."""

from collections import Counter

import pytest

pytest.importorskip("numpy")
pytest.importorskip("pyspiel")

from ringraft.training.builtin import evaluation
from ringraft.training.planners import gauntlet, tournament
from ringraft.worker.task import Task
from tests.training.kit import LocalNode, games


@pytest.fixture
def openings(monkeypatch):
    """The actions of each opening that is played."""
    found, play_opening = [], evaluation._play_opening

    def recorded(state, *arguments):
        moves = play_opening(state, *arguments)
        found.append(tuple(state.history()))
        return moves

    monkeypatch.setattr(evaluation, "_play_opening", recorded)
    return found


def test_two_connect_four_networks_play_distinct_games(tmp_path):
    node = LocalNode(tmp_path)
    training = {"board_type": "connect_four", "files": [games(node, "connect_four", 1)], "epochs": 1, "engine": "numpy"}
    one, two = (node.run("training", seed=seed, **training).result["model"] for seed in (1, 2))
    match = {"board_type": "connect_four", "candidate": one, "opponent": two, "simulations": 2}
    result = node.run("evaluation", num_games=200, **match).result
    assert result["distinct"] >= 192 and "warning" not in result


def test_a_match_without_openings_reports_its_repeats(tmp_path, monkeypatch):
    monkeypatch.setattr(evaluation.RandomPlayer, "step", lambda self, state: state.legal_actions()[0])
    match = {"board_type": "connect_four", "candidate": "random", "opponent": "random", "opening_moves": 0}
    result = LocalNode(tmp_path).run("evaluation", num_games=10, **match).result
    assert result["distinct"] == 2 and "only 2 of 10" in result["warning"]


@pytest.mark.parametrize(("board", "players"), [("connect_four", 2), ("maedn3", 3)])
def test_a_gauntlet_plays_each_opening_from_every_seat_across_items(tmp_path, openings, board, players):
    body = {"board_type": board, "candidate": "mcts-2", "opponents": ["random"], "games_per_item": 1}
    for item in gauntlet.plan("g", body | {"num_games": 2 * players}, {}).spawn:
        LocalNode(tmp_path).run("evaluation", item["work_id"], **item["config"])
    assert openings == [openings[0]] * players + [openings[-1]] * players and openings[0] != openings[-1]


@pytest.mark.parametrize("seed", [{}, {"seed": 1}])
def test_a_round_robin_plays_each_opening_from_both_sides(tmp_path, openings, seed):
    body = {"board_type": "connect_four", "agents": ["random", "mcts-2", "mcts-3"], "cycles": 3, **seed}
    played = set()
    for item in tournament.plan("t", body, {}).spawn:
        result = evaluation.run_match(Task(item["work_id"], "tournament", 1, item["config"], tmp_path, tmp_path)).result
        played.add((openings[-1], *result["seats"]))
    assert Counter(Counter(openings).values()) == {2: 9}
    assert played == {(opening, second, first) for opening, first, second in played}


@pytest.mark.parametrize(("board", "moves"), [("connect_four", 5), ("hex8", 3), ("tic_tac_toe", 2)])
def test_the_length_of_an_opening_suits_the_game(tmp_path, openings, board, moves):
    LocalNode(tmp_path).run("evaluation", board_type=board, candidate="random", opponent="random", num_games=1)
    assert len(openings[0]) == moves
