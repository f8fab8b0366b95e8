"""Folding and pruning the archive, as the API shows them."""

from __future__ import annotations

import time
from dataclasses import replace
from functools import partial

import pytest

from bench.archive import GAMES, LOOP, VARIANT, loop_item, row_of
from ringraft.api.app import ARCHIVE_SYNC, ARCHIVE_UPKEEP
from ringraft.api.work.output_sync import OUTPUT_SYNC
from ringraft.archive import folding, store
from ringraft.client import Client
from ringraft.client.artifacts import folded_note
from ringraft.data.output import Position, Update
from ringraft.duties.archive_upkeep import ArchiveUpkeep
from ringraft.state.commands import Tick, Unarchive
from ringraft.state.model import Command
from ringraft.training.history.progress import games_by_minute
from tests.api.fake_node import SECRET, ApiClient
from tests.api.finishing import ok

HOUR_MS, DAY_MS = 3_600_000, 86_400_000
TRAINING, PLAN, MATCH, FAILED = 1, 2, 3, 7
"""The numbers of some of the loop's items. Of the first 30, 24 are completed self-play and 3 are matches."""


@pytest.fixture
async def api(cluster, monkeypatch):
    monkeypatch.setattr(folding, "SWEPT_AT_ONCE", 4)
    for node in cluster.nodes.values():
        node.archive = node.real_archive
    async with ApiClient(cluster.nodes["n1"]) as api:
        yield api


def items(node, numbers):
    """The loop's items, as if they had finished from now on, one every ten seconds."""
    found = [loop_item(number) for number in numbers]
    times = (node.clock.wall_ms() + 10_000 * number for number in numbers)
    return [one._replace(end=one.end._replace(wall_ms=at)) for one, at in zip(found, times, strict=True)]


def own_item(item, work_id):
    """The same item as one that a user added."""
    return item._replace(spec=replace(item.spec, work_id=work_id, minted=None, parent=None))


async def upkeep(node):
    runner: ArchiveUpkeep = node.server.app[ARCHIVE_UPKEEP]
    has_more = True
    while has_more:
        has_more = await runner._step()


async def later(node, ms):
    node.clock.advance_ms(ms)
    node.cluster.append(Command(Tick()))
    await upkeep(node)


async def listed(api):
    return {one["work_id"] for one in (await ok(api.get("/work/history")))["items"]}


async def counts(api):
    """Everything that folding must leave as it is."""
    archive = api.node.archive
    return [
        *[(await ok(api.get("/work/groups", params={"group": name})))["items"] for name in (LOOP, f"{LOOP}.g1.gate")],
        *[(await ok(api.get("/work/search", params=query)))["by_state"] for query in ({"group": LOOP}, {"fold": 1})],
        await archive.read(partial(games_by_minute, config=VARIANT, since_wall_ms=0)),
    ]


async def test_old_games_of_a_loop_are_folded_and_still_counted(api):
    node, made = api.node, items(api.node, range(30))
    named_alike = own_item(made[0], f"{LOOP}.g1.play.mine")
    await node.archive.store([*map(row_of, [*made, named_alike])], [], 1)
    before, ratings = await counts(api), await node.results.leaderboard(VARIANT)
    assert sum(before[-1].values()) == 25 * GAMES and before[0][0]["by_state"] == {"COMPLETED": 26, "FAILED": 1}
    await later(node, DAY_MS - 1)
    assert len(await listed(api)) == 31
    await later(node, 150_000)
    assert len(await listed(api)) == 19 and await counts(api) == before
    await later(node, HOUR_MS)
    assert await listed(api) == {one.spec.work_id for one in (made[TRAINING], made[PLAN], made[FAILED], named_alike)}
    assert await counts(api) == before
    assert ratings and await node.results.leaderboard(VARIANT) == ratings
    assert (await ok(api.get("/work/failures")))["failed"] == 1
    found = await ok(api.get("/work/search", params={"group": LOOP}))
    assert found["total"] == 3 and found["folded_until"] is not None
    async with Client([node.url], token=SECRET) as client:
        assert found["folded_until"] in await folded_note(client, LOOP)
    assert "24 older items were folded" in (await ok(api.get("/work/compare", params={"group": LOOP})))["notes"][0]


async def test_folded_games_still_count_in_the_usage_of_machines(api):
    node, made = api.node, items(api.node, range(30))
    await node.archive.store([*map(row_of, made)], [], 1)
    for _ in range(32):
        await node.usage.sample()
        node.clock.advance_ms(10_000)
    assert (await node.usage.report(3600)).games == 24 * GAMES
    await later(node, 2 * DAY_MS)
    assert len(await listed(api)) == 3 and (await node.usage.report(3 * 86_400)).games == 24 * GAMES


async def test_asking_for_a_folded_item_says_so_and_its_output_is_gone(api, tmp_path):
    made, output = items(api.node, range(10)), api.node.server.app[OUTPUT_SYNC]
    await api.node.archive.store([*map(row_of, made)], [], 1)
    output.store._path = tmp_path / "output.db"
    for one in (made[0], made[FAILED]):
        update = Update(one.spec.id, 1, "w1", 0, Position(), Position(2, 0, True), b"hi", [], ())
        await output.on_disk(output.store.apply, [(update, "created", time.time())])
    await later(api.node, 2 * DAY_MS)
    for work_id in (made[0].spec.id, made[MATCH].spec.id.upper()):
        for path in ("/work/item/{}", "/work/why/{}", "/work/compare?ids={}"):
            status, body, _ = await api.get(path.format(work_id))
            assert (status, body["code"]) == (404, "not_found") and "archive.fold_after_s" in body["detail"], body
            assert body["folded_until"] in body["detail"]
    assert "folded" not in (await api.get("/work/item/loop-other.g1.play.0"))[1]["detail"]
    assert [one.work_id for one in await output.on_disk(output.store.changes, 0, 9)] == [made[FAILED].spec.id]


async def test_the_items_of_an_earlier_release_are_folded_only_on_request(api):
    await api.node.archive.store([row_of(one, version=7) for one in items(api.node, range(30))], [], 1)
    before = await counts(api)
    await later(api.node, 5 * DAY_MS)
    assert len(await listed(api)) == 30
    await ok(api.post("/admin/config", {"archive.fold_earlier_after_s": 1}))
    await upkeep(api.node)
    assert len(await listed(api)) == 3 and await counts(api) == before


async def test_nothing_is_folded_if_that_is_switched_off_or_only_one_clock_says_that_it_is_old(api):
    node = api.node
    await node.archive.store([*map(row_of, items(node, range(10)))], [], 1)
    await upkeep(node)
    wall_ms, node.clock.wall_ms = node.clock.wall_ms, lambda: wall_ms() + 9 * DAY_MS
    await upkeep(node)
    node.clock.wall_ms = wall_ms
    await ok(api.post("/admin/config", {"archive.fold_after_s": 0}))
    await later(node, 9 * DAY_MS)
    assert len(await listed(api)) == 10


async def test_an_item_in_the_state_is_folded_when_it_has_left_and_is_counted_once(api):
    node, made = api.node, items(api.node, range(10))
    await node.archive.store([*map(row_of, made)], [], 1)
    before = (await counts(api))[0]
    node.clock.advance_ms(2 * DAY_MS)
    node.cluster.append(Command(Tick()))
    node.cluster.append(Command(Unarchive((row_of(made[4]).body,), node.replica.machine.log_ms)))
    await upkeep(node)
    assert made[4].spec.id in node.replica.machine.tables.items
    assert made[4].spec.id in await listed(api) and len(await listed(api)) == 4
    assert (await counts(api))[0] == before
    await later(node, 2 * HOUR_MS)
    assert len(await listed(api)) == 3 and (await counts(api))[0] == before


async def test_an_item_that_arrives_after_the_sweep_has_passed_is_folded_too(api):
    made = items(api.node, range(10))
    await api.node.archive.store([*map(row_of, made[1:])], [], 1)
    await later(api.node, 2 * DAY_MS)
    await api.node.archive.store([row_of(made[0])], [], 2)
    before = await counts(api)
    await upkeep(api.node)
    assert len(await listed(api)) == 3 and await counts(api) == before


@pytest.mark.parametrize(("own_folded_ms", "other_folded_ms"), [(0, 200_000), (50_000, 200_000), (100_000, 0)])
async def test_a_voter_that_missed_items_ends_with_the_same_totals(api, own_folded_ms, other_folded_ms):
    whole, lacking = api.node, api.node.cluster.nodes["n2"]
    rows, began_ms = [*map(row_of, items(whole, range(30)))], whole.clock.wall_ms()
    await whole.archive.store(rows, [], 1)
    await lacking.archive.store(rows[:12], [], 1)
    before = await counts(api)
    for node, folded_ms in ((whole, other_folded_ms), (lacking, own_folded_ms)):
        next_step = partial(folding.next_step, sweep=folding.Sweep.FOLD, before_ms=began_ms + folded_ms)
        while step := await node.archive.read(next_step):
            await node.archive.write(partial(folding.take_step, step=step, in_state=()))
    lacking.archive.skip_to(2)
    await whole.archive.store([], [], 2)
    await lacking.archive.store(rows[25:], [], 2)
    count = await lacking.archive.count()
    await later(lacking, 2 * DAY_MS)
    assert await lacking.archive.count() == count, "an incomplete archive is not folded"
    await lacking.app[ARCHIVE_SYNC].run()
    for node in (whole, lacking):
        await upkeep(node)
        async with ApiClient(node) as asked:
            assert len(await listed(asked)) == 3 and await counts(asked) == before


async def test_a_retention_deletes_all_but_plans_and_trainings_and_returns_the_room(api, monkeypatch):
    monkeypatch.setattr(store, "FREE_PAGES_KEPT", 0)
    monkeypatch.setattr(folding, "SWEPT_AT_ONCE", 100)
    node, made = api.node, items(api.node, range(10))
    own = [own_item(made[FAILED], f"mine-{number}") for number in range(300)]
    own = [one._replace(spec=replace(one.spec, new=replace(one.spec.new, group="sweep"))) for one in own]
    await node.archive.store([*map(row_of, made + own)], [], 1)
    before = (await counts(api))[0]
    await later(node, 40 * DAY_MS)
    assert await node.archive.count() == 303
    pages = await node.archive.read(lambda db: db.execute("PRAGMA page_count").fetchone()[0])
    await ok(api.post("/admin/config", {"archive.retention_s": 30 * 86_400}))
    await upkeep(node)
    assert await listed(api) == {made[TRAINING].spec.id, made[PLAN].spec.id}
    assert (await counts(api))[0] == before and (await ok(api.get("/work/groups?group=sweep")))["items"] == []
    assert "archive.retention_s" in (await api.get("/work/item/mine-1"))[1]["detail"]
    assert await node.archive.read(lambda db: db.execute("SELECT COUNT(*) FROM failure").fetchone()) == (0,)
    assert await node.archive.read(lambda db: db.execute("PRAGMA page_count").fetchone()[0]) < pages - 50


async def test_a_large_archive_is_a_problem_until_it_has_folded_early(api, monkeypatch):
    monkeypatch.setattr(folding, "SWEPT_AT_ONCE", 500)
    node = api.node

    async def problems():
        node.clock.advance_ms(2000)
        return [one for one in (await ok(api.get("/problems")))["items"] if one["kind"].endswith("_large")]

    await node.archive.store([*map(row_of, items(node, range(1000)))], [], 1)
    await upkeep(node)
    assert await problems() == []
    await ok(api.post("/admin/config", {"archive.bytes_max": max(1 << 20, node.archive.used_bytes * 5 // 4)}))
    (found,) = await problems()
    assert "80% of archive.bytes_max" in found["cause"] and "archive.retention_s" in found["fix"]
    await later(node, 5 * HOUR_MS)
    assert await problems() == []
    node.server.app[OUTPUT_SYNC].store.used_bytes = node.settings.data.output_bytes_max
    assert [one["kind"] for one in await problems()] == ["output_large"]


async def test_a_comparison_of_one_type_reaches_back_beyond_the_newest_items(api, monkeypatch):
    monkeypatch.setattr("ringraft.api.work.compare.COMPARED_ROWS_MAX", 5)
    made = items(api.node, range(30))
    await api.node.archive.store([*map(row_of, made)], [], 1)
    found = await ok(api.get("/work/compare", params={"group": LOOP, "work_type": "training"}))
    assert ([row["work_id"] for row in found["items"]], found["notes"]) == ([made[TRAINING].spec.id], [])
