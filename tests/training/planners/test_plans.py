"""The gauntlet and tournament planners, with simulated games and injected failures."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Mapping
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from ringraft.base.schema import Checker
from ringraft.state.legacy.ids import is_gate
from ringraft.training.builtin.arguments import EVALUATION, MATCH
from ringraft.training.builtin.games import BASELINES
from ringraft.training.plan_item import plan_item
from ringraft.training.planners import gauntlet, tournament
from ringraft.training.planners.standing import Standing
from ringraft.training.planners.steps import FinishedItem
from ringraft.worker.task import ArgumentError
from tests.training.queue_model import PlanQueue
from tests.wording import Naming

MODEL = "ab" * 32


def evaluator(score: Mapping[str, float], rng: random.Random, errors: float = 0.0) -> Any:
    """Simulate evaluations.

    ``score`` is the candidate's chance to beat each opponent, and ``errors`` the error rate.
    """

    def play(item: Mapping[str, Any]) -> FinishedItem:
        config = item["config"]
        assert item["work_type"] == "evaluation" and Checker(EVALUATION).faults(config) == []
        broken = sum(rng.random() < errors for _ in range(config["num_games"]))
        wins = sum(rng.random() < score[config["opponent"]] for _ in range(config["num_games"] - broken))
        losses = config["num_games"] - broken - wins
        counts = {"wins": wins, "draws": 0, "losses": losses, "errors": broken}
        return FinishedItem("COMPLETED", {"opponent": config["opponent"], "games": wins + losses, **counts})

    return play


def run_gauntlet(play: Any, **body: Any) -> tuple[PlanQueue, dict[str, Any]]:
    assert Checker(gauntlet.BODY).faults(body) == []
    queue = PlanQueue(play)
    queue.add(plan_item("gauntlet-1", "gauntlet-1", {**body, "planner": "gauntlet"}))
    queue.run(repeats=True)
    return queue, queue.last()


def test_a_strong_candidate_passes_and_a_weak_one_does_not() -> None:
    body: dict[str, Any] = {"board_type": "hex5", "candidate": MODEL, "opponents": ["random", "mcts-16"]}
    _, verdict = run_gauntlet(evaluator({"random": 0.95, "mcts-16": 0.7}, random.Random(1)), **body)
    assert (verdict["state"], verdict["passed"], verdict["decision"]) == ("done", True, "better")
    assert all(each["elo"]["low"] > 0 for each in verdict["opponents"])
    queue, verdict = run_gauntlet(evaluator({"random": 0.95, "mcts-16": 0.3}, random.Random(1)), **body)
    assert (verdict["passed"], verdict["decision"]) == (False, "not_better")
    against_random = [each for each in verdict["opponents"] if each["opponent"] == "random"]
    assert against_random[0]["games"] < 400, "a decided opponent is not played again"
    assert len(queue.items) < 20


def test_candidate_is_promoted_only_if_it_beats_the_best_model() -> None:
    best, body = "cd" * 32, {"board_type": "hex5", "candidate": MODEL, "promote": True, "opponents": ["random"]}
    for odds, after in ((0.7, MODEL), (0.4, best)):
        queue = PlanQueue(evaluator({"random": 1.0, best: odds}, random.Random(1)), best=best)
        queue.add(plan_item("g", "g", {**body, "planner": "gauntlet"}))
        queue.run(repeats=True)
        assert (queue.best, queue.last()["passed"]) == (after, after == MODEL)
    odds_of = {"random": 1.0, "mcts-16": 1.0, "mcts-64": 1.0, best: 0.9}
    queue = PlanQueue(evaluator(odds_of, random.Random(1)), best=best)
    queue.add(plan_item("g", "g", {"board_type": "hex5", "candidate": MODEL, "planner": "gauntlet"}))
    queue.run()
    assert [each["opponent"] for each in queue.last()["opponents"]] == [*BASELINES, best]
    assert queue.best == best, "a gauntlet without promote=true promotes no model"


BEST, OLDEST = "cd" * 32, "ef" * 32
OF_A_TRAINING = {"board_type": "hex5", "candidate": MODEL, "promote": True, "opponents": [], "planner": "gauntlet"}


def judged(odds: float, cluster: Any = None, **config: Any) -> PlanQueue:
    play = evaluator({BEST: odds, OLDEST: 0.5, MODEL: 0.5, "random": 1.0}, random.Random(1))
    queue = PlanQueue(play, best=BEST, earlier=((0, OLDEST),), cluster=cluster or {})
    queue.add(plan_item("g", "g", OF_A_TRAINING | config))
    queue.run(repeats=True)
    return queue


@pytest.mark.parametrize(("odds", "best", "earlier"), [(0.9, MODEL, {BEST, OLDEST}), (0.1, BEST, {OLDEST})])
def test_after_a_gate_the_best_model_plays_its_share_of_rating_games(odds: float, best: str, earlier: set) -> None:
    queue = judged(odds, played=1000, rating_share=0.2)
    rating = [
        item["config"] for name, item in queue.items.items() if "opponent" in item["config"] and not is_gate(name)
    ]
    assert {each["candidate"] for each in rating} == {best} == {queue.best}
    assert {each["opponent"] for each in rating} == earlier | {"random"}
    assert sum(each["num_games"] for each in rating) == (1000 + queue.last()["games"]) / 4


def test_a_gauntlet_that_promotes_no_model_plays_only_its_own_games_and_they_count_for_ratings() -> None:
    queue = judged(0.9, promote=False, opponents=[BEST])
    games = {name: item["config"]["num_games"] for name, item in queue.items.items() if "opponent" in item["config"]}
    assert sum(games.values()) == queue.last()["games"] and not any(map(is_gate, games))


@pytest.mark.parametrize(
    ("cluster", "config", "best"),
    [
        ({}, {"gate": False}, MODEL),
        ({"has_gate": False}, {}, MODEL),
        ({"has_gate": False}, {"gate": True}, BEST),
        ({"has_gate": False}, {"opponents": [BEST]}, BEST),
        ({"trained": [BEST, MODEL]}, {"gate": False}, MODEL),
        ({"trained": [MODEL, BEST]}, {"gate": False}, BEST),
    ],
)
def test_without_a_gate_a_trained_model_replaces_any_older_one(cluster: Any, config: Any, best: str) -> None:
    assert judged(0.1, cluster, **config).best == best


def test_without_a_gate_a_model_still_has_to_play_a_game() -> None:
    queue = PlanQueue(lambda item: FinishedItem("FAILED", None, "cannot read the model"))
    queue.add(plan_item("g", "g", OF_A_TRAINING | {"gate": False}))
    queue.run()
    assert (queue.best, queue.last()["why"]) == (None, Naming("no game", "cannot read the model"))


def test_a_model_promoted_meanwhile_has_to_be_beaten_too() -> None:
    first, second = "cd" * 32, "ef" * 32
    good = evaluator({first: 0.8, second: 0.75, "random": 1.0}, random.Random(2))

    def play(item: Mapping[str, Any]) -> FinishedItem:
        if item["config"]["opponent"] == first:
            queue.best = second
        return good(item)

    queue = PlanQueue(play, best=first)
    config = {"board_type": "hex5", "candidate": MODEL, "promote": True, "opponents": [], "planner": "gauntlet"}
    queue.add(plan_item("g", "g", config))
    queue.run(repeats=True)
    played = [item["config"]["opponent"] for name, item in queue.items.items() if is_gate(name)]
    assert set(played) == {first, second} and queue.best == MODEL


def test_gauntlet_stops_playing_a_replaced_best_model() -> None:
    models = [f"{number:064x}" for number in range(30)]
    equal = evaluator(dict.fromkeys([*models, "random"], 0.5), random.Random(2))
    met: list[str] = []

    def play(item: Mapping[str, Any]) -> FinishedItem:
        if is_gate(item["work_id"]) and item["config"]["opponent"] not in met:
            met.append(item["config"]["opponent"])
            queue.best = models[min(len(met), 29)]
        return equal(item)

    queue = PlanQueue(play, best=models[0])
    config = {"board_type": "hex5", "candidate": MODEL, "promote": True, "opponents": [], "planner": "gauntlet"}
    long = "c" * 32
    queue.add(plan_item(long, long, config | {"elo1": 10, "num_games": 400}))
    queue.run(repeats=True)
    assert met == models and queue.best == models[29]
    games = Counter(item["config"]["opponent"] for name, item in queue.items.items() if is_gate(name))
    assert {games[model] for model in models[:29]} == {2} and games[models[29]] == 20, "a round, and a whole match"


def test_equal_strength_ends_at_the_limit_or_fails() -> None:
    body: dict[str, Any] = {"board_type": "hex5", "candidate": MODEL, "opponents": ["mcts-16"], "num_games": 90}
    _, verdict = run_gauntlet(evaluator({"mcts-16": 0.53}, random.Random(4)), **body, elo1=20)
    assert (verdict["state"], verdict["passed"], verdict["games"]) == ("done", False, 90)


def test_winning_a_third_of_four_player_games_passes() -> None:
    body: dict[str, Any] = {"board_type": "maedn4", "candidate": MODEL, "opponents": ["random"]}
    _, verdict = run_gauntlet(evaluator({"random": 0.36}, random.Random(1)), **body)
    assert verdict["passed"] and verdict["opponents"][0]["elo"]["low"] > 0
    _, verdict = run_gauntlet(evaluator({"random": 0.22}, random.Random(1)), **body)
    assert verdict["decision"] == "not_better"


def test_game_errors_never_count_as_draws() -> None:
    body: dict[str, Any] = {"board_type": "hex5", "candidate": MODEL, "opponents": ["random"]}
    _, verdict = run_gauntlet(evaluator({"random": 0.9}, random.Random(2), errors=0.3), **body)
    assert verdict["errors"] > 0 and verdict["draws"] == 0
    assert verdict["games"] == verdict["wins"] + verdict["losses"]


def test_games_of_items_that_failed_are_errors() -> None:
    rng = random.Random(3)
    good = evaluator({"random": 0.9}, rng)

    def play(item: Mapping[str, Any]) -> FinishedItem:
        return FinishedItem("FAILED", None, "no GPU") if rng.random() < 0.4 else good(item)

    _, verdict = run_gauntlet(play, board_type="hex5", candidate=MODEL, opponents=["random"])
    assert verdict["state"] == "done" and verdict["passed"]
    assert (verdict["games"] + verdict["errors"]) % 40 == 0 < verdict["errors"]
    assert verdict["first_error"] == "no GPU"


@pytest.mark.parametrize(("games", "items"), [(400, 3 * 3 * 2), (30, 3 * 2)])
def test_gauntlet_without_a_finished_game_fails_with_the_reason(games: int, items: int) -> None:
    broken = lambda item: FinishedItem("FAILED", None, "no such file")  # noqa: E731  # a one-line stub
    queue, verdict = run_gauntlet(broken, board_type="hex5", candidate=MODEL, num_games=games)
    assert (verdict["state"], verdict["passed"], verdict["games"]) == ("failed", False, 0)
    assert verdict["why"] == "no game finished: no such file"
    assert verdict["errors"] == 3 * min(games, 120)
    assert sum(item["work_type"] == "evaluation" for item in queue.items.values()) == items


def test_a_gauntlet_of_repeated_games_ends_undecided_with_a_warning() -> None:
    def play(item: Mapping[str, Any]) -> FinishedItem:
        return FinishedItem("COMPLETED", {"wins": 20, "draws": 0, "losses": 0, "distinct": distinct})

    body = {"board_type": "hex5", "candidate": MODEL, "opponents": ["random"], "games_per_round": 20}
    distinct = 8
    _, verdict = run_gauntlet(play, **body)
    assert (verdict["decision"], verdict["games"], verdict["opponents"][0]["distinct"]) == ("undecided", 60, 9)
    assert verdict["warning"].startswith("against random: distinct games: only about 9 of 60")
    for distinct in (20, None, 0, 21, True, "8"):  # noqa: B007 - play reads it
        _, verdict = run_gauntlet(play, **body)
        assert (verdict["passed"], verdict["games"], "warning" in verdict) == (True, 40, False)


@pytest.mark.parametrize(("known", "name"), [({"b7" * 32: 6}, "generation 6"), ({}, "b7" * 6)])
def test_a_running_gauntlets_warning_names_a_model_by_its_generation(known: dict[str, int], name: str) -> None:
    config = {"board_type": "hex5", "candidate": MODEL, "opponents": ["b7" * 32]}
    step = gauntlet.plan("g", config, {}, Standing(generations=known))
    result = {"wins": 20, "draws": 0, "losses": 0, "distinct": 2}
    done = {item["work_id"]: FinishedItem("COMPLETED", result, config=item["config"]) for item in step.spawn}
    assert gauntlet.report("g.1", step.then["config"], done)["warning"].startswith(f"against {name}: distinct games")


def test_no_game_is_played_twice() -> None:
    seen: Counter[tuple[str, int]] = Counter()
    good = evaluator({"random": 0.5, "mcts-16": 0.52}, random.Random(5))

    def play(item: Mapping[str, Any]) -> FinishedItem:
        config = item["config"]
        seen.update((config["opponent"], config["first_game"] + game) for game in range(config["num_games"]))
        return good(item)

    run_gauntlet(play, board_type="hex5", candidate=MODEL, opponents=["random", "mcts-16"], games_per_item=7)
    assert max(seen.values()) == 1


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ({"opponents": [MODEL]}, "against itself"),
        ({"elo0": 5, "elo1": 1}, "must be below"),
        ({"num_players": 3}, "for 2 players"),
        ({"candidate": "mcts-8", "promote": True}, "cannot be promoted"),
        ({"num_games": 700, "games_per_round": 700, "games_per_item": 2}, "makes 1050 items at once"),
    ],
)
def test_contradictory_gauntlet_fields_are_explained(body: dict[str, Any], message: str) -> None:
    with pytest.raises(ArgumentError, match=message):
        gauntlet.Gauntlet.of({"board_type": "hex5", "candidate": MODEL, **body})


def player(rng: random.Random, fails: float = 0.0) -> Any:
    """Plays matches: the agent with the higher number wins, and some matches fail."""

    def play(item: Mapping[str, Any]) -> FinishedItem:
        config = item["config"]
        assert item["work_type"] == "tournament" and Checker(MATCH).faults(config) == []
        if rng.random() < fails:
            return FinishedItem("FAILED", None, "out of memory")
        strengths = [int(agent.removeprefix("mcts-")) for agent in config["seats"]]
        return FinishedItem("COMPLETED", {"points": [float(each == max(strengths)) for each in strengths]})

    return play


def run_tournament(play: Any, **body: Any) -> tuple[PlanQueue, dict[str, Any]]:
    assert Checker(tournament.BODY).faults(body) == []
    queue = PlanQueue(play)
    queue.add(plan_item("tournament-1", "tournament-1", {**body, "planner": "tournament"}))
    queue.run(repeats=True)
    return queue, queue.last()


@given(st.integers(2, 9), st.booleans(), st.sampled_from([0.0, 0.3]), st.integers(0, 99))
@example(count=6, is_swiss=True, fails=0.3, seed=6)
def test_every_two_player_match_is_played_once(count: int, is_swiss: bool, fails: float, seed: int) -> None:
    agents = [f"mcts-{number + 1}" for number in range(count)]
    kind = "swiss" if is_swiss else "round_robin"
    body: dict[str, Any] = {"board_type": "hex5", "agents": agents, "format": kind}
    queue, table = run_tournament(player(random.Random(seed), fails), **body)
    assert table["state"] == "done"
    assert table["played"] + len(table["given_up"]) == table["matches"]
    assert sum(each["points"] for each in table["standings"]) == pytest.approx(table["played"])
    if not table["given_up"] and not (is_swiss and count % 2):
        # With a bye in every round, the strongest agent may have played fewer games than the second.
        points = {each["agent"]: each["points"] for each in table["standings"]}
        assert points[agents[-1]] == max(points.values())
        has_void_games = any(ended.state == "FAILED" for ended in queue.ended.values())
        assert has_void_games or table["standings"][0]["agent"] == agents[-1], "only void games can cost it the rank"
    completed = Counter(
        name.rsplit(".", 1)[0] for name, ended in queue.ended.items() if ".m" in name and ended.state == "COMPLETED"
    )
    assert set(completed.values()) <= {1}
    assert len(completed) == table["played"]


def test_three_players_meet_in_every_seat() -> None:
    agents = ["mcts-1", "mcts-2", "mcts-3", "mcts-4"]
    _, table = run_tournament(player(random.Random(0)), board_type="maedn3", agents=agents)
    assert (table["state"], table["matches"], table["played"]) == ("done", 12, 12)
    assert table["standings"][0]["agent"] == "mcts-4"


@pytest.mark.parametrize(("board", "players"), [("maedn3", 3), ("maedn4", 4)])
def test_swiss_rounds_find_the_best_of_many(board: str, players: int) -> None:
    agents = [f"mcts-{number + 1}" for number in range(players**2)]
    _, table = run_tournament(player(random.Random(0), 0.2), board_type=board, agents=agents, format="swiss")
    assert (table["state"], table["matches"], table["played"]) == ("done", 2 * players**2, 2 * players**2)
    assert (table["standings"][0]["agent"], table["standings"][0]["points"]) == (agents[-1], 2 * players)


def test_tournament_fails_if_every_match_keeps_failing() -> None:
    queue, table = run_tournament(
        lambda item: FinishedItem("FAILED"), board_type="hex5", agents=["mcts-1", "mcts-2", "mcts-3"]
    )
    assert (table["state"], table["played"], len(table["given_up"])) == ("failed", 0, 6)
    assert sum(".m" in name for name in queue.items) == 6 * (1 + tournament.REPLAYS)


def test_the_largest_tournament_fits_into_its_items() -> None:
    agents = [f"{number:064x}@64" for number in range(1, 65)]
    body: dict[str, Any] = {"board_type": "hex5", "agents": agents}
    play = lambda item: FinishedItem("COMPLETED", {"points": [0.5, 0.5]})  # noqa: E731  # a one-line stub
    _, table = run_tournament(play, **body)
    assert table["played"] == table["matches"] == 64 * 63


def test_duplicate_agents_are_refused() -> None:
    (fault,) = Checker(tournament.BODY).faults({"agents": ["random", "mcts-4", "random"]})
    assert fault[:2] == ("/agents/2", "'random' is a duplicate")
    (fault,) = Checker(gauntlet.BODY).faults({"board_type": "hex5", "candidate": MODEL, "opponents": [MODEL, MODEL]})
    assert fault.pointer == "/opponents/1"


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ({"board_type": "maedn4", "format": "swiss"}, "3 agents are too few for 4 players"),
        ({"board_type": "maedn4"}, "3 agents are too few for 4 players"),
        ({"board_type": "hex5", "cycles": 100, "agents": [f"mcts-{n}" for n in range(1, 20)]}, "use fewer cycles"),
    ],
)
def test_an_impossible_tournament_is_explained(body: dict[str, Any], message: str) -> None:
    with pytest.raises(ArgumentError, match=message):
        tournament.Tournament.of({"agents": ["mcts-1", "mcts-2", "mcts-3"], **body})


@pytest.mark.parametrize("players", [5, 7, 8])
@pytest.mark.parametrize("form", ["round_robin", "swiss"])
def test_a_tournament_seats_up_to_eight_and_shared_points_add_up(players, form):
    queue = PlanQueue(lambda item: FinishedItem("COMPLETED", {"points": [1 / players] * players}))
    config = {"board_type": "mine", "source": "bundle", "num_players": players, "planner": "tournament"}
    agents = [f"a{number}" for number in range(players + 1)]
    queue.add(plan_item("t", "t", config | {"agents": agents, "format": form}))
    queue.run()
    table = queue.last()
    assert (table["state"], table["played"]) == ("done", table["matches"])
    assert sum(each["points"] for each in table["standings"]) == pytest.approx(table["matches"], abs=1e-3)


def test_too_many_matches_are_refused_without_listing_them(monkeypatch):
    monkeypatch.setattr(tournament, "round_robin", None)
    agents = [f"mcts-{number}" for number in range(1, 65)]
    with pytest.raises(ArgumentError, match="254150400 matches"):
        tournament.Tournament.of({"board_type": "maedn4", "agents": agents, "cycles": 100})
