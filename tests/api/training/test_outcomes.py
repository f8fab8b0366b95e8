"""A loop's status says what the loop is doing, and what became of each generation."""

import pytest

from ringraft.training.history.loops import complete_report
from tests.api.fake_node import ApiClient, one_node
from tests.api.training.test_league import PLAIN, League, both_kinds

CONFIG = {"board_type": "hex5"}


@both_kinds
async def test_a_loop_names_its_activity_until_it_ends(tmp_path, kind):
    async with one_node() as node, ApiClient(node) as api:
        run = League(api, tmp_path)
        await run.add(PLAIN)
        await run.begin(kind)
        await run.reach(2)
        await run.until(lambda item: item["origin"]["purpose"] == "gate")
        status = await run.get(f"/loop/status?id={run.loop}")
        assert status["activity"] == "gate"
        assert [entry["outcome"] for entry in status["history"]] == ["promoted", "promoted"]
        await run.post("/loop/cancel", id=run.loop)
        assert "activity" not in await run.get(f"/loop/status?id={run.loop}")


@pytest.mark.parametrize(
    ("config", "step", "activity"),
    [
        ({}, "play", "self-play"),
        ({"games_from": "big"}, "train", "waiting for games"),
        ({"games_from": "big"}, "judge", "training"),
        ({"trainer_plays": True}, "train", "training"),
        ({}, "end", "final match"),
    ],
)
def test_the_activity_follows_from_the_next_step(config, step, activity):
    assert complete_report(CONFIG | config, {"state": "paused", "step": step})["activity"] == activity


@pytest.mark.parametrize(
    ("fields", "outcome"),
    [
        ({}, "rejected"),
        ({"against": "a"}, "same as the best"),
        ({"is_overtaken": True}, "overtaken"),
        ({"is_overtaken": True, "is_undecided": True}, "undecided"),
    ],
)
def test_a_model_that_was_not_promoted_has_the_reason(fields, outcome):
    entry = {"model": "a", "against": "b", "promoted": False} | fields
    assert complete_report(CONFIG, {"state": "done", "history": [entry]})["history"] == [entry | {"outcome": outcome}]


@pytest.mark.parametrize("history", [None, "text", [7], [{}]])
def test_a_malformed_result_of_a_step_still_gives_a_status(history):
    assert complete_report(CONFIG, {"state": "running", "step": [], "history": history})["state"] == "running"


async def test_a_loop_that_only_plays_ahead_is_not_said_to_train(tmp_path):
    async with one_node() as node, ApiClient(node) as api:
        run = League(api, tmp_path)
        await run.add(PLAIN)
        await run.begin("with an end")
        await run.reach(2)
        training = await run.until(lambda item: item["work_type"] == "training")
        assert (await run.get(f"/loop/status?id={run.loop}"))["activity"] == "training"
        await run.post("/work/complete", **await run.report(training))
        assert (await run.get(f"/loop/status?id={run.loop}"))["activity"] == "self-play"
