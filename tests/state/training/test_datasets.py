"""Datasets: their totals, the windows of trainings, imports, and the files of version 6."""

from __future__ import annotations

import asyncio
import random

import msgpack
import pytest

from ringraft.duties.file_references import referenced
from ringraft.state import commands as ops
from ringraft.state.machine import StateMachine
from ringraft.state.model import Limits
from ringraft.state.queue.records import is_for_leader
from ringraft.state.training import datasets, pages
from ringraft.state.training.decide import dataset as changes
from ringraft.state.training.loops import revision_of
from tests.breadth import by_tier
from tests.state.support import Queue, code, create, new_item, restored, row

HEX = "hex8_2p"
SOURCE = bytes(32)


def name_of(number):
    return f"{number:064x}"


def finish(queue, work_id, result, artifacts=None):
    work_type = queue.item(work_id)["work_type"]
    assert queue.done(ops.Claim("p", (work_type,), 1, None, None))["claimed"] == [work_id]
    token = queue.item(work_id)["lease"]["token"]
    complete = ops.Complete(work_id, token, msgpack.packb(result), msgpack.packb(artifacts))
    queue.done(complete)
    return complete


def play(queue, games, numbers, experiment="", **result):
    work_id = queue.done(ops.Add(new_item(class_key=HEX, experiment=experiment)))["work_id"]
    artifacts = [{"name": "games", "sha256": name_of(number), "bytes": 10} for number in numbers]
    return finish(queue, work_id, {"games": games, **result}, artifacts)


def training(work_id, size, **fields):
    return ops.Add(new_item(work_id, work_type="training", class_key=HEX, window=size, **fields))


def files_of(queue, item):
    tables, shown = queue.machine.tables, item["game_dataset"]
    found = datasets.listed(tables, tables.datasets[shown["dataset"]], shown["window"]["first"], shown["window"]["end"])
    return [int.from_bytes(sha256) for _, one in found for sha256, _ in one.files]


def kept(queue):
    return {int(name, 16) for name in asyncio.run(referenced(queue.machine.tables))}


@pytest.mark.parametrize("seed", range(by_tier(2, long=20)))
def test_a_window_is_the_fewest_newest_whole_items_that_reach_its_size(seed, monkeypatch):
    monkeypatch.setattr(pages, "PAGE_BYTES", 200)
    monkeypatch.setattr(datasets, "WINDOW_FILES_MAX", 40)
    draw, queue, items = random.Random(seed), Queue(), []
    for number in range(30):
        items.append((draw.randint(0, 9), list(range(10 * number, 10 * number + draw.randint(1, 4)))))
        play(queue, *items[-1], rows=7)
        size = draw.choice([(draw.randint(1, 120), 0, 0), (0, draw.randint(1, 9), 0), (20, 0, draw.randint(1, 50))])
        window = []
        for games, files in reversed(items):
            held = sum(one[0] for one in window), len(window), sum(len(one[1]) for one in window)
            if all(has >= needs for has, needs in zip(held, size, strict=True)) or held[2] + len(files) > 40:
                break
            window.insert(0, (games, files))
        queue.done(training(f"t{number}", size))
        item = queue.item(f"t{number}")
        assert files_of(queue, item) == [file for _, files in window for file in files]
        shown = item["game_dataset"]["window"]
        assert (shown["games"], shown["total_games"]) == (sum(one[0] for one in window), sum(one[0] for one in items))
        assert (shown["total_rows"], shown["bytes"]) == (7 * len(items), 10 * shown["files"])
        if number % 10 == 0:
            restored(queue)


def test_a_window_is_fixed_when_its_training_is_added_and_a_repeated_add_finds_that_training():
    queue = Queue()
    complete = play(queue, 5, [1, 2])
    queue.done(complete)
    for work_id, size in (("by-games", (3, 0, 0)), ("by-files", (0, 0, 1))):
        queue.done(training(work_id, size))
    play(queue, 5, [3])
    assert queue.done(training("by-files", (0, 0, 1)))["status"] == "exists"
    assert code(queue.do(training("by-files", (0, 0, 2)))) == "work_id_taken"
    assert files_of(queue, queue.item("by-games")) == [1, 2] and queue.item("by-games")["config"] == {}
    assert queue.item("by-files")["config"] == {"files": [name_of(1), name_of(2)]}
    assert queue.machine.tables.datasets[HEX].totals == (2, 10, 0, 3, 30)


def test_artifacts_that_are_not_data_stay_out_of_the_dataset():
    queue = Queue()
    queue.done(ops.Add(new_item("g", class_key=HEX)))
    finish(queue, "g", {"games": 2}, [{"sha256": name_of(1), "data": False}, {"sha256": name_of(2), "bytes": 3}])
    assert queue.machine.tables.datasets[HEX].totals == (1, 2, 0, 1, 3)


def test_a_new_campaign_trains_on_the_games_that_are_there_and_an_experiment_only_on_its_own():
    queue = Queue()
    play(queue, 10, [1])
    play(queue, 10, [2], "a")
    play(queue, 10, [3])
    queue.done(ops.PromoteModel(HEX, bytes([1]) * 32))
    create(queue, "own", work_type="training", games=20, window=64, takes_best=True)
    create(queue, "of-a", work_type="training", games=20, window=1, window_games=15, experiment="a", takes_best=True)
    [item] = queue.claim(max_items=2)
    assert files_of(queue, item) == [1, 3] and item["config"]["model"] == "01" * 32
    play(queue, 10, [4], "a")
    [item] = queue.claim()
    assert files_of(queue, item) == [2, 4] and "model" not in item["config"]
    queue.done(ops.Complete(item["work_id"], item["lease"]["token"], msgpack.packb({"model": name_of(9)})))
    tables = queue.machine.tables
    [plan] = [one.spec.work_id for one in tables.items.values() if is_for_leader(one.spec)]
    promotion = msgpack.packb({"promote": {"model": name_of(9)}})
    queue.done(ops.TakeStep(plan, revision_of(tables, f"{HEX}:a", None), promotion))
    assert (tables.configs[f"{HEX}:a"].model.hex(), tables.configs[HEX].model.hex()) == (name_of(9), "01" * 32)
    assert list(tables.lineages) == [f"{HEX}:a"]


def test_garbage_collection_keeps_the_windows_of_existing_and_of_future_trainings():
    queue = Queue(Limits(retention_ms=1000, training_window=1))
    for number in (1, 2, 3):
        play(queue, 10, [number])
    queue.done(training("t", (20, 0, 0)))
    for number in (4, 5, 6):
        play(queue, 10, [number])
    queue.done(ops.Tick(), 2000)
    assert kept(queue) == {2, 3, 5, 6}, "4 is in neither window"
    queue.done(ops.Cancel("t"))
    queue.done(ops.Tick(), 2000)
    assert kept(queue) == {5, 6}
    create(queue, work_type="training", games=1, window=1, window_games=30)
    assert kept(queue) == {4, 5, 6}


def imported(offset, numbers, **fields):
    items = tuple((5, 2, 3, ((number.to_bytes(32), 1),)) for number in numbers)
    return ops.ImportGames(HEX, "", SOURCE, offset, items, **fields)


def test_an_import_that_is_repeated_or_resumed_adds_each_game_once():
    queue = Queue()
    create(queue, work_type="training", games=6, window=64)
    assert queue.done(imported(0, [1, 2]))["added"] == 2
    assert queue.done(imported(0, [1, 2]))["added"] == 0
    assert code(queue.do(imported(3, [4]))) == "conflict"
    assert queue.claim() == []
    model, state = bytes([7]) * 32, bytes([8]) * 32
    assert queue.done(imported(1, [2, 3], models=(model,), best=model, state=(state,), state_bytes=4))["offset"] == 3
    [item] = queue.claim()
    assert files_of(queue, item) == [1, 2, 3] and item["game_dataset"]["window"]["total_rows"] == 9
    assert {int.from_bytes(model), int.from_bytes(state)} <= kept(queue)
    assert code(queue.do(imported(3, [4], best=b"short"))) == "invalid_field"


def test_the_oldest_pages_go_beyond_the_limit_and_all_go_with_their_dataset(monkeypatch):
    monkeypatch.setattr(pages, "PAGE_BYTES", 50)
    for name, value in (("UNSEALED_FILES_MAX", 4), ("DELETED_PAGES_MAX", 3)):
        monkeypatch.setattr(changes, name, value)
    queue = Queue(Limits(listed_files_max=6))
    for number in range(30):
        queue.done(imported(number, [number]))
    queue.done(training("t", (1000, 0, 0)))
    assert files_of(queue, queue.item("t")) == list(range(20, 30))
    assert queue.item("t")["game_dataset"]["window"]["total_games"] == 60
    assert [queue.done(ops.DeleteDataset(HEX))["status"] for _ in range(2)] == ["deleting", "deleted"]
    assert not queue.machine.tables.game_pages and code(queue.do(ops.DeleteDataset(HEX))) == "not_found"


def test_the_files_that_version_6_recorded_carry_over_when_the_last_voter_is_upgraded():
    queue = Queue()
    queue.machine, queue.entries = StateMachine(strict=True, version=6), []
    queue.done(ops.Begin("v1"))
    queue.done(ops.FormVoters("f", (row("v1", 6),)))
    queue.done(ops.Configure(Limits(training_window=2)))
    queue.done(
        ops.Add(new_item("old", work_type="training", class_key=HEX, config=msgpack.packb({"files": [name_of(1)]})))
    )
    finish(queue, "old", {"model": name_of(99)})
    create(queue, work_type="training", games=30, window=2)
    play(queue, 10, [2, 3])
    play(queue, 10, [4, 5, 6])
    assert not queue.machine.tables.datasets
    queue.done(ops.AnnounceVoter("v1", "d", 2, 7, "v1:1"))
    play(queue, 10, [7])
    [item] = queue.claim()
    assert files_of(queue, item) == [4, 5, 6, 7]
    queue.done(training("all", (0, 0, 100)))
    assert files_of(queue, queue.item("all")) == [1, 2, 3, 4, 5, 6, 7]
    restored(queue)
