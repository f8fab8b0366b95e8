"""Milestones in loops and campaigns on an in-process node, whose every candidate wins."""

from dataclasses import replace

import pytest

from ringraft.duties.duty import DutyContext
from ringraft.duties.strength import StrengthWatch
from ringraft.problems.strength import of_strength
from ringraft.training.planners.judging import MILESTONE_PART
from ringraft.training.planners.milestones import GAMES_MAX, Schedule, count_games
from tests.api.finishing import archive, purpose_of
from tests.api.training import test_rollback
from tests.api.training.test_rollback import KEY, KINDS, TOY
from tests.wording import Naming

run = test_rollback.run
SIZES = {"num_games": 40, "games_per_item": 40, "judge_games": 2, "rating_share": 0}


def pairs_played(run, key=KEY):
    """Return (generation, the opponent's generation or name) of each milestone match so far."""
    numbers = {record.model.hex(): record.number for record in run.tables.generations.values() if record.key == key}
    configs = (item["config"] for item in run.seen if purpose_of(item) == "milestone")
    own = (config for config in configs if config["candidate"] in numbers)
    return {(numbers[config["candidate"]], numbers.get(config["opponent"], config["opponent"])) for config in own}


async def progress(run, key=KEY):
    await archive(run.api.node)
    return await run.get("/training/progress", params={"config": key})


async def to_the_end(run):
    await run.until(lambda item: False)
    await archive(run.api.node)


@pytest.mark.parametrize("kind", KINDS)
async def test_the_best_model_plays_a_milestone_each_time_the_run_has_grown_by_half(run, kind):
    await run.start(kind, generations=11)
    await run.until_after(10, "evaluation")
    assert pairs_played(run) == {(6, 4), (6, 1), (6, "random"), (9, 6), (9, 1), (9, "random")}
    shown = await progress(run)
    rows = [(row["generation"], row["agent"] or row["opponent_generation"]) for row in shown["milestones"]]
    assert rows == [(6, 1), (6, 4), (6, "random"), (9, 1), (9, 6), (9, "random")]


async def test_a_short_loop_without_rating_games_is_measured_at_its_end_and_its_final_match_counts(run):
    await run.post("/loop/start", **TOY, **SIZES, generations=3, final_games=200)
    await to_the_end(run)
    assert pairs_played(run) == {(3, 2), (3, "random")}
    verdict = (await progress(run))["verdict"]
    assert (verdict["answer"], round(verdict["gain"]["value"])) == ("Yes", 687)


async def test_a_milestone_is_listed_only_when_all_its_games_have_ended(run):
    await run.post("/loop/start", **TOY, **SIZES, endless=True)
    last = await run.until(lambda item: f"{MILESTONE_PART}.2" in item["work_id"])
    shown = await progress(run)
    assert (shown["verdict"]["state"], shown["milestones"]) == ("gaining", [])
    await run.post("/work/complete", **await run.report(last))
    assert len((await progress(run))["milestones"]) == 3


@pytest.fixture
def routs(run, monkeypatch):
    """Milestones so large that the first one outclasses the first model."""
    monkeypatch.setattr("ringraft.training.planners.milestones.count_games", lambda *_: 400)
    monkeypatch.setitem(test_rollback.SIZES, "games_per_item", 200)
    report = run.report

    async def draws_against_itself(item):
        body, config = await report(item), item["config"]
        if item["work_type"] == "evaluation" and config["candidate"] == config["opponent"]:
            body["result"] = {"wins": 0, "draws": config["num_games"], "losses": 0}
        return body

    run.report = draws_against_itself


async def record_strength(node):
    await archive(node)
    context = DutyContext(node.replica, node.consensus, node.clock, lambda: True)
    await StrengthWatch(context, node.archive, node.results).run()


async def test_after_a_rollback_the_gain_goes_on_from_the_last_milestone_that_is_left(run, routs):
    await run.start("endless")
    await run.until_after(15, "evaluation")
    await run.post(f"/models/{KEY}/rollback", to=12)
    await record_strength(run.api.node)
    await run.until_after(17, "evaluation")
    assert {opponent for model, opponent in pairs_played(run) if model == 16} == {9, "random"}


@pytest.mark.parametrize("kind", ["endless", "campaign"])
async def test_a_first_model_that_no_longer_scores_plays_no_more(run, kind, routs):
    await run.start(kind)
    held = await run.until_after(7, "selfplay")
    await record_strength(run.api.node)
    await run.post("/work/complete", **await run.report(held))
    await run.until_after(8, "selfplay")
    before = len(run.seen)
    await run.until_after(15, "selfplay")
    configs = (item["config"] for item in run.seen[before:])
    # Generation 11 meets it in its trend match.
    opponents = {config.get("opponent") for config in configs if config.get("candidate") != run.model(11)}
    assert (6, 1) in pairs_played(run) and run.model(1) not in opponents and run.model(9) in opponents
    verdict = (await progress(run))["verdict"]
    assert (verdict["answer"], verdict["lead"]["since_generation"]) == ("Yes", 1) and verdict["generation"] >= 14
    assert verdict["lead"]["low"] > 2000


@pytest.mark.parametrize("kind", ["endless", "loop"])
async def test_a_run_that_has_converged_has_a_plateau_and_counts_all_its_generations(run, kind):
    report = run.report

    async def trains_the_second_model_again(item):
        body = await report(item)
        if item["work_type"] == "training" and (KEY, 2) in run.tables.generations:
            body["result"] = {"model": run.model(2)}
        return body

    run.report = trains_the_second_model_again
    await run.start(kind, generations=30)
    await run.until_after(14, "training")
    await record_strength(run.api.node)
    shown = await progress(run)
    assert shown["verdict"]["trend"] == {"answer": "Not lately", "detail": Naming("12 generations", "generation 2")}
    assert (len(shown["models"]), shown["repeated_generations"]) == (2, 12)
    assert [row["generations"] for row in (await run.get("/training/runs"))["items"]] == [14]
    [problem] = of_strength(run.tables)
    assert (problem.kind, problem.cause) == ("not_improving", Naming("generations 3 to 14", "+0 Elo"))


async def test_a_rollback_drops_the_later_milestones_and_makes_one_due(run):
    await run.post("/loop/start", **TOY, **SIZES, endless=True)
    await run.until_after(10, "evaluation")
    await run.post(f"/models/{KEY}/rollback", to=8)
    assert (await progress(run))["verdict"]["generation"] == 6
    await run.until_after(12, "evaluation")
    assert {(11, 6), (11, 1)} <= pairs_played(run) and (await progress(run))["verdict"]["generation"] == 11


async def test_a_second_loop_is_measured_against_the_first_model_of_the_run(run):
    for generations in (5, 1):
        await run.post("/loop/start", **TOY, **SIZES, generations=generations, final_games=20)
        await to_the_end(run)
    verdict = (await progress(run))["verdict"]
    assert [verdict[name] for name in ("generation", "first_generation")] == [6, 1]


@pytest.mark.parametrize("origin", [{"from": f"{KEY}@3"}, {"games_from": "-"}], ids=["fork", "games_from"])
async def test_another_run_counts_from_its_own_first_model(run, origin):
    for fields in ({}, {"name": "b", **origin}):
        await run.post("/loop/start", **TOY, **SIZES, generations=3, final_games=20, **fields)
        await to_the_end(run)
    shown = await progress(run, f"{KEY}:b")
    first, *_, last = (model["generation"] for model in shown["models"])
    assert [shown["verdict"][name] for name in ("answer", "generation", "first_generation")] == ["Yes", last, first]


async def test_two_generations_are_compared_by_a_match_between_them(run):
    await run.post("/loop/start", **TOY, **SIZES, generations=5, final_games=20)
    await to_the_end(run)
    names = {"first": f"{KEY}@2", "second": f"{KEY}@5"}
    before = await run.get("/training/difference", params=names)
    assert before["measured"] is None and f"elo match {KEY}@5 {KEY}@2" in before["detail"]
    await run.post("/training/match", config=KEY, names=["-", "-"], generations=[5, 2])
    await to_the_end(run)
    assert (await run.get("/training/difference", params=names))["answer"] == f"{KEY}@5 is stronger"
    for generations, status in (([5, 5], 409), ([5, 99], 404)):
        body = {"config": KEY, "names": ["-", "-"], "generations": generations}
        assert (await run.api.post("/training/match", body))[0] == status


async def test_an_id_that_a_user_chose_makes_no_milestone(run):
    await run.post("/loop/start", **TOY, **SIZES, generations=2, final_games=20)
    await to_the_end(run)
    before = (await progress(run))["milestones"]
    first, second = (run.tables.generations[KEY, number].model.hex() for number in (1, 2))
    config = TOY | {"candidate": second, "opponent": first, "num_games": 30}
    await run.post("/work/add", work_id="loops.final.0", work_type="evaluation", config=config)
    await to_the_end(run)
    assert before and (await progress(run))["milestones"] == before


def test_every_fixed_agent_plays_and_a_model_is_measured_once():
    models = [f"g{number}" for number in range(1, 301)]
    schedule = Schedule.of(models, set(models[:290]), "g1", (200, "g200"))
    agents = [f"bot{number}" for number in range(6)]
    of_agents = dict.fromkeys(agents, 20)
    assert schedule.share_games("g290", 240, agents, 2, is_last=False) == {"g200": 60, "g1": 120} | of_agents
    outclassed = replace(schedule, baseline="g90")
    assert outclassed.share_games("g290", 240, agents, 2, is_last=False) == {"g200": 60, "g90": 120} | of_agents
    assert (count_games(240, 100, 0), count_games(25_000, 100, 0)) == (960, GAMES_MAX)
    assert schedule.is_wanted("g290", is_last=False) and not schedule.is_wanted("g200", is_last=True)


def test_no_trend_match_names_a_model_whose_file_may_be_gone():
    models = [f"g{number}" for number in range(1, 61)]
    schedule = Schedule.of(models, {"g1", "g40"}, "g1", None)
    assert schedule.trend_opponent("g58", is_promoted=False) == "g39"
    upgraded = replace(schedule, kept_from=50)
    assert upgraded.trend_opponent("g58", is_promoted=True) is None
    assert [upgraded.trend_opponent("g60", is_promoted=promoted) for promoted in (False, True)] == [None, "g40"]


async def test_a_rollback_cancels_the_milestone_of_a_model_that_it_abandons(run):
    await run.post("/loop/start", **TOY, **SIZES, endless=True)
    await run.until(lambda item: MILESTONE_PART in item["work_id"])
    work_ids = run.tables.ancestries[KEY].milestone.work_ids
    await run.post(f"/models/{KEY}/rollback", to=6)
    assert all(run.tables.item(work_id).end is None for work_id in work_ids)
    await run.post(f"/models/{KEY}/rollback", to=5)
    assert {run.tables.item(work_id).state.name for work_id in work_ids} == {"CANCELLED"}


async def test_a_rollback_also_cancels_a_milestone_that_the_next_one_has_overtaken(run):
    await run.post("/loop/start", **TOY, **SIZES, endless=True)
    slow = await run.until(lambda item: purpose_of(item) == "milestone")
    await run.until(lambda item: purpose_of(item) == "milestone" and (KEY, 9) in run.tables.generations)
    assert slow["work_id"] not in run.tables.ancestries[KEY].milestone.work_ids
    await run.post(f"/models/{KEY}/rollback", to=6)
    assert run.tables.item(slow["work_id"]).end is None
    await run.post(f"/models/{KEY}/rollback", to=4)
    assert run.tables.item(slow["work_id"]).state.name == "CANCELLED"


async def test_a_model_plays_itself_no_more_often_than_it_plays_rating_games(run):
    sizes = {"num_games": 200, "games_per_item": 200, "rating_share": 0.05}
    await run.post("/loop/start", **TOY, **SIZES | sizes, endless=True)
    await run.until_after(3, "training")
    configs = (item["config"] for item in run.seen if purpose_of(item) == "rating")
    assert {config["num_games"] for config in configs if config["candidate"] == config["opponent"]} == {10}
