"""A config's models with their lineage, ratings and losses, and its games per hour."""

from __future__ import annotations

import pytest

from ringraft.api.training import progress
from ringraft.duties.duty import DutyContext
from ringraft.duties.strength import StrengthWatch
from ringraft.problems.strength import of_ratings, of_strength
from ringraft.state.model import Purpose
from ringraft.training.history import lines
from ringraft.training.history.lines import VerdictCache
from ringraft.worker.files.window import why_empty
from ringraft.worker.item import read_item
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import control, finish, ok
from tests.api.training import experiments, test_rollback

A, B, C, ELSEWHERE = (digit * 64 for digit in "abcd")
HEX = {"board_type": "hex5"}
run = test_rollback.run


@pytest.fixture
async def api():
    async with one_node() as node, ApiClient(node) as api:
        yield api


async def train(api, work_id, model, config=None, **result):
    item = {"work_type": "training", "work_id": work_id, "config": HEX | (config or {})}
    await finish(api, item, result=result, artifacts=[{"name": "net.pt", "sha256": model, "bytes": 7}])


async def test_models_have_a_lineage_losses_and_comparable_ratings(api, monkeypatch):
    await train(api, "t0", A, loss=2.5, val_loss=3, losses=[1], loss_name="mse", epochs=2)
    await train(api, "t1", B, {"model": A})
    await train(api, "t2", C, from_model=B)
    await train(api, "again", A)
    for candidate, opponent in ((A, "random"), (B, A), (ELSEWHERE, B), (f"{C}@999", "random")):
        await ok(api.post("/elo/result", HEX | {"candidate": candidate, "opponent": opponent, "wins": 7, "losses": 3}))
    await ok(api.post("/models", {"config": "hex5_2p", "model": B}))
    found = await ok(api.get("/training/progress?config=hex5_2p"))
    models = found["models"]
    rows = [(one["generation"], one["model"], one["parent"], one["work_id"]) for one in models]
    assert rows == [(1, A, None, "t0"), (2, B, A, "t1"), (3, C, B, "t2"), (5, ELSEWHERE, None, None)]
    assert (models[0]["losses"], models[0]["name"], models[0]["bytes"]) == ({"loss": 2.5, "val_loss": 3}, "net.pt", 7)
    assert found["baselines"][0]["elo"] < models[0]["elo"] < models[1]["elo"] and models[1]["error"] > 0
    assert (found["best"], models[2]["elo"]) == (B, None), "C was rated only with another search"
    monkeypatch.setattr(lines, "MODELS_MAX", 2)
    newest = (await ok(api.get("/training/progress?config=hex5_2p")))["models"]
    assert [(one["generation"], one["model"]) for one in newest] == [(3, C), (5, ELSEWHERE)]


async def evaluate(api, work_id, candidate, opponent, purpose=None, **result):
    config = HEX | {"candidate": candidate, "opponent": opponent}
    item = {"work_type": "evaluation", "work_id": work_id, "config": config}
    await finish(api, item, purpose=purpose, result={"wins": 32, "draws": 0, "losses": 8} | result)


async def test_a_gain_is_confirmed_by_rating_games_and_not_by_gate_games(api, monkeypatch):
    for number, model in enumerate((A, B, C)):
        await train(api, f"t{number}", model)
        api.node.clock.advance_ms(1000)
    await evaluate(api, "loop-1.rate.0", A, "random")
    await evaluate(api, "loop-1.g1.judge.0", B, A, purpose=Purpose.GATE)
    await evaluate(api, "loop-1.g2.judge.0", C, B, purpose=Purpose.GATE)
    await ok(api.post("/models", {"config": "hex5_2p", "model": C}))
    found = await ok(api.get("/training/progress?config=hex5_2p"))
    assert [one["is_provisional"] for one in found["models"] if one["elo"]] == [False, True, True]
    assert (found["verdict"]["state"], found["verdict"]["gain"]) == ("unconfirmed", None)
    assert "ringraft elo match hex5_2p@3 hex5_2p@1" in found["verdict"]["detail"]
    history = (await ok(api.get("/elo/history")))["items"]
    assert sorted(row["work_id"] for row in history if row["is_gate"]) == ["loop-1.g1.judge.0", "loop-1.g2.judge.0"]

    await evaluate(api, "loop-1.final.0", C, A, wins=130, losses=70)
    monkeypatch.setattr(lines, "MODELS_MAX", 2)
    found = await ok(api.get("/training/progress?config=hex5_2p"))
    verdict = found["verdict"]
    assert [one["is_provisional"] for one in found["models"]] == [True, False]
    assert (verdict["answer"], verdict["generation"], verdict["first_generation"]) == ("Yes", 3, 1)
    assert verdict["gain"] == pytest.approx({"value": 107, "low": 57, "high": 157}, abs=1)


async def test_a_candidate_trained_elsewhere_is_newer_than_its_first_opponent(api):
    await ok(api.post("/elo/result", HEX | {"candidate": A, "opponent": B, "wins": 5, "losses": 35}))
    found = await ok(api.get("/training/progress?config=hex5_2p"))
    assert ([one["model"] for one in found["models"]], found["verdict"]["answer"]) == ([B, A], "No")


async def test_games_are_counted_per_config_and_per_hour(api):
    await finish(api, {"work_type": "selfplay", **HEX, "num_games": 100}, result={})
    await finish(api, {"work_type": "selfplay", **HEX, "num_games": 100}, error="no games")
    api.node.clock.advance_ms(9 * 60_000)
    await finish(api, {"work_type": "selfplay", **HEX}, result={"games": 50})
    api.node.clock.advance_ms(1000)
    await finish(api, {"work_type": "selfplay", "board_type": "hex8"}, result={"games": 7})
    games = (await ok(api.get("/training/progress?config=hex5_2p")))["games"]
    assert (games["total"], games["per_hour"], games["every_s"]) == (150, 900, 60)
    assert [bar["games"] for bar in games["series"]] == [100, *[0] * 8, 50]
    assert [one["config"] for one in (await ok(api.get("/training/configs")))["items"]] == ["hex8_2p", "hex5_2p"]
    api.node.clock.advance_ms(2 * 3_600_000)
    assert (await ok(api.get("/training/progress?config=hex5_2p")))["games"]["per_hour"] == 0


async def test_a_config_with_a_model_comes_before_one_with_only_newer_games(api):
    await finish(api, {"work_type": "training", **HEX}, result={"model": A})
    api.node.clock.advance_ms(1000)
    await finish(api, {"work_type": "selfplay", "board_type": "hex8"}, result={"games": 7})
    assert [one["config"] for one in (await ok(api.get("/training/configs")))["items"]] == ["hex5_2p", "hex8_2p"]


async def test_the_summary_of_runs_agrees_with_their_progress_and_shares_out_the_running_items(api, monkeypatch):
    worker = {"node_id": "w1", "incarnation": 1, "roles": ["worker"], "cost_per_hour": 14_400, "slots": 4}
    await ok(api.post("/nodes/register", worker))
    for model, opponent in ((A, "random"), (B, A), (C, B)):
        await experiments.generation(api, "wide", model)
        await experiments.games(api, model, opponent, 80, 20)
    [wide] = (await ok(api.get("/training/runs")))["items"]
    shown = await ok(api.get("/training/progress?config=hex5_2p:wide"))
    assert (wide["config"], wide["verdict"], wide["elo"]) == (
        shown["config"],
        shown["verdict"],
        shown["models"][2]["elo"],
    )
    assert (wide["generations"], wide["dollars"], wide["share"], wide["loop"]) == (3, 6, None, None)

    loop = await ok(api.post("/loop/start", {"board_type": "hex8", "num_players": 2, "endless": True}))
    await control(api.node)
    await ok(api.post("/work/add", {"work_type": "training", "config": HEX, "game_dataset": {"name": "wide"}}))
    for work_type in ("training", "selfplay", "selfplay", "selfplay"):
        assert (await ok(api.post("/work/claim", {"node_id": "w1", "work_types": [work_type]})))["work"]
    rows = (await ok(api.get("/training/runs")))["items"]
    assert [(row["share"], row["loop"], row["state"]) for row in rows] == [
        (0.25, None, None),
        (0.75, loop["id"], "running"),
    ]
    monkeypatch.setattr(progress, "RUNS_MAX", 1)
    assert await ok(api.get("/training/runs")) == {"items": rows[1:], "others": ["hex5_2p:wide"]}


async def test_the_summary_of_runs_has_one_whose_loop_failed_before_its_first_games(run):
    loop = await run.start("endless")
    while item := await run.until(lambda item: item["work_type"] == "selfplay"):
        await run.post("/work/fail", work_id=item["work_id"], token=item["lease"]["token"], error="x", retryable=False)
    [row] = (await run.get("/training/runs"))["items"]
    assert (row["config"], row["loop"], row["state"]) == ("toy_2p", loop["id"], "failed")


async def test_a_training_whose_games_are_all_excluded_says_so(api):
    await finish(api, {"work_type": "selfplay", **HEX}, result={"games": 7, "sha256": A})
    await ok(api.post("/work/add", {"work_type": "training", "config": HEX, "game_dataset": {"window": 5}}))
    await ok(api.post("/datasets/hex5_2p/exclude", {"positions": [0]}))
    await ok(api.post("/nodes/register", {"node_id": "w1", "incarnation": 1, "roles": ["worker"]}))
    item = (await ok(api.post("/work/claim", {"node_id": "w1", "work_types": ["training"]})))["work"]
    assert "all are excluded" in why_empty(read_item(item))
    assert why_empty(read_item(item | {"config": {"files": [A]}})) is None


async def test_an_unknown_config_and_odd_results_give_empty_lists(api):
    await finish(api, {"work_type": "training", **HEX}, result={"model": 5}, artifacts=[{"name": "a"}])
    await finish(api, {"work_type": "selfplay"}, result={"games": 2**52})
    for config in ("hex5_2p", "no such game"):
        found = await ok(api.get("/training/progress", params={"config": config}))
        assert (found["models"], found["best"], found["games"]["series"]) == ([], None, [])


async def train_and_rate(api, count, wins):
    models = [f"{number:064x}" for number in range(1, count + 1)]
    for number, model in enumerate(models):
        await finish(api, {"work_type": "selfplay", "config": HEX}, result={"games": 1, "sha256": model})
        await train(api, f"t{number}", model)
        api.node.clock.advance_ms(1000)
        for older in {models[0], models[max(0, number - 10)]} - {model}:
            games = {"candidate": model, "opponent": older, "wins": wins, "losses": 400 - wins}
            await ok(api.post("/elo/result", HEX | games))
    await ok(api.post("/models", {"config": "hex5_2p", "model": models[-1]}))


@pytest.mark.parametrize("generations", [2, 40])
async def test_no_pause_is_advised_for_a_loop_that_ends_soon_or_has_ended(api, generations):
    node, tables = api.node, api.node.replica.machine.tables
    await train_and_rate(api, 30, 200)
    loop = await ok(api.post("/loop/start", HEX | {"generations": generations}))
    await control(node)
    context = DutyContext(node.replica, node.consensus, node.clock, lambda: True)
    await StrengthWatch(context, node.archive, node.results).run()
    [problem] = of_strength(tables)
    assert ("loop pause" in problem.fix) == (generations == 40)
    await ok(api.post("/loop/cancel", {"id": loop["id"]}))
    assert not list(of_strength(tables))


@pytest.mark.parametrize(
    ("count", "wins", "answer", "severity"),
    [
        (12, 400, "Yes", None),
        (30, 200, "Not lately", "warning"),
        (4, 20, "No", "error"),
        (3, 20, "No", None),
        (4, 175, "No", None),
    ],
)
async def test_a_running_training_that_does_not_improve_is_a_problem(api, count, wins, answer, severity):
    await train_and_rate(api, count, wins)
    verdict = (await ok(api.get("/training/progress?config=hex5_2p")))["verdict"]

    async def problems():
        return await of_ratings(api.node.replica.machine.tables, VerdictCache(api.node.archive, api.node.results))

    assert await problems() == [], "nothing trains it"
    loop = await ok(api.post("/loop/start", HEX | {"endless": True}))
    await ok(api.post("/loop/pause", {"id": loop["id"]}))
    assert [one.severity for one in await problems()] == ["error"] * (severity == "error"), "a pause repairs nothing"
    await ok(api.post("/campaigns", {"work_type": "selfplay", "config": HEX}))
    found = await problems()
    assert [(one.kind, one.subject, one.severity) for one in found] == [("not_improving", "hex5_2p", severity)][
        : severity is not None
    ]
    assert verdict["answer"] == answer and all(("weaker" in one.cause) == (answer == "No") for one in found)


async def test_a_model_whose_gate_is_running_is_not_called_rejected(api):
    async def detail():
        return (await ok(api.get("/training/progress?config=hex5_2p")))["verdict"]["detail"]

    await train(api, "t0", A)
    await ok(api.post("/models", {"config": "hex5_2p", "model": A}))
    await train(api, "t1", B, {"judge": {}})
    await ok(api.post("/elo/result", HEX | {"candidate": B, "opponent": A, "wins": 7, "losses": 3}))
    assert "in its gate" in await detail() and "did not replace" not in await detail()
    await ok(api.post("/work/cancel", {"work_id": api.node.replica.machine.tables.items["t1"].end.then}))
    assert "in its gate" not in await detail() and "did not replace" in await detail()


async def test_the_verdict_of_a_long_run_stands_for_a_while_or_until_its_best_model_changes(api, monkeypatch):
    monkeypatch.setattr(lines, "REUSED_AGENTS_MIN", 2)
    monkeypatch.setattr(lines, "REUSED_MS_PER_AGENT", 30_000)
    verdicts, tables = VerdictCache(api.node.archive, api.node.results), api.node.replica.machine.tables

    async def gain_after(wins):
        await ok(api.post("/elo/result", HEX | {"candidate": B, "opponent": A, "wins": wins, "losses": 10}))
        return (await verdicts.of(tables, "hex5_2p"))["gain"]["value"]

    await train(api, "t0", A)
    await train(api, "t1", B)
    assert await gain_after(10) == await gain_after(30) == 0
    api.node.clock.advance_ms(60_000)
    later = await gain_after(30)
    await ok(api.post("/models", {"config": "hex5_2p", "model": B}))
    assert 0 < later < await gain_after(90)


async def test_only_its_origin_makes_gate_games_of_an_item(api):
    for work_id in ("gcc.o3.1", "loop-1.g1.judge.0"):
        await evaluate(api, work_id, B, A)
    await evaluate(api, "plain", B, A, purpose=Purpose.GATE)
    history = (await ok(api.get("/elo/history")))["items"]
    assert {row["work_id"]: row["is_gate"] for row in history} == {
        "gcc.o3.1": False,
        "loop-1.g1.judge.0": False,
        "plain": True,
    }
