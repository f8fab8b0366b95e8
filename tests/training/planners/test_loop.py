"""The training loop planner, with simulated executors and injected failures."""

from __future__ import annotations

import hashlib
import random
from collections.abc import Mapping
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringraft.base.schema import Checker
from ringraft.games.loop_settings import LoopSettings
from ringraft.state.legacy.ids import is_gate
from ringraft.training.builtin.arguments import ARGUMENTS, EVALUATION, TRAINING
from ringraft.training.plan_item import plan_item
from ringraft.training.planners import loop
from ringraft.training.planners.rounds.planner import plan
from ringraft.training.planners.steps import FinishedItem
from ringraft.worker.task import ArgumentError
from tests.training.planners.stories import digest, tell
from tests.training.queue_model import PlanQueue

SCHEMAS = {"selfplay": ARGUMENTS, "training": TRAINING, "evaluation": EVALUATION}


def content(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()


class Players:
    """Simulates the executors. A model's strength is the number of trainings that led to it."""

    def __init__(self, seed: int = 0, fails: float = 0.0, edge: float = 0.7) -> None:
        self.rng = random.Random(seed)
        self.fails, self.edge = fails, edge
        self.strength: dict[str, int] = {"random": 0}
        self.trained: list[tuple[str, ...]] = []

    def __call__(self, item: Mapping[str, Any]) -> FinishedItem:
        kind, config = item["work_type"], item["config"]
        assert Checker(SCHEMAS[kind]).faults(config) == []
        if self.rng.random() < self.fails:
            return FinishedItem("FAILED", None, "no GPU")
        if kind == "selfplay":
            assert "model" not in config or config["model"] in self.strength
            return FinishedItem("COMPLETED", {"sha256": content(item["work_id"]), "games": config["num_games"]})
        if kind == "training":
            self.trained.append(tuple(config["files"]))
            model = content(config["files"], config.get("model"))
            self.strength[model] = self.strength.get(config.get("model", ""), 0) + 1
            return FinishedItem("COMPLETED", {"model": model, "policy_loss": 1.0, "value_loss": 0.5, "positions": 100})
        is_stronger = self.strength[config["candidate"]] > self.strength[config["opponent"]]
        odds = self.edge if is_stronger else 1 - self.edge
        wins = sum(self.rng.random() < odds for _ in range(config["num_games"]))
        return FinishedItem("COMPLETED", {"wins": wins, "draws": 0, "losses": config["num_games"] - wins, "errors": 0})


def run(players: Players, **body: Any) -> tuple[PlanQueue, dict[str, Any]]:
    body = {"board_type": "hex5", "seed": 1, **body}
    assert Checker(loop.BODY).faults(body) == []
    queue = PlanQueue(players)
    queue.add(plan_item("loop-1", "loop-1", {**body, "planner": "loop"}))
    queue.run(repeats=True)
    return queue, queue.last()


def test_each_generation_promotes_a_better_model() -> None:
    players = Players()
    queue, report = run(players, generations=4)
    assert (report["state"], report["generation"]) == ("done", 4)
    assert [entry["promoted"] for entry in report["history"]] == [True] * 4
    assert [entry["against"] for entry in report["history"]] == [None, *(e["model"] for e in report["history"][:-1])]
    final = report["final"]
    assert (final["games"], final["model"], final["against"]) == (200, report["best"], report["history"][0]["model"])
    assert final["score"]["low"] > 0.5
    played = [item["config"] for item in queue.items.values() if item["work_type"] == "selfplay"]
    assert sum(config["num_games"] for config in played) == 4 * 200
    assert sum("model" in config for config in played) == 3 * 10, "only the first generation uses no model"


def test_weaker_candidate_is_never_used_for_selfplay() -> None:
    players = Players(edge=0.2)
    queue, report = run(players, generations=4)
    assert [entry["promoted"] for entry in report["history"]] == [True, False, False, False]
    assert report["best"] == report["history"][0]["model"] and report["final"] is None
    models = {item["config"].get("model") for item in queue.items.values() if item["work_type"] == "selfplay"}
    assert models == {None, report["best"]}


def test_promotion_threshold_is_scaled_for_four_players() -> None:
    _, report = run(Players(edge=0.4), board_type="maedn4", generations=2, judge_games=200)
    assert [entry["promoted"] for entry in report["history"]] == [True, True]
    assert report["final"]["elo"]["low"] > 0
    _, report = run(Players(edge=0.2), board_type="maedn4", generations=2, judge_games=200)
    assert [entry["promoted"] for entry in report["history"]] == [True, False]


def test_training_window_slides_and_is_fixed_in_the_item() -> None:
    players = Players()
    run(players, generations=3, window=15)
    assert [len(files) for files in players.trained] == [10, 15, 15]
    assert players.trained[1][:5] == players.trained[0][5:]


def test_a_long_loop_fits_into_its_items() -> None:
    body = {"num_games": 200, "games_per_item": 50, "judge_games": 2, "final_games": 2}
    _, report = run(Players(edge=0.9), generations=210, window=loop.WINDOW_MAX, **body)
    assert (report["state"], report["generation"]) == ("done", 210)
    assert [entry["generation"] for entry in report["history"]] == list(range(110, 210))


@pytest.mark.parametrize("games", ["num_games", "judge_games", "final_games"])
def test_more_items_than_one_step_may_add_are_refused_at_the_start(games: str) -> None:
    body = {"board_type": "hex5", "games_per_item": 2}
    most = 1998 if games == "num_games" else 2000
    assert loop.Loop.of({**body, games: most})
    with pytest.raises(ArgumentError, match="makes 1001 items at once"):
        loop.Loop.of({**body, games: most + 1})


@pytest.mark.parametrize(("games", "per_item"), [(5000, 20), (20_000, 40), (1_000_000, 2000)])
def test_a_large_generation_gets_larger_items(games: int, per_item: int) -> None:
    body = {"board_type": "hex5", "num_games": games}
    assert Checker(loop.BODY).faults(body) == []
    sizes = [item["config"]["num_games"] for item in plan("loop-1", body, {}).spawn]
    assert (sum(sizes), set(sizes)) == (games, {per_item})
    assert loop.Loop.of(body | {"endless": True}).games_per_item == 20
    assert loop.needs_dataset(LoopSettings.of(body)) == (games > 5000), "release 0.2 refuses more"


def test_selfplay_runs_in_parallel_with_training() -> None:
    queue, _ = run(Players(), generations=4)
    for generation in (1, 2):
        training = queue.items[f"loop-1.g{generation}.train.0"]
        ahead = [item for name, item in queue.items.items() if f".g{generation + 1}.play." in name]
        assert len(ahead) == 10 and all(item["after"] == training["after"] == () for item in ahead)
        [after] = [item["after"] for item in queue.items.values() if training["work_id"] in item["after"]]
        sent = [name for name in after if ".rate." not in name and ".rating." not in name]
        assert sent == [training["work_id"], *(item["work_id"] for item in ahead)], "they are added in one step"


@given(st.integers(0, 999), st.sampled_from([0.1, 0.4, 0.8]))
def test_loop_ends_and_runs_nothing_twice_under_random_failures(seed: int, fails: float) -> None:
    _, report = run(Players(seed, fails), generations=3, num_games=60, final_games=40)
    assert report["state"] in ("done", "failed")
    if report["state"] == "failed":
        assert report["why"].endswith(": no GPU")
    else:
        assert len(report["history"]) == 3
        assert all(entry["errors"] % 20 == 0 for entry in report["history"]), "failed games count as errors"
        assert report["final"] is None or report["final"]["games"] + report["final"]["errors"] == 40
    assert all(entry["games"] <= 60 for entry in report["history"])


def test_the_loop_promotes_its_models_and_rates_the_first_against_the_anchor():
    queue, report = run(Players(), generations=3)
    assert queue.best == report["best"] == report["history"][-1]["model"]
    rated = [item["config"] for name, item in queue.items.items() if ".rate." in name]
    assert {(each["candidate"], each["opponent"]) for each in rated} == {(report["history"][0]["model"], "random")}
    assert sum(each["num_games"] for each in rated) == 40


@pytest.mark.parametrize(("strength", "is_replaced"), [(1, True), (9, False)])
def test_a_loop_from_scratch_replaces_an_earlier_best_model_only_by_beating_it(strength, is_replaced):
    players, earlier = Players(edge=0.9), "ee" * 32
    players.strength[earlier] = strength
    queue = PlanQueue(players, best=earlier)
    queue.add(plan_item("loop-1", "loop-1", {"board_type": "hex5", "planner": "loop"}))
    queue.run()
    [ending] = [each.result for each in queue.ended.values() if "gauntlet" in each.result]
    assert queue.best == (ending["best"] if is_replaced else earlier)


OWN = {"board_type": "nim", "source": "bundle", "baselines": ["greedy"], "planner": "loop", "params": {"piles": 3}}


def plain_programs(item):
    """Simulate programs that write files and report only what the contract requires."""
    name = item["work_id"]
    made = {
        "selfplay": ({}, [{"name": f"{part}.db", "sha256": content(name, part)} for part in range(10)]),
        "training": (None, [{"name": "model.pt", "sha256": content(name)}]),
        "evaluation": ({"wins": 15, "draws": 0, "losses": 5}, None),
    }[item["work_type"]]
    return FinishedItem("COMPLETED", made[0], None, made[1], item["config"])


def run_own(play, best=None, **body):
    queue = PlanQueue(play, best=best)
    queue.add(plan_item("loop-1", "loop-1", OWN | body))
    queue.run(repeats=True)
    return queue, queue.last()


def test_a_training_that_returns_only_its_model_is_enough():
    queue, report = run_own(plain_programs)
    assert (report["state"], queue.best) == ("done", content("loop-1.g2.train.0"))
    assert [(entry["games"], entry["losses"]) for entry in report["history"]] == [(200, None)] * 3
    first = queue.items["loop-1.g0.train.0"]["config"]
    assert len(first.pop("files")) == 100, "the window holds a whole generation"
    assert first == {
        "board_type": "nim",
        "num_players": 2,
        "params": {"piles": 3},
        "seed": first["seed"],
        "model": None,
    }
    assert queue.items["loop-1.rate.0"]["config"]["opponent"] == "greedy"


def test_loop_of_a_registered_game_continues_from_its_best_model():
    queue, report = run_own(plain_programs, best="ee" * 32, generations=1)
    assert queue.items["loop-1.g0.play.0"]["config"]["model"] == report["final"]["against"] == "ee" * 32
    assert queue.best == report["best"] != "ee" * 32


def test_a_loop_asks_for_gpus_for_all_stages_or_for_one():
    needs = {"requirements": {"cpus": 2}, "stage_requirements": {"train": {"gpu": {"count": 1}}}}
    queue, _ = run_own(plain_programs, **needs)
    assert {item["work_type"]: item.get("requirements") for item in queue.items.values()} == {
        "plan": None, "selfplay": {"cpus": 2}, "training": {"cpus": 2, "gpu": {"count": 1}}, "evaluation": {"cpus": 2},
    }  # fmt: skip


@pytest.mark.parametrize(
    ("work_type", "ending", "why"),
    [
        ("selfplay", FinishedItem("COMPLETED", {"games": 20}), "it completed without a file of games"),
        ("training", FinishedItem("COMPLETED", {"loss": 1}), "it completed without a model"),
        (
            "training",
            FinishedItem("FAILED", None, "out of memory"),
            "the training failed: loop-1.g0.train.2: out of memory",
        ),
        ("evaluation", FinishedItem("COMPLETED", {"wins": "many"}), "it completed without wins, draws and losses"),
        ("evaluation", FinishedItem("FAILED", None, "no engine"), "loop-1.g0.judge.0: no engine"),
    ],
)
def test_loop_that_cannot_continue_fails_with_the_reason(work_type, ending, why):
    _, report = run_own(lambda item: ending if item["work_type"] == work_type else plain_programs(item))
    assert report["state"] == "failed" and why in report["why"]


def test_a_loop_whose_first_model_is_never_beaten_promotes_it():
    players, start = Players(edge=0.2), "ee" * 32
    players.strength[start] = 0
    queue, report = run(players, generations=2, model=start)
    assert queue.best == report["best"] == start


def test_loop_started_by_an_earlier_release_promotes_its_best_model():
    best = "ee" * 32
    config = {"board_type": "hex5", "loop": "l", "step": "end", "generation": 3, "best": best, "first": "ff" * 32}
    done = {"l.final.0": FinishedItem("COMPLETED", {"wins": 15, "draws": 0, "losses": 5})}
    assert plan("l.9", config, done).result["promote"] == {"model": best, "over": None}


def test_a_loop_says_how_many_files_were_too_many_to_train_on():
    assert "files_left_out" not in run_own(plain_programs)[1]
    _, report = run_own(plain_programs, num_games=600, generations=2)
    assert report["files_left_out"] == 2 * (300 - loop.WINDOW_MAX)


def test_a_loop_of_one_generation_fails_when_its_only_match_does():
    broken = FinishedItem("FAILED", None, "no engine")
    _, report = run_own(
        lambda item: broken if item["work_type"] == "evaluation" else plain_programs(item), generations=1
    )
    assert report["state"] == "failed" and "no engine" in report["why"]


def matches(queue, part):
    return [item["config"] for name, item in queue.items.items() if f".{part}." in name]


@pytest.mark.parametrize(("body", "share"), [({}, 0.2), ({"rating_share": 0.3}, 0.3), ({"rating_share": 0}, 0)])
def test_rating_games_are_the_stated_share_of_all_games_and_use_no_seed_of_the_gate(body, share):
    queue, report = run(Players(edge=0.9), generations=30, games_per_item=200, **body)
    rating, gate, played = (matches(queue, part) for part in ("rating", "judge", "play"))
    games = [sum(each["num_games"] for each in some) for some in (rating, gate, played)]
    assert 0.9 * share <= games[0] / sum(games) <= share
    assert all(each["num_games"] % 2 == 0 for each in rating), "each side moves first equally often"
    assert len({each["seed"] for each in (*rating, *gate)}) == len(rating) + len(gate)
    assert [name for name in queue.items if is_gate(name)] == [name for name in queue.items if ".judge." in name]
    place = {entry["model"]: entry["generation"] for entry in report["history"]}
    back = {place[each["candidate"]] - place[each["opponent"]] for each in rating if each["opponent"] != "random"}
    opponents = {each["opponent"] for each in rating}
    assert not share or (back >= {1, 2, 4, 8} and opponents >= {"random", report["history"][0]["model"]})


def test_a_rejected_model_plays_no_rating_games():
    queue, report = run(Players(edge=0.1), generations=4)
    assert {(each["candidate"], each["opponent"]) for each in matches(queue, "rating")} == {(report["best"], "random")}


def test_a_loop_that_continues_from_the_best_model_plays_the_models_before_it():
    queue = PlanQueue(plain_programs, best="ee" * 32, earlier=((0, "dd" * 32),))
    queue.add(plan_item("loop-1", "loop-1", OWN))
    queue.run()
    assert {each["opponent"] for each in matches(queue, "rating")} >= {"dd" * 32, "ee" * 32}


def test_failed_rating_games_are_shown_and_do_not_stop_the_loop():
    broken = FinishedItem("FAILED", None, "unknown format")
    _, report = run_own(lambda item: broken if ".rating." in item["work_id"] else plain_programs(item))
    assert report["state"] == "done" and report["first_error"].endswith(".g2.rating.0.0: unknown format")


@pytest.mark.parametrize(
    ("game_gate", "body", "is_open"), [(True, {"gate": False}, True), (False, {}, True), (False, {"gate": True}, False)]
)
def test_without_a_gate_every_model_becomes_the_best(game_gate, body, is_open):
    queue = PlanQueue(Players(edge=0.1), cluster={"has_gate": game_gate})
    queue.add(plan_item("loop-1", "loop-1", {"board_type": "hex5", "planner": "loop", **body}))
    queue.run(repeats=True)
    history = queue.last()["history"]
    assert [entry["promoted"] for entry in history] == [True, is_open, is_open]
    assert [entry["score"] is None for entry in history] == [True, is_open, is_open]
    assert queue.best == history[-1 if is_open else 0]["model"]


@pytest.mark.parametrize("generation", [0, 1])
def test_a_model_that_cannot_play_never_becomes_the_best(generation):
    def play(item):
        is_broken = item["config"].get("candidate") == content(f"loop-1.g{generation}.train.0")
        return FinishedItem("FAILED", None, "cannot read the model") if is_broken else plain_programs(item)

    queue, report = run_own(play, gate=False)
    assert report["state"] == "failed" and report["why"].endswith("cannot read the model")
    assert queue.best == (content("loop-1.g0.train.0") if generation else None)


@pytest.mark.parametrize(
    ("body", "size"),
    [
        ({}, {"window": 60, "window_games": 200}),
        ({"window": 9}, {"window": 9}),
        ({"window_games": 7}, {"window_games": 7}),
    ],
)
def test_with_a_dataset_no_step_or_training_lists_files(body, size):
    queue = PlanQueue(lambda item: plain_programs(item | {"config": {"files": [], **item["config"]}}))
    queue.cluster["has_dataset"] = True
    queue.add(plan_item("loop-1", "loop-1", {"board_type": "hex5", "planner": "loop", **body}))
    queue.run(repeats=True)
    assert queue.last()["state"] == "done" and not any("files" in item["config"] for item in queue.items.values())
    assert [item["game_dataset"] for item in queue.items.values() if item["work_type"] == "training"] == [size] * 3


def test_the_second_round_of_games_waits_for_the_first_model_and_ids_count_from_the_first_generation():
    queue, report = run_own(plain_programs, first_generation=4)
    assert [entry["number"] for entry in report["history"]] == [4, 5, 6]
    assert queue.items["loop-1.g5.play.0"]["config"]["model"] == content("loop-1.g4.train.0")


@pytest.mark.parametrize("generation", ["g0", "g1", "g2"])
def test_a_training_with_too_little_data_gets_more_games(generation):
    def play(item):
        is_early = item["work_id"] == f"loop-1.{generation}.train.0"
        return FinishedItem("COMPLETED", {"model": None}) if is_early else plain_programs(item)

    queue, report = run_own(play)
    assert report["state"] == "done" and sorted(entry["games"] for entry in report["history"]) == [200, 200, 400]
    seeds = [each["seed"] for each in matches(queue, "play")]
    assert len(set(seeds)) == len(seeds) == 40


@pytest.mark.parametrize("part", [".g1.play.", ".g2.play.", ".g3.play.", ".g2.train.", ".g2.judge.", ".final."])
def test_a_resumed_loop_repeats_what_failed_under_new_ids(part):
    broken = {part}

    def play(item):
        is_broken = any(each in item["work_id"] for each in broken)
        return FinishedItem("FAILED", None, "no engine") if is_broken else plain_programs(item)

    queue, report = run_own(play, first_generation=1)
    assert part in report["failed_item"] and report["failed_error"] == "no engine"
    broken.clear()
    config = [item for item in queue.items.values() if item["work_type"] == "plan"][-1]["config"]
    number = config["plan"] + 1
    queue.add(plan_item(f"loop-1.{number}", "loop-1", config | {"plan": number, "resumed": True}))
    queue.run(repeats=True)
    assert (queue.last()["state"], queue.last()["generation"], queue.last()["final"]["games"]) == ("done", 3, 200)


@pytest.mark.parametrize("can_play_alone", [False, True])
def test_a_loop_replaces_a_best_model_only_if_that_cannot_play_at_all(can_play_alone):
    old = "ee" * 32

    def play(item):
        players = {item["config"].get("candidate"), item["config"].get("opponent")}
        is_broken = old in players and not (can_play_alone and players == {old})
        return FinishedItem("FAILED", None, "cannot read the model") if is_broken else plain_programs(item)

    queue, report = run_own(play, best=old, model=None)
    assert (report["state"], queue.best == old) == (("failed", True) if can_play_alone else ("done", False))


def test_changed_settings_reach_the_next_step():
    queue = PlanQueue(plain_programs, cluster={"changes": {"params": {"piles": 4}, "generations": 1, "window": None}})
    queue.add(plan_item("loop-1", "loop-1", OWN | {"window": 1}))
    queue.run()
    training = queue.items["loop-1.g0.train.0"]["config"]
    assert (training["params"], len(training["files"]), queue.last()["generation"]) == ({"piles": 4}, 100, 1)


def test_generations_that_are_added_during_the_last_match_are_trained():
    def play(item):
        if ".final" in item["work_id"]:
            queue.cluster["changes"] = {"generations": 3}
        return players(item)

    players = Players(edge=1.0)
    queue = PlanQueue(play)
    queue.add(plan_item("loop-1", "loop-1", {"board_type": "hex5", "planner": "loop", "generations": 2}))
    queue.run()
    assert (queue.last()["state"], queue.last()["generation"], len(players.trained)) == ("done", 3, 3)


def run_on_other_games(play):
    queue = PlanQueue(lambda item: play(item | {"config": {"files": [], **item["config"]}}))
    queue.cluster["peer"] = content("peer")
    queue.add(plan_item("loop-1", "loop-1", {"board_type": "hex5", "planner": "loop", "name": "b", "games_from": "a"}))
    queue.run(repeats=True)
    return queue, queue.last()


def test_with_games_from_a_loop_plays_no_games_and_is_rated_against_the_other_s_best():
    queue, report = run_on_other_games(plain_programs)
    assert (report["state"], report["generation"]) == ("done", 3)
    assert {item["work_type"] for item in queue.items.values()} == {"plan", "training", "evaluation"}
    assert content("peer") in {item["config"].get("opponent") for item in queue.items.values()}


def too_little_data(games):
    return FinishedItem("COMPLETED", {"model": None}, window={"files": 1, "total_games": games})


def test_with_games_from_a_loop_waits_longer_and_longer_while_the_games_are_too_few():
    games = list(range(20))
    queue, report = run_on_other_games(lambda item: too_little_data(games.pop(0)) if games else plain_programs(item))
    waits = [item["not_before"][14:19] for item in queue.items.values() if "not_before" in item]
    assert (report["state"], report["generation"]) == ("done", 3)
    assert waits == ["00:05", "00:10", "00:20", "00:40", "01:20", "02:40", "05:20", *["10:00"] * 13]


def test_with_games_from_a_loop_fails_once_the_games_have_stopped_coming():
    queue, report = run_on_other_games(lambda item: too_little_data(7))
    assert report["state"] == "failed" and "a plays no more" in report["why"]
    assert sum(item["work_type"] == "training" for item in queue.items.values()) == 13


def test_ids_seeds_counts_and_reports_are_those_of_release_0_10(monkeypatch):
    """The digest is from the planner of 0.10, as its leader ran it. Its one-sided matches had Wilson's interval."""
    monkeypatch.setattr("ringraft.training.ratings.statistics.POISSON_LOW", {})
    ended_early = {11, 29}  # These add generations during the last match.
    assert (
        digest([list(tell(seed, plan)) for seed in range(60) if seed not in ended_early])
        == "a6428382b7d45cf49bb6e60c6e65471322e7b6727efcf1ff5ad7eb77d173a812"
    )
