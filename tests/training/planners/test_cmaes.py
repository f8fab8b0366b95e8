"""The CMA-ES planner: convergence, exact resumption from stored state, and failed evaluations."""

from __future__ import annotations

import json
import random
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgpack
import pytest

from ringraft.base.schema import Checker
from ringraft.data.store import Store
from ringraft.training.builtin.arguments import FITNESS
from ringraft.training.plan_item import plan_item
from ringraft.training.planners import cmaes
from ringraft.training.planners.steps import OPTIMISER_FIELD, FinishedItem
from ringraft.training.stages import plan as executor
from ringraft.worker.task import SURROUNDINGS_FILE, FileMissing, Task
from tests.training.queue_model import PlanQueue
from tests.wording import Naming

pyspiel = pytest.importorskip("pyspiel")
pytest.importorskip("cmaes")

from ringraft.training.builtin import linear  # noqa: E402 - needs the extra
from ringraft.training.builtin.linear import BASELINE, LinearPlayer, features  # noqa: E402 - needs the extra

TARGET = (3.0, 1.0, 0.0, -2.0, -1.0, 0.0, 1.0, -1.0)


def near(item: Mapping[str, Any]) -> FinishedItem:
    """Score a candidate by how close its weights are to ``TARGET``."""
    assert Checker(FITNESS).faults(item["config"]) == []
    away = sum((a - b) ** 2 for a, b in zip(item["config"]["weights"], TARGET, strict=True))
    return FinishedItem("COMPLETED", {"score": 1 / (1 + away)})


def search(play: Any = near, seed: int = 1, **body: Any) -> tuple[PlanQueue, dict[str, Any]]:
    body = {"population": 12, "generations": 40, "seed": seed, **body}
    assert Checker(cmaes.BODY).faults(body) == []
    queue = PlanQueue(play)
    queue.add(plan_item("cmaes-1", "cmaes-1", {**body, "planner": "cmaes"}))
    queue.run(repeats=True)
    return queue, queue.last()


def test_search_converges_to_the_best_weights() -> None:
    queue, report = search()
    assert (report["state"], report["generation"]) == ("done", 40)
    assert report["best"]["score"] > 0.8 > 4 * report["history"][0]["best"]
    assert len(report["history"]) == 40 and len(report["features"]) == len(report["best"]["weights"])
    assert sum(item["work_type"] == "cmaes" for item in queue.items.values()) == 40 * 12


def test_a_new_optimiser_holds_no_uninitialised_memory(monkeypatch) -> None:
    expected = cmaes.begin(cmaes.Search.of({}, "x"))
    monkeypatch.setattr("numpy.empty", lambda size: pytest.importorskip("numpy").full(size, float("nan")))
    assert cmaes.begin(cmaes.Search.of({}, "x")) == expected


def test_optimiser_state_survives_json_and_msgpack() -> None:
    state = cmaes.begin(cmaes.Search.of({}, "x"))
    state = cmaes.tell(state, cmaes.ask(state, cmaes.Search.of({}, "x"), 0), [0.1 * n for n in range(10)])
    for again in (json.loads(json.dumps(state)), msgpack.unpackb(msgpack.packb(state))):
        assert again == state
        assert cmaes.ask(again, cmaes.Search.of({}, "x"), 1) == cmaes.ask(state, cmaes.Search.of({}, "x"), 1)


def whole_floats_as_ints(value: Any) -> Any:
    """Convert whole floats to ints, as the Raft log's encoding does."""
    if isinstance(value, dict):
        return {name: whole_floats_as_ints(each) for name, each in value.items()}
    if isinstance(value, list):
        return [whole_floats_as_ints(each) for each in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


def test_optimiser_state_survives_whole_floats_becoming_ints() -> None:
    asked = cmaes.Search.of({}, "x")
    state = cmaes.begin(asked)
    for generation in range(3):
        candidates = cmaes.ask(state, asked, generation)
        assert cmaes.ask(whole_floats_as_ints(state), asked, generation) == candidates
        scores = [0.5 * (place % 3) for place in range(len(candidates))]
        updated = cmaes.tell(state, candidates, scores)
        assert cmaes.tell(whole_floats_as_ints(state), candidates, scores) == updated
        state = updated


def test_same_seed_gives_the_same_search() -> None:
    one, two, other = search(seed=1)[1], search(seed=1)[1], search(seed=2)[1]
    assert one == two != other


def test_failed_evaluation_is_retried_and_then_gets_the_worst_score() -> None:
    rng = random.Random(0)

    def flaky(item: Mapping[str, Any]) -> FinishedItem:
        return FinishedItem("FAILED") if rng.random() < 0.3 else near(item)

    _, report = search(flaky, generations=15)
    assert report["state"] == "done" and report["best"]["score"] > report["history"][0]["best"]
    queue, report = search(lambda item: FinishedItem("FAILED"), generations=2)
    assert (report["state"], report["best"]) == ("failed", None)
    assert sum(item["work_type"] == "cmaes" for item in queue.items.values()) == 12 * (1 + cmaes.REPLAYS)


def test_features_match_the_board() -> None:
    state = pyspiel.load_game("connect_four").new_initial_state()
    for action in (3, 0, 3, 0, 3):
        state.apply_action(action)
    first, second = features(state, 0), features(state, 1)
    assert first[0] == second[3] == 1, "three in the middle column, open above"
    assert first[6] == second[7] == 3
    assert first[4] == second[1] > 0
    assert LinearPlayer(BASELINE, 1).step(state) == 3, "the second player must block the column"
    state.apply_action(1)
    assert LinearPlayer(BASELINE, 1).step(state) == 3, "a win is taken"


def play(directory: Path, weights: Any, **config: Any) -> Mapping[str, Any]:
    config = {"weights": list(weights), "num_games": 40, "seed": 7, **config}
    assert Checker(FITNESS).faults(config) == []
    return linear.run(Task("item", "cmaes", 1, config, directory, directory)).result


def test_better_weights_score_higher(tmp_path: Path) -> None:
    nothing = play(tmp_path, [0.0] * 8)
    assert nothing["score"] < 0.3
    equal = play(tmp_path, BASELINE)
    assert 0.25 < equal["score"] < 0.75
    assert play(tmp_path, BASELINE) == equal
    assert play(tmp_path, [-each for each in BASELINE])["score"] < 0.1


def test_optimiser_state_passes_between_steps_as_a_file(tmp_path: Path) -> None:
    output, scratch, store = tmp_path / "output", tmp_path / "scratch", Store(tmp_path / "files")
    for directory in (output, scratch):
        directory.mkdir()
    asked = {"planner": "cmaes", "population": 4, "generations": 2, "seed": 1}
    inline = cmaes.plan("one", asked, {})
    for _ in range(2):
        outcome = executor.run(Task("one", "plan", 1, asked, scratch, output, store.root))
        assert outcome.then is not None and inline.then is not None
        (made,) = outcome.artifacts
        assert outcome.then["config"] == {**inline.then["config"], OPTIMISER_FIELD: made["sha256"]}, (
            "a repeated step stores the same file"
        )

    completed = {"state": "COMPLETED", "error": None, "artifacts": None, "history": [], "finished_at": None}
    done = {item["work_id"]: {**item, **completed, "result": near(item).result} for item in outcome.spawn}
    (scratch / SURROUNDINGS_FILE).write_text(json.dumps({"dependencies": done}))
    following = Task(outcome.then["work_id"], "plan", 1, outcome.then["config"], scratch, output, store.root)
    with pytest.raises(FileMissing):
        executor.run(following)
    store.keep(Path(made["path"]))
    ended = {name: FinishedItem.of(item) for name, item in done.items()}
    after = cmaes.plan(following.work_id, inline.then["config"], ended)
    assert executor.run(following).result == after.result


def tune(dimensions, fitness, **body):
    config = {"planner": "cmaes", "board_type": "mine", "source": "bundle", "dimensions": dimensions, "seed": 1, **body}
    done, name = {}, "search"
    while True:
        step = cmaes.plan(name, config, done)
        if step.then is None:
            return step.result
        name, config = step.then["work_id"], step.then["config"]
        assert len(msgpack.packb({**config, "optimiser": "a file"})) < 65_536
        done = {item["work_id"]: fitness(item["config"]["weights"]) for item in step.spawn}


@pytest.mark.parametrize("dimensions", [1, 3])
def test_registered_game_is_tuned_with_any_number_and_scale_of_weights(dimensions):
    def fitness(weights):
        return FinishedItem("COMPLETED", {"fitness": -sum((weight - 900) ** 2 for weight in weights)})

    report = tune(dimensions, fitness, sigma=300, generations=40)
    assert report["best"]["weights"] == pytest.approx([900] * dimensions, abs=5)


def test_many_weights_fit_into_a_plan():
    report = tune(
        200, lambda weights: FinishedItem("COMPLETED", {"fitness": sum(weights)}), population=64, generations=2
    )
    assert (report["state"], len(report["best"]["weights"])) == ("done", 200)


def test_a_failed_candidate_is_the_worst_and_a_search_without_any_score_fails():
    report = tune(
        2, lambda weights: FinishedItem("FAILED") if weights[0] > 0 else FinishedItem("COMPLETED", {"fitness": -5})
    )
    assert report["best"]["score"] == -5 and report["best"]["weights"][0] <= 0
    report = tune(2, lambda weights: FinishedItem("FAILED", None, "no engine"))
    assert (report["state"], report["why"]) == ("failed", Naming("no candidate", "no engine"))


def test_the_result_of_a_noisy_search_is_its_mean_by_name_and_not_its_luckiest_try():
    rng, tries = random.Random(1), []

    def play(item):
        options = item["config"]["options"]
        assert type(options["Margin"]) is int and 0 <= options["Margin"] <= 400 and 0 <= options["Scale"] <= 2
        tries.append((-(((options["Margin"] - 100) / 100) ** 2) + rng.gauss(0, 0.1), options))
        return FinishedItem("COMPLETED", {"fitness": tries[-1][0]})

    parameters = {"Margin": {"start": 250, "min": 0, "max": 400}, "Scale": {"start": 0.5, "min": 0, "max": 2}}
    config = {"planner": "cmaes", "board_type": "mine", "source": "bundle", "parameters": parameters, "population": 20}
    queue = PlanQueue(play)
    queue.add(plan_item("s", "s", config))
    queue.run()
    result = queue.last()
    assert result["best"] == {"score": result["history"][-1]["mean"], "weights": result["mean_weights"]}
    assert result["estimate"]["Margin"] == round(result["mean_weights"][0]) == pytest.approx(100, abs=25)
    assert result["best"]["score"] < max(score for score, _ in tries) - 0.1
