"""Trainings that lose their games while they wait, and loops that share a variant."""

import pytest

from tests.api.finishing import control
from tests.api.training import test_rollback
from tests.api.training.test_games import upload
from tests.api.training.test_lag import both_kinds
from tests.api.training.test_rollback import GAME, KEY, TOY
from tests.api.training.test_usable_games import is_training, start
from tests.wording import Naming

run = test_rollback.run
BOARDS = "boards: {small: {width: 2}}"


async def release(run, item):
    await run.post("/work/release", work_id=item["work_id"], token=item["lease"]["token"])


@pytest.mark.parametrize("kind", ["endless", "with an end", "campaign"])
async def test_a_waiting_training_whose_games_are_excluded_gives_way_to_one_with_new_games(run, kind):
    await run.start(kind)
    first = await run.until(is_training)
    await release(run, first)
    await run.post(f"/datasets/{KEY}/exclude", positions=[0, first["game_dataset"]["window"]["end"] - 1])
    second = await run.until(is_training)
    assert second["game_dataset"]["window"]["games"] == 2
    assert (await run.get(f"/work/item/{first['work_id']}"))["state"] == "CANCELLED"


@both_kinds
async def test_a_waiting_training_gets_no_games_that_another_trainers_state_has_made_too_old(run, kind):
    await start(run, kind, max_lag=0)
    await release(run, await run.until(is_training))
    await run.post("/work/add", work_type="training", config=TOY, priority=100)
    other = await run.claim()
    assert not other.get("origin")
    await run.post("/work/complete", **await run.report(other))
    window = (await run.until(is_training))["game_dataset"]["window"]
    assert (window["first"], window["games"]) == (3, 6)


async def test_an_endless_loop_plays_although_loops_with_an_end_always_have_items_waiting(run):
    await start(run, "with an end", name="a")
    await start(run, "with an end", name="b")
    await control(run.api.node)
    endless = await start(run, "endless")
    await run.until(lambda item: ("toy_2p:a", 6) in run.tables.generations)
    assert (await run.get(f"/loop/status?id={endless}"))["generation"] >= 1


async def fail_loop_and_add_version(run, directory, *, before, after):
    """Return a loop that has failed on the first board of ``before``. The game then has the boards of ``after``."""
    await run.post("/games", **await upload(run.api.node, directory, text=GAME % "model" + before))
    loop = await start(run, "with an end")
    while item := await run.claim():
        lease = {"work_id": item["work_id"], "token": item["lease"]["token"]}
        await run.post("/work/start", **lease)
        await run.post("/work/fail", **lease, error="crashed", retryable=False)
    await run.post("/games", **await upload(run.api.node, directory, text=GAME % "model" + after))
    return loop


async def test_the_advice_names_a_failed_loop_by_its_id_once_its_game_has_boards(run, tmp_path):
    loop = await fail_loop_and_add_version(run, tmp_path, before="", after=BOARDS)
    [problem] = (await run.get(f"/problems?subject={loop}"))["items"]
    assert problem["fix"].endswith(f"ringraft loop resume {loop}")


async def test_a_failed_loop_is_not_resumed_on_a_version_without_its_board(run, tmp_path):
    loop = await fail_loop_and_add_version(run, tmp_path, before=BOARDS, after="")
    status, refusal, _ = await run.api.post("/loop/resume", {"id": loop})
    assert status == 409 and refusal["detail"] == Naming("no board small", "start another loop")


async def test_a_spent_budget_is_a_problem_also_beside_a_newer_loop_of_the_run(run):
    await run.post("/nodes/register", node_id="w1", incarnation=1, roles=["worker"], allow_code=True, cost_per_hour=1e4)
    loop = await start(run, "with an end", budget=1)
    item = await run.claim()
    await run.post("/work/start", work_id=item["work_id"], token=item["lease"]["token"])
    run.api.node.clock.advance_ms(20_000)
    await run.post("/work/complete", **await run.report(item))
    await control(run.api.node)
    await start(run, "endless")
    fixes = {problem["kind"]: problem["fix"] for problem in (await run.get("/problems"))["items"]}
    assert fixes["loop_budget_spent"] == Naming(loop, "budget")
