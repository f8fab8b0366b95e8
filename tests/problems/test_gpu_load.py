"""The problem of a loop whose self-play leaves its GPUs mostly idle."""

import tempfile
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest

from ringraft.membership.base import Member, MemberState
from ringraft.membership.machines import machines
from ringraft.problems.gpu_load import SelfPlayLoads
from ringraft.problems.listing import LOOK_S
from tests.api.training import test_rollback
from tests.api.training.test_games import upload
from tests.api.training.test_rollback import KEY, TOY

run = test_rollback.run
SPAN = 12
SETTINGS = SimpleNamespace(idle_s=SPAN * LOOK_S)


@dataclass
class Loop:
    run: test_rollback.Run
    loop_id: str
    item: dict
    loads: SelfPlayLoads

    def after(self, samples, **figures):
        """Return the problems after so many reports of a card that has the loop's item."""
        card = {"name": "RTX 4090", "work_ids": [self.item["work_id"]], **figures}
        reported = machines([Member("w1", MemberState.ALIVE, 1, (), ("worker",), 0, {}, (card,))], {})
        for _ in range(samples):
            self.loads.sample(self.run.tables, reported, SETTINGS)
        return list(self.loads.problems(self.run.tables))


async def add_game(run, parallel_games):
    text = test_rollback.GAME % "model"
    if parallel_games:
        text = text.replace("selfplay: {", f"selfplay: {{parallel_games: {parallel_games}, ")
    with tempfile.TemporaryDirectory() as directory:
        await run.post("/games", **await upload(run.api.node, Path(directory), text=text))


async def start(run, parallel_games=None, is_started=True, **settings):
    await add_game(run, parallel_games)
    loop = await run.post("/loop/start", **TOY, **settings)
    item = await run.until(lambda item: item["work_type"] == "selfplay")
    if is_started:
        await run.post("/work/start", work_id=item["work_id"], token=item["lease"]["token"])
    return Loop(run, loop["id"], item, SelfPlayLoads())


@pytest.mark.parametrize("kind", [{"endless": True}, {"generations": 3}])
async def test_a_low_load_is_a_problem_once_it_has_lasted_and_until_it_rises(run, kind):
    loop = await start(run, **kind)
    assert not loop.after(SPAN - 1, percent=20)
    [problem] = loop.after(1, percent=20)
    assert (problem.kind, problem.subject) == ("gpus_underused", KEY)
    assert "20 %" in problem.cause and "parallel_games" in problem.fix
    assert not loop.after(SPAN // 2, percent=95)


@pytest.mark.parametrize(
    ("parallel_games", "settings", "power_percent", "advice"),
    [
        (None, {}, 35, "parallel_games"),
        (256, {"games_per_item": 100}, 35, "loop set toy_2p games_per_item="),
        (None, {}, 80, None),
        (None, {}, None, None),
        (None, {"games_per_item": 1000, "num_games": 1000}, 35, None),
        (256, {}, 35, None),
        (1, {}, 35, None),
    ],
)
async def test_low_power_at_a_high_load_counts_only_for_small_items(
    run, parallel_games, settings, power_percent, advice
):
    loop = await start(run, parallel_games, endless=True, **settings)
    fixes = [problem.fix for problem in loop.after(SPAN, percent=97, power_percent=power_percent)]
    assert [advice in fix for fix in fixes] == [True] if advice else not fixes


async def test_full_items_at_a_low_load_are_told_to_share_the_card(run):
    [problem] = (await start(run, 256, endless=True)).after(SPAN, percent=20)
    assert "share a GPU" in problem.fix and "parallel_games" not in problem.fix


async def test_a_setup_is_not_judged(run):
    assert not (await start(run, is_started=False, endless=True)).after(SPAN, percent=0)


@pytest.mark.parametrize("figures", [{"percent": None}, {"percent": 0, "unused_s": 3600}, {"percent": "low"}])
async def test_a_card_without_a_figure_or_with_a_problem_of_its_own_is_not_judged(run, figures):
    assert not (await start(run, endless=True)).after(SPAN, **figures)


async def test_the_advice_works_on_the_running_loop_and_ends_the_problem(run):
    loop = await start(run, endless=True, lead_games=0)
    assert loop.after(SPAN, percent=20)
    await add_game(run, 256)
    assert not loop.after(1, percent=20)
    assert (await run.until(lambda item: item["work_type"] == "selfplay"))["config"]["num_games"] > 256


async def test_the_last_report_of_an_item_counts_although_it_has_ended(run):
    loop = await start(run, endless=True)
    assert not loop.after(SPAN - 1, percent=20)
    await run.post("/work/complete", **await run.report(loop.item))
    assert loop.after(1, percent=20)


async def test_a_paused_loop_has_no_such_problem(run):
    loop = await start(run, endless=True)
    assert loop.after(SPAN, percent=20)
    await run.post("/loop/pause", id=loop.loop_id)
    assert not loop.after(1, percent=20)
