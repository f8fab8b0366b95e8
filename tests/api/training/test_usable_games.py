"""A training starts only when it gets enough games, after a fork, an exclusion or games of an old model."""

import random

import pytest

from ringraft.cli.training.dataset import window_text
from ringraft.state.training.datasets import count_usable, fresh_window
from ringraft.state.training.exclusions import FreshFilter, filter_of
from tests.api.training import test_rollback
from tests.api.training.test_games import upload
from tests.api.training.test_lag import KINDS, SIZES, Fleet, both_kinds, both_trainers
from tests.api.training.test_rollback import GAME, KEY, TOY
from tests.wording import Naming

run = test_rollback.run


def is_training(item):
    return item["work_type"] == "training"


async def start(run, kind, **fields):
    return (await run.post("/loop/start", **TOY | SIZES | KINDS[kind] | fields))["id"]


async def files_read_by_a_worker(run, training):
    dataset = training["game_dataset"]
    query = "&".join(f"{name}={dataset['window'][name]}" for name in ("first", "end", "born"))
    page = await run.get(f"/datasets/{dataset['dataset']}/items?{query}")
    return [file["sha256"] for item in page["items"] for file in item["files"]]


class FleetBesideCampaign(Fleet):
    """After each of the loop's self-play items, the first model plays one more."""

    async def finish(self, item):
        if is_training(item):
            assert await files_read_by_a_worker(self.run, item) == item["config"]["files"]
            assert item["game_dataset"]["window"]["games"] >= SIZES["num_games"]
        await super().finish(item)
        if item["work_type"] == "selfplay" and item.get("origin") and (KEY, 3) in self.run.tables.generations:
            config = TOY | {"model": self.run.model(1), "num_games": 2}
            await self.run.post("/work/add", work_type="selfplay", config=config, priority=100)
            await super().finish((await self.run.post("/work/claim", node_id="w1", work_types=["selfplay"]))["work"])


@both_kinds
@both_trainers
async def test_max_lag_skips_the_games_of_an_old_model_that_arrive_between_the_fresh_ones(run, kind):
    fleet = FleetBesideCampaign(run, wins=1)
    await fleet.start(kind, max_lag=1)
    await fleet.until(6)
    assert await fleet.reported() == fleet.truth()
    shown = await run.get(f"/datasets/{KEY}")
    assert shown["use"]["used_games"] == SIZES["games_per_item"] * len(fleet.trained_files)


@both_kinds
async def test_a_fork_to_another_board_waits_for_games_of_its_own(run, kind, tmp_path_factory):
    text = (GAME % "state").replace("name: toy", "name: duo\nboards: {a: {width: 1}, b: {width: 2}}")
    await run.post("/games", **await upload(run.api.node, tmp_path_factory.mktemp("duo"), text=text))
    parent = await start(run, kind, board_type="duo.a")
    await run.until(lambda item: ("duo.a_2p", 2) in run.tables.generations)
    await run.post("/loop/cancel", id=parent)
    await run.post(
        "/loop/start", board_type="duo.b", name="warm", keep_settings=True, **KINDS[kind], **{"from": "duo.a@1"}
    )
    window = (await run.until(is_training))["game_dataset"]["window"]
    assert (window["games"], window["total_games"]) == (6, 12)


@both_kinds
async def test_excluded_games_are_played_again_and_no_others(run, kind):
    await start(run, kind)
    first = await run.claim()
    await run.post("/work/complete", **await run.report(first))
    await run.post(f"/datasets/{KEY}/exclude", item=first["work_id"])
    window = (await run.until(is_training))["game_dataset"]["window"]
    assert window["games"] == 6 and (await run.get(f"/datasets/{KEY}"))["games"] == 8


async def test_a_loop_with_an_end_waits_while_all_games_of_the_other_run_are_excluded(run):
    source = await start(run, "endless")
    await run.until(is_training)
    await run.post("/loop/cancel", id=source)
    await start(run, "with an end", name="b", games_from="-")
    await run.post(f"/datasets/{KEY}/exclude", version=1)
    assert await run.claim() is None
    await run.post(f"/datasets/{KEY}/include", version=1)
    run.api.node.clock.advance_ms(6000)
    assert (await run.until(is_training))["game_dataset"]["window"]["games"] == 6


@both_kinds
async def test_a_state_left_without_a_model_descends_from_the_model_that_was_given(run, kind):
    given = "ab" * 32
    await run.post(f"/datasets/{KEY}/import", source=given, model=given)
    await start(run, kind, max_lag=2)
    report = await run.report(await run.until(is_training))
    await run.post("/work/complete", **report | {"result": {"model": None}})
    gate = await run.until_after(2, "evaluation")
    assert gate and run.tables.generations[KEY, 2].parent == 1
    if kind == "endless":
        played = (await run.post("/work/claim", node_id="w1", work_types=["selfplay"]))["work"]
        assert played["config"]["model"] == given


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_seed_gives_the_same_games_on_a_new_run_and_other_games_on_the_same_run(run, is_cancelled):
    async def seeds(name):
        run.seen.clear()
        loop = await start(run, "with an end", name=name, seed=1, generations=1, final_games=2)
        if await run.until(lambda item: is_cancelled and is_training(item)):
            await run.post("/loop/cancel", id=loop)
        return {item["config"]["seed"] for item in run.seen if item["work_type"] in ("selfplay", "training")}

    first, second = await seeds("a"), await seeds("a")
    assert len(first) == len(second) == 4 and first.isdisjoint(second)
    assert (await seeds("b"), await seeds("b")) == (first, second)


async def test_the_count_and_the_window_agree_with_the_items_over_many_pages(run):
    rng, fresh, old = random.Random(1), "aa" * 32, "bb" * 32
    models = [old] * 150 + [rng.choice((fresh, old, None)) for _ in range(300)] + [old] * 250 + [fresh] * 200
    items = [
        {"games": rng.randint(1, 5), "model": model, "node": rng.choice(("w1", "w2")), "work_id": f"g{number}"}
        | {"files": [{"sha256": rng.randbytes(32).hex(), "bytes": 1}]}
        for number, model in enumerate(models)
    ]
    await run.post(f"/datasets/{KEY}/import", source=fresh, items=items)
    await run.post(f"/datasets/{KEY}/exclude", node="w2")
    tables, dataset = run.tables, run.tables.datasets[KEY]
    rules = FreshFilter(filter_of(tables, dataset), {bytes.fromhex(fresh)})
    is_usable = [item["model"] == fresh and item["node"] == "w1" for item in items for _ in range(item["games"])]
    for after_games in range(0, len(is_usable), 97):
        assert count_usable(tables, dataset, rules, after_games, wanted=9999) == sum(is_usable[after_games:])
    window = fresh_window(tables, dataset, rules, (9999, 0, 0))
    assert (window.span.start.games, window.totals.games) == (is_usable.index(True), sum(is_usable))


async def test_a_campaign_of_a_model_that_is_too_old_gets_a_warning_and_the_dataset_shows_the_bound(run):
    async def warnings(generation):
        config = TOY | {"model": f"toy@{generation}"}
        created = await run.post("/campaigns", work_type="selfplay", config=config)
        return [warning for warning in created["warnings"] if "max_lag" in warning]

    fleet = Fleet(run, wins=1)
    await fleet.start("endless", max_lag=1)
    await fleet.until(4)
    assert await warnings(1) == [Naming("max_lag=1", "none of", "leave out model")]
    assert await warnings(4) == [Naming("max_lag=1", "only until")]
    assert window_text(await run.get(f"/datasets/{KEY}")) == Naming("within max_lag=1", "too old")


@pytest.mark.parametrize("boards", ["", "\nparams: {width: 1}\nboards: {a: {width: 1}, b: {width: 2}}"])
async def test_a_campaign_of_self_play_gets_a_warning_if_the_game_has_none(run, tmp_path_factory, boards):
    text = "name: own\ntrain: {command: [train, '{model}']}\nmatch: {command: [match, '{candidate}', '{opponent}']}"
    await run.post("/games", **await upload(run.api.node, tmp_path_factory.mktemp("own"), text=text + boards))
    created = await run.post("/campaigns", work_type="selfplay", config={"board_type": "own"}, item_units=2)
    assert [warning for warning in created["warnings"] if "no selfplay" in warning]
