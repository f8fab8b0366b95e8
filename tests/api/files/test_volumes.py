"""Games beyond those that the state lists: they are sealed into volumes, expire as set, and can be excluded."""

import itertools
import random

import msgpack
import pytest

from ringraft.api.server.visibility.files import PrivateFiles
from ringraft.data.volumes import VolumeFiles
from ringraft.duties.duty import DutyContext
from ringraft.duties.file_references import missing_references, referenced
from ringraft.duties.opener import Opener
from ringraft.duties.sealer import Sealer
from ringraft.state import commands as ops
from ringraft.state import invariants
from ringraft.state.machine import StateMachine
from ringraft.state.model import Limits, NewItem
from ringraft.state.records import Selection
from ringraft.state.training import datasets, exclusions, pages, volumes
from tests.api.fake_node import ApiClient
from tests.api.files.keeping import DAY_S, HEX, Cluster, name_of

PATH, COUNT = f"/datasets/{HEX}", 40
GAMES = [f"game{number}" for number in range(COUNT)]
OLD = set(GAMES[:-2])


def origin_of(number):
    return pages.Origin(f"g{number}", f"w{number % 3 if number else 9}", b"", number // 7, 1 + number // 25)


def play(cluster, numbers, key=HEX):
    for number in numbers:
        item = (
            cluster.clock.wall_ms() - 1000 * (COUNT - number),
            2,
            5,
            ((bytes.fromhex(name_of(f"game{number}")), 100),),
        )
        source, (variant, _, experiment) = number.to_bytes(32), key.partition(":")
        cluster.do(ops.ImportGames(variant, experiment, source, 0, (item,), origins=(origin_of(number)[:5],)))


def sealer(cluster, tmp_path):
    node = cluster.nodes[cluster.leader]
    context = DutyContext(node.replica, node.consensus, cluster.clock, cluster.files.leads)
    files = VolumeFiles(node.transfers, None)
    return Sealer(context, files, cluster.files, node.settings.data, tmp_path / cluster.leader)


@pytest.fixture
async def start(monkeypatch):
    """Pages have two items, and volumes three pages. The state lists six files, of which two are the window."""
    monkeypatch.setattr(pages, "PAGE_BYTES", 90)
    monkeypatch.setattr(volumes, "VOLUME_PAGES_MAX", 3)
    cluster = Cluster()

    async def start(**settings):
        await cluster.start(**settings)
        cluster.do(ops.Configure(Limits(training_window=2, listed_files_max=6)))
        return cluster

    yield start
    await cluster.close()


async def listed(api):
    rows, first = [], 0
    while first is not None:
        page = (await api.get(f"{PATH}/items?first={first}&excluded=true"))[1]
        rows, first = rows + page["items"], page["next"]
    return rows


@pytest.mark.parametrize(
    ("settings", "expired"),
    [
        ({"games_retention_s": DAY_S}, OLD),
        ({"retention_s": DAY_S, "games_retention_s": 9 * DAY_S}, {"other"}),
        ({"games_bytes_max": 2950}, set(GAMES[:9])),
        ({"games_bytes_max": 100}, set(GAMES[:-3])),
    ],
)
async def test_sealed_games_expire_as_set_and_never_sooner_under_a_new_leader(start, tmp_path, settings, expired):
    cluster, ages = await start(**settings), dict.fromkeys([*GAMES, "other"], 2 * DAY_S)
    play(cluster, range(COUNT))
    assert await cluster.expiring(ages) == expired
    await sealer(cluster, tmp_path).run()
    assert datasets.unlisted(cluster.tables, cluster.tables.datasets[HEX]).files == COUNT - 6
    assert await cluster.expiring(ages) == expired
    cluster.lead("n2")
    assert await cluster.expiring(ages) <= expired
    await sealer(cluster, tmp_path).run()
    assert await cluster.expiring(ages) == expired


async def test_a_reader_gets_the_games_in_volumes_and_no_file_that_nothing_lists(start, tmp_path):
    cluster = await start()
    play(cluster, range(COUNT))
    await sealer(cluster, tmp_path).run()
    private = PrivateFiles(cluster.nodes["n1"])
    unknown = await private.withheld([*map(name_of, GAMES), name_of("other")], None)
    assert name_of(GAMES[0]) in unknown and name_of(GAMES[-1]) not in unknown
    assert unknown - await private.older_games(unknown) == {name_of("other")}


async def test_an_old_game_that_a_newer_dataset_lists_too_is_within_the_limit_and_counts_once(start, tmp_path):
    cluster = await start(games_bytes_max=3000)
    play(cluster, range(COUNT))
    cluster.clock.advance_ms(3_600_000)
    play(cluster, [0, 20, 38, 39], f"{HEX}:fork")
    await sealer(cluster, tmp_path).run()
    assert await cluster.expiring(dict.fromkeys(GAMES, DAY_S)) == set(GAMES[1:9])


async def test_a_volume_is_followed_until_its_games_are_gone_and_keeps_their_origins(start, tmp_path):
    cluster = await start(games_bytes_max=100)
    play(cluster, range(COUNT))
    duty = sealer(cluster, tmp_path)
    await duty.run()
    for there, expired in ((GAMES[8:], 6), (GAMES[13:], 12)):
        await cluster.announce(dict.fromkeys(there, 0))
        await cluster.files.plan_and_dispatch(collect_garbage=True)
        await duty.run()
        assert (await cluster.get(PATH))["expired"]["files"] == expired
    await duty.run()
    assert len(list((tmp_path / "n1").iterdir())) == len(cluster.tables.volumes) - 2
    needed = [one for one in await missing_references(cluster.tables, lambda _: True) if "list of older" in one.by]
    assert len(needed[0].files) == len(cluster.tables.volumes) - 2
    async with ApiClient(cluster.nodes["n3"]) as api:
        assert [one["work_id"] for one in await listed(api)] == [f"g{number}" for number in range(COUNT)]
    while cluster.do(ops.DeleteDataset(HEX)).value["status"] == "deleting":
        pass
    assert not cluster.tables.volumes


async def test_a_game_that_is_in_use_when_the_rest_of_its_volume_has_gone_expires_later(start, tmp_path):
    cluster = await start(games_bytes_max=100)
    play(cluster, range(COUNT))
    config = msgpack.packb({"files": [name_of(GAMES[0])]})
    work_id = cluster.do(ops.Add(NewItem("job", config))).value["work_id"]
    duty = sealer(cluster, tmp_path)
    await duty.run()
    await cluster.announce(dict.fromkeys([GAMES[0], *GAMES[12:]], 0))
    await cluster.files.plan_and_dispatch(collect_garbage=True)
    await duty.run()
    assert [volume.before.items for volume in cluster.tables.volumes.values() if volume.is_expired][-1:] == [6]
    cluster.do(ops.Cancel(work_id))
    await cluster.retire()
    assert await cluster.expiring({GAMES[0]: 2 * DAY_S}) == {GAMES[0]}


async def test_sealing_stops_at_a_window_that_cannot_stay_open(start, tmp_path, monkeypatch):
    monkeypatch.setattr("ringraft.duties.sealer.STAYING_OPEN_MAX", 0)
    cluster = await start()
    play(cluster, range(10))
    work_id = cluster.do(ops.Add(NewItem("training", b"\x80", class_key=HEX, window=(0, 2, 0)))).value["work_id"]
    play(cluster, range(10, COUNT))
    await sealer(cluster, tmp_path).run()
    assert datasets.unlisted(cluster.tables, cluster.tables.datasets[HEX]).items == 8
    assert work_id in cluster.files.volume_fault
    cluster.do(ops.Cancel(work_id))
    await cluster.retire()
    cluster.do(ops.ExcludeGames(HEX, Selection(generations=(3, 9))))
    await sealer(cluster, tmp_path).run()
    assert datasets.unlisted(cluster.tables, cluster.tables.datasets[HEX]).items == 18


async def open_and_close(cluster):
    node = cluster.nodes[cluster.leader]
    context = DutyContext(node.replica, node.consensus, cluster.clock, cluster.files.leads)
    await Opener(context, VolumeFiles(node.transfers, None)).run()
    invariants.check(node.replica.machine)
    return [one[0] for one in cluster.tables.datasets[HEX].opened]


def window(tables, key=HEX, size=(0, 9, 0)):
    return [
        {name_of(one): one for one in GAMES}[file] for file in datasets.newest_files(tables, tables.datasets[key], size)
    ]


async def test_a_training_that_waits_on_anothers_games_keeps_its_window_and_no_game_is_forgotten(
    start, tmp_path, monkeypatch
):
    monkeypatch.setattr("ringraft.state.training.decide.dataset.UNSEALED_FILES_MAX", 16)
    cluster = await start()
    play(cluster, range(10))
    cluster.do(ops.SetGamesFrom(f"{HEX}:b", HEX))
    training = NewItem("training", b"\x80", class_key=HEX, experiment="b", window=(0, 5, 0))
    work_id = cluster.do(ops.Add(training)).value["work_id"]
    for first in range(10, COUNT, 10):
        play(cluster, range(first, first + 10))
        await sealer(cluster, tmp_path).run()
        cluster.clock.advance_ms(volumes.OPEN_MS_MIN)
        assert await open_and_close(cluster) == [0, 1]
    assert datasets.unlisted(cluster.tables, cluster.tables.datasets[HEX]).files == COUNT - 6
    async with ApiClient(cluster.nodes["n3"]) as api:
        assert [one["position"] for one in await listed(api)] == list(range(COUNT))
    assert {name_of(one) for one in GAMES[5:10]} <= await referenced(cluster.tables)

    # The grant finds the window anew after an exclusion.
    cluster.do(ops.ExcludeGames(HEX, Selection(item="g7")))
    assert cluster.do(ops.Claim("w", ("training",), 1, None, None)).value["claimed"] == [work_id]
    files = (await cluster.get(f"/work/item/{work_id}"))["config"]["files"]
    assert files == [name_of(GAMES[number]) for number in (4, 5, 6, 8, 9)]
    cluster.do(ops.Cancel(work_id))
    await cluster.retire()
    assert await open_and_close(cluster) == []


async def sealed_run(start, tmp_path):
    """Generation N trains on nine items up to item 7 N, and plays the next seven."""
    cluster = await start()
    for first in range(0, COUNT, 7):
        play(cluster, range(first, min(COUNT, first + 7)))
        work_id, token = cluster.begin("training", window=(0, 9, 0))
        cluster.do(ops.Complete(work_id, token, msgpack.packb({"model": name_of(work_id)}), None))
    await sealer(cluster, tmp_path).run()
    assert len(cluster.tables.volumes) == 5 and await open_and_close(cluster) == []
    return cluster


async def test_after_a_rollback_sealed_games_fill_the_window_until_new_ones_do(start, tmp_path):
    cluster = await sealed_run(start, tmp_path)
    cluster.do(ops.RollBack(HEX, 1))
    assert await open_and_close(cluster) == [0, 1, 2]
    assert window(cluster.tables) == GAMES[5:14]
    assert window(StateMachine.restore(cluster.nodes["n2"].replica.machine.snapshot()).tables) == GAMES[5:14]
    assert {name_of(one) for one in GAMES[5:14]} <= await referenced(cluster.tables)
    work_id, _ = cluster.begin("training", window=(0, 9, 0))
    given = (await cluster.get(f"/work/item/{work_id}"))["game_dataset"]["window"]
    for node in cluster.nodes.values():  # A worker's listing reads no volume that is all excluded.
        node.files.store.remove(cluster.tables.volumes[HEX, 3].sha256.hex())
    rows, first = [], given["first"]
    while first is not None:
        page = await cluster.get(f"{PATH}/items?first={first}&end={given['end']}")
        rows, first = rows + [one["position"] for one in page["items"]], page["next"]
    assert (given["items"], rows) == (9, list(range(5, 14)))
    assert (await cluster.get(PATH))["excluded"]["items"] == COUNT - 14
    cluster.do(ops.ImportGames(HEX, "", b"n" * 32, 0, ((0, 2, 5, ((bytes(32), 1),)),) * 9))
    cluster.clock.advance_ms(volumes.OPEN_MS_MIN)
    assert await open_and_close(cluster) == [0, 1, 2], "the training still has them"
    cluster.do(ops.Cancel(work_id))
    await cluster.retire()
    assert await open_and_close(cluster) == []


@pytest.mark.parametrize("seed", range(3))
async def test_sealing_changes_no_window(start, tmp_path, seed):
    cluster, chance = await sealed_run(start, tmp_path), random.Random(seed)
    for _ in range(15):
        first = chance.randrange(6)
        some = chance.choice(
            [Selection(f"w{first % 3}"), Selection(generations=(first, first + 2)), Selection(version=2)]
        )
        cluster.do(chance.choice([ops.ExcludeGames, ops.IncludeGames])(HEX, some))
        cluster.clock.advance_ms(volumes.OPEN_MS_MIN)
        await open_and_close(cluster)
        rules = exclusions.filter_of(cluster.tables, cluster.tables.datasets[HEX])
        left = [one for n, one in enumerate(GAMES) if not rules.excludes(n, pages.Played(0, 0, 0, (), origin_of(n)))]
        assert window(cluster.tables) == left[-9:]
    while cluster.do(ops.DeleteDataset(HEX)).value["status"] == "deleting":
        pass
    assert not cluster.tables.game_pages


async def test_a_fork_starts_with_the_sealed_games_of_its_generation(start, tmp_path):
    cluster = await sealed_run(start, tmp_path)
    async with ApiClient(cluster.nodes["n1"]) as api:
        status, body, _ = await api.post("/loop/start", {"board_type": "hex8", "name": "b", "from": "hex8@3"})
    assert status == 200 and "without games" not in str(body), body
    cluster.clock.advance_ms(volumes.OPEN_MS_MIN)
    assert await open_and_close(cluster) == []
    assert window(cluster.tables, f"{HEX}:b") == GAMES[12:21]


async def test_sealing_changes_no_answer_about_exclusions(start, tmp_path):
    bodies = [
        {"node": "w9"}, {"generations": [1, 2]}, {"item": "g8"}, {"file": name_of("game3")}, {"node": "w1"},
        {"node": "w2", "version": 2},
    ]  # fmt: skip

    async def answers(api):
        found = [(await api.post(f"{PATH}/exclude", body))[1] for body in bodies]
        shown, rows = (await api.get(PATH))[1], await listed(api)
        found += [(await api.post(f"{PATH}/include", body))[1] for body in bodies[::-1]]
        names = ("changed", "excluded", "uncounted", "still_excluded")
        return [[one[name] for name in names] for one in found], shown["excluded"], shown["unlisted"], rows

    cluster = await start()
    play(cluster, range(COUNT))
    async with ApiClient(cluster.nodes["n2"]) as api:
        before = await answers(api)
        await sealer(cluster, tmp_path).run()
        assert len(cluster.tables.volumes) == 6
        assert await answers(api) == before
        assert (await api.post(f"{PATH}/exclude", {"item": "g99"}))[0] == 404


async def test_distrust_names_the_models_that_were_trained_on_sealed_games(start, tmp_path):
    cluster = await start()
    for first in range(0, COUNT, 10):
        play(cluster, range(first, first + 10))
        work_id, token = cluster.begin("training", window=(0, 10, 0))
        cluster.do(ops.Complete(work_id, token, msgpack.packb({"model": name_of(work_id)}), None))
    async with ApiClient(cluster.nodes["n1"]) as api:
        before = (await api.post("/admin/distrust", {"node_id": "w9", "dry_run": True}))[1]
        await sealer(cluster, tmp_path).run()
        assert cluster.tables.volumes and before["models"][0]["generations"][0] == 1
        assert (await api.post("/admin/distrust", {"node_id": "w9", "dry_run": True}))[1] == before


async def test_a_summary_gives_the_exact_count_or_none(start, tmp_path):
    cluster, chance, decided = await start(), random.Random(1), 0
    play(cluster, range(COUNT))
    items = list(datasets.listed(cluster.tables, cluster.tables.datasets[HEX], 0, COUNT))
    await sealer(cluster, tmp_path).run()
    conditions = itertools.product(
        ("", "w1", "w2"), (None, (0, 0), (2, 3)), (None, 2), (0, items[15][1].wall_ms), (0, 9)
    )
    selections = [Selection(node, "", b"", *rest) for node, *rest in conditions]
    for volume in list(cluster.tables.volumes.values()) * 100:
        some, expected = chance.sample(selections, 2), pages.Totals()
        for position, one in items[volume.before[0] : volume.after[0]]:
            if any(exclusions.matches(selection, position, one) for selection in some):
                expected = expected.plus(one)
        found = volumes.selected_in(volume, volumes.concerning(volume, some))
        assert found in (None, expected)
        decided += found is not None
    assert decided > 300


async def test_a_volume_that_cannot_be_read_is_a_problem_and_no_game_expires_early(start, tmp_path):
    cluster = await start(retention_s=DAY_S, games_retention_s=9 * DAY_S)
    play(cluster, range(COUNT))
    await sealer(cluster, tmp_path).run()
    cluster.do(ops.ExcludeGames(HEX, Selection(item="g1", first=1)))
    for node in cluster.nodes.values():
        node.files.store.remove(cluster.tables.volumes[HEX, 0].sha256.hex())
    cluster.lead("n2")
    await sealer(cluster, tmp_path).run()
    assert await cluster.expiring(dict.fromkeys(GAMES, 2 * DAY_S)) == set()
    problems = {one["kind"]: one for one in (await cluster.get("/problems"))["items"]}
    assert "from position 0 to 6 cannot be read" in str(problems["older_games"])
    assert (await cluster.get(PATH))["uncounted"]["items"] == 6
