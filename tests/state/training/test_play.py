"""The statistics and the sampled game records of generations."""

import asyncio
import hashlib
import math

import msgpack
import pytest

from ringraft.duties.file_references import referenced
from ringraft.state import commands as ops
from ringraft.state.model import NewItem
from ringraft.state.records import PlayStatsRecord, Selection
from ringraft.state.training import play_stats
from ringraft.state.training.decide import dataset, generation, play
from ringraft.state.training.pages import Origin, Played
from ringraft.state.training.results import VIEWER_FILE
from ringraft.training.history.play import read_stats
from tests.state.support import Queue, restored

KEY = "hex8_2p"


def sha(name):
    return hashlib.sha256(str(name).encode()).hexdigest()


def record_file(name, size=10):
    return {"name": name, "sha256": sha(name), "bytes": size, "data": False}


def run_item(queue, work_type, config, result, artifacts, node="w1"):
    queue.done(ops.Add(NewItem(work_type, msgpack.packb(config), class_key=KEY)))
    [item] = queue.claim(node)
    report = map(msgpack.packb, (result, artifacts))
    queue.done(ops.Complete(item["work_id"], item["lease"]["token"], *report), step_ms=10)
    return item["work_id"]


def selfplay(queue, number, stats=None, *, games=1, node="w1", records=()):
    data = {"name": "games.npz", "sha256": sha(("data", queue.machine.index)), "bytes": 5}
    config = {"model": sha(number)} if number else {}
    return run_item(queue, "selfplay", config, {"games": games, "stats": stats}, [data, *records], node)


def promote(queue, number):
    queue.done(ops.PromoteModel(KEY, bytes.fromhex(sha(number))))


def means(queue):
    rows = asyncio.run(read_stats(queue.machine.tables, KEY, range(100)))
    return {row["generation"]: row["means"] for row in rows}


def sampled(queue, number):
    return [[file.name for file in item.files] for item in queue.machine.tables.samples[KEY, number].items]


@pytest.fixture
def queue():
    queue = Queue()
    promote(queue, 1)
    promote(queue, 2)
    return queue


def test_each_number_is_averaged_by_the_games_that_reported_it_for_the_generation_that_played(queue):
    selfplay(queue, 0, {"moves": 9})
    selfplay(queue, 1, {"moves": 40}, games=3)
    selfplay(queue, 2, {"moves": 67})
    selfplay(queue, 1, {"moves": 60, "draws": 0.5})
    selfplay(queue, 1, games=100)
    selfplay(queue, "a guest", {"moves": 1})
    restored(queue)
    assert means(queue) == {0: {"moves": 9}, 1: {"moves": 45, "draws": 0.5}, 2: {"moves": 67}}


@pytest.mark.parametrize(
    "stats", [None, [1], {"a": "1"}, {"a": True}, {"a": math.nan}, {"a": 1e300}, {1: 1}, {"a" * 65: 1}, {"a": {"b": 1}}]
)
def test_an_item_without_valid_statistics_or_records_stores_nothing(queue, stats):
    selfplay(queue, 1, stats, records=[7, {"sha256": sha(0), "data": False}, record_file("empty", 0)])
    assert (queue.machine.tables.play_stats, queue.machine.tables.samples) == ({}, {})


@pytest.mark.parametrize("earlier", [1, play_stats.SINGLE_ITEMS + 2])
def test_excluded_games_are_left_out_until_they_are_included_again(queue, earlier):
    for _ in range(earlier):
        selfplay(queue, 1, {"moves": 50})
    since_ms = queue.machine.wall_ms + 1
    bad = selfplay(queue, 1, {"moves": 0}, games=earlier + 1, node="W2")
    selfplay(queue, 1, {"moves": 50})
    expected = {
        Selection(node="w2"): {1: {"moves": 50}},
        Selection(node="w2", since_wall_ms=since_ms): {1: {"moves": 50}},
        Selection(node="w2", since_wall_ms=queue.machine.wall_ms): {1: {"moves": 25}},
        Selection(item=bad.lower(), first=earlier): {1: {"moves": 50}},
        Selection(generations=(1, 1)): {},
        Selection(generations=(2, 9)): {1: {"moves": 25}},
        Selection(version=4): {1: {"moves": 25}},
    }
    for selection, left in expected.items():
        queue.done(ops.ExcludeGames(KEY, selection))
        assert means(queue) == left, selection
        queue.done(ops.IncludeGames(KEY, selection))
        assert means(queue) == {1: {"moves": 25}}


def test_the_size_of_a_generation_is_bounded_for_any_number_of_workers_and_names():
    record = PlayStatsRecord(KEY, 1)
    for number in range(300):
        played = Played(number, 1, 0, (), Origin(node=f"w{number}"))
        record = play_stats.add_item(record, number, played, {"moves": 3.0, f"n{number}": 1.0})
    assert len(record.names) == play_stats.NAMES_MAX and len(record.parts) < play_stats.PARTS_BYTES_MAX + 300
    assert play_stats.means(record, ()).values["moves"] == 3


def test_the_records_of_the_first_items_and_matches_stay_after_their_items(queue):
    for number in range(3):
        selfplay(queue, 1, records=[record_file(f"play{number}")])
        players = {"candidate": f"{sha(1)}@16", "opponent": "random"}
        run_item(queue, "evaluation", players, {"wins": 1}, [record_file(f"match{number}")])
    queue.done(ops.Tick(), step_ms=2 * queue.machine.limits.retention_ms)
    restored(queue)
    assert not queue.machine.tables.items
    assert sampled(queue, 1) == [["play0"], ["match0"], ["play1"], ["match1"]]
    kept = asyncio.run(referenced(queue.machine.tables))
    assert [sha(name) in kept for name in ("play1", "match1", "play2", "match2")] == [True, True, False, False]


def test_a_sample_has_the_file_for_the_viewer_and_then_the_smallest_that_fit(queue):
    large = record_file(VIEWER_FILE, play.BYTES_MAX - 25)
    selfplay(queue, 1, records=[record_file("log", 20), record_file("sgf"), large])
    for number in (1, 2):
        selfplay(queue, number, records=[record_file(str(name)) for name in range(20)])
    assert sampled(queue, 1) == [[VIEWER_FILE, "sgf"], ["0"]]
    assert sampled(queue, 2) == [list(map(str, range(play.FILES_MAX)))]


def test_old_generations_are_thinned_out_and_a_deleted_dataset_keeps_nothing(monkeypatch):
    monkeypatch.setattr(play, "RECENT_GENERATIONS", 2)
    monkeypatch.setattr(generation, "GENERATIONS_MAX", 12)
    monkeypatch.setattr(dataset, "DELETED_PAGES_MAX", 2)
    queue = Queue()
    for number in range(1, 26):
        promote(queue, number)
        selfplay(queue, number, {"moves": 1}, records=[record_file("sgf")])
    tables = queue.machine.tables
    assert list(tables.play_stats) == list(tables.samples) == [(KEY, 20), (KEY, 24), (KEY, 25)]
    assert [queue.done(ops.DeleteDataset(KEY))["status"] for _ in range(4)] == ["deleting"] * 3 + ["deleted"]
    assert (tables.play_stats, tables.samples) == ({}, {})
