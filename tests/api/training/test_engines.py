"""A loop with engines: the games that it counts, their stops, its bottleneck, and its totals after a rollback."""

import hashlib

import pytest

from ringraft.problems.training import of_training
from ringraft.state.machine import StateMachine
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import control
from tests.api.training.test_controller import lease, pass_time
from tests.api.training.test_rollback import TOY
from tests.api.training.test_versions import Author

ENGINE = '{command: [play, "{models_dir}", "{params.visits}"], continuous: true, %s}'
PARAMS = "{visits: 1, width: 1, rate: 1}"
QUESTION = {"is_due": True, "has_room": True, "switches_models": True, "warm_up_s": 60}
ENDLESS = {"endless": True, "judge_games": 2, "rating_share": 0}


class Engines(Author):
    async def begin(self, more="", **settings):
        await self.add(selfplay=ENGINE % more, params=PARAMS)
        self.loop = (await self.post("/loop/start", **TOY, **settings))["id"]

    async def take(self, node, work_type="selfplay"):
        await control(self.api.node)
        offer = {"roles": ["worker"], "allow_code": True, "slots": 1, "work_types": [work_type]}
        await self.post("/nodes/register", node_id=node, incarnation=1, **offer)
        item = (await self.post("/work/claim", node_id=node, work_types=[work_type], lease_s=3600))["work"]
        if item is not None:
            await self.post("/work/start", **lease(item))
        return item

    async def hand_in(self, item, games, **engine):
        """Do what a worker does at a report, and return the successor."""
        answer = await self.post("/work/successor", **lease(item), games=games, **QUESTION)
        if answer["item"] is not None:
            await self.post("/work/start", **lease(answer["item"]))
        file = hashlib.sha256(item["work_id"].encode()).hexdigest()
        result = {"games": games, "rows": 10 * games, "engine": {"stopped": answer["why"], **engine}}
        await self.post("/work/complete", **lease(item), result=result, artifacts=[{"name": "a", "sha256": file}])
        return answer["item"]

    async def promote(self, training):
        await self.finish(training)
        while match := await self.take("judge", "evaluation"):
            await self.finish(match)


@pytest.fixture
async def run(tmp_path):
    async with one_node() as node, ApiClient(node) as api:
        engines = Engines(api)
        engines.directory = tmp_path
        yield engines


@pytest.mark.parametrize(("settings", "waits"), [({}, True), ({"lead_games": 900}, True), ({"lead_games": 0}, False)])
async def test_without_a_model_a_loop_plays_one_generation_and_waits(run, settings, waits):
    await run.begin(**ENDLESS, num_games=100, **settings)
    engine = await run.hand_in(await run.take("w1"), 100)
    training = await run.take("trainer", "training")
    assert (await run.hand_in(engine, 10) is None) == waits
    assert (await run.take("w2") is None) == waits
    assert (await run.status(run.loop)).get("awaits_first_model", False) == waits
    await run.promote(training)
    assert (await run.take("w3"))["config"]["model"] == run.model(1)


async def test_a_first_training_with_too_little_data_gets_more_games(run):
    await run.begin(**ENDLESS, num_games=100)
    await run.hand_in(await run.take("w1"), 100)
    await run.post("/work/complete", **lease(await run.take("trainer", "training")), result={"model": None})
    assert await run.take("w2") is not None


async def test_a_lead_counts_the_reported_games_and_so_leaves_no_card_idle(run):
    await run.begin("parallel_games: 256", **ENDLESS, num_games=500, lead_games=500)
    engines = [await run.take(f"w{number}") for number in range(4)]
    assert [await run.hand_in(engine, 250) is not None for engine in engines] == [True, True, False, False]
    assert await run.take("w3") is None


@pytest.mark.parametrize(
    ("files", "played"), [([100], 200), ([100, 100], 200), ([100] * 4, 400), ([20, 20], 200), ([150, 20], 340)]
)
async def test_a_round_ends_when_it_has_its_games_whatever_the_size_of_a_file(run, files, played):
    """Each engine writes files of its own size. In the last case, the round's first estimate is 30 games too high."""
    await run.begin(generations=1, num_games=200)
    engines = [None] * len(files)
    for _ in range(10):
        engines = [engine or await run.take(f"w{number}") for number, engine in enumerate(engines)]
        engines = [engine and await run.hand_in(engine, games) for engine, games in zip(engines, files, strict=True)]
    assert (await run.take("trainer", "training"))["game_dataset"]["window"]["games"] == played


@pytest.mark.parametrize(
    ("files", "changed", "restarts"), [("files: [lib]", "rate", 0), ("files: [lib]", "visits", 1), ("", "rate", 1)]
)
async def test_a_new_version_restarts_an_engine_only_for_what_it_uses(run, files, changed, restarts):
    (run.directory / "game/lib").mkdir(parents=True)
    (run.directory / "game/lib/rules").write_text("go")
    await run.begin(files, **ENDLESS)
    engine = await run.take("w1")
    _, added = await run.offer(selfplay=ENGINE % files, params=PARAMS.replace(f"{changed}: 1", f"{changed}: 2"))
    assert (added["engines"], added["engines_restarting"]) == (1, restarts)
    assert (await run.hand_in(engine, 1) is None) == bool(restarts)


async def test_a_crash_before_the_loops_first_games_costs_the_engines_run_time(run):
    await run.begin(**ENDLESS)
    engine = await run.take("w1")
    pass_time(run, 10_000)
    await run.post("/work/fail", **lease(engine), error="segmentation fault")
    assert (await run.status(run.loop))["engines"]["lost_s"] >= 10


async def test_the_status_has_each_stop_with_its_cause_and_cost_and_a_kill_is_a_problem(run):
    await run.begin(**ENDLESS)
    for is_killed in (True, False):
        engine = await run.take("w1")
        pass_time(run, 100_000)
        await run.post("/loop/pause", id=run.loop)
        await run.hand_in(engine, 1, warm_up_ms=20_000, killed=is_killed)
        await run.post("/loop/resume", id=run.loop)
        assert [problem.kind for problem in of_training(run.tables)] == ["engine_killed"] * is_killed
    await run.post("/work/fail", **lease(await run.take("w1")), error="segmentation fault")
    engines = (await run.status(run.loop))["engines"]
    paused, failed = engines.pop("causes")
    assert (paused["count"], paused["lost_s"]) == (2, 40) and "paused" in paused["cause"]
    assert failed == {"cause": "it failed", "count": 1, "lost_s": 20}
    assert (engines["stops"], engines["killed"], engines["lost_s"]) == (3, 1, 60)
    restored = StateMachine.restore(list(run.api.node.replica.machine.snapshot()), strict=True)
    assert restored.tables.loop_usage == run.tables.loop_usage


@pytest.mark.parametrize(("training_s", "slots", "bottleneck"), [(250, 8, "self-play"), (2000, 1, "training")])
async def test_the_status_says_how_many_slots_the_trainer_keeps_up_with(run, training_s, slots, bottleneck):
    """Each of two engines plays a game in 20 s, so one alone plays a generation in 2,000 s."""
    await run.begin(**ENDLESS, num_games=100, lead_games=0)
    engines, period_s = [await run.take("w1"), await run.take("w2")], max(1000, training_s)
    pass_time(run, 1000 * period_s)
    for _ in range(3):
        engines = [await run.hand_in(engine, period_s // 20) for engine in engines]
        training = await run.take("trainer", "training")
        pass_time(run, 1000 * training_s)
        await run.promote(training)
        pass_time(run, 1000 * (period_s - training_s))
    pace = (await run.status(run.loop))["pace"]
    assert (pace["bottleneck"], pace["playing_slots"]) == (bottleneck, 2)
    assert pace["trainer_slots"] == pytest.approx(slots, rel=0.2)


@pytest.mark.parametrize(("keeps_games", "totals"), [(False, [300, 400]), (True, [500, 600])])
async def test_a_trainers_totals_lack_the_games_that_a_rollback_excluded(run, keeps_games, totals):
    async def train():
        selfplay = await run.take("w1")
        report = await run.report(selfplay)
        await run.post("/work/complete", **report | {"result": report["result"] | {"rows": 1000}})
        await run.promote(training := await run.take("trainer", "training"))
        window = training["game_dataset"]["window"]
        assert window["total_rows"] == 10 * window["total_games"]
        return window["total_games"]

    await run.add()
    await run.post("/loop/start", **TOY, **ENDLESS, num_games=100, games_per_item=100, window_games=100)
    assert [await train() for _ in range(4)] == [100, 200, 300, 400]
    await run.post("/models/toy/rollback", to=1, keep_games=keeps_games)
    assert [await train() for _ in range(2)] == totals
