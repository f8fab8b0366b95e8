"""Finding and counting archived items by type and state."""

import asyncio
import itertools
import random
import sqlite3
import threading
from collections import Counter
from contextlib import closing
from functools import partial

import pytest

from bench.archive import LOOP, loop_item, row_of, store
from ringraft.archive import kinds, retired
from ringraft.archive.row import ArchiveRow
from ringraft.archive.search import Query, Search
from ringraft.archive.store import Archive, fill
from tests.archive.kit import opened

GROUPS, TYPES, STATES = ("big", "small", None), ("a", "plan"), ("COMPLETED", "FAILED")


def some_rows(rng, count):
    return [
        ArchiveRow(f"i{rng.randrange(400)}", rng.choice(STATES), rng.choice(TYPES), rng.choices(GROUPS, (40, 1, 9))[0],
                   rng.choice(("w1", "W2")), rng.randrange(100), b"")
        for _ in range(count)
    ]  # fmt: skip


def check(connection):
    rows = [ArchiveRow(*row) for row in connection.execute("SELECT * FROM item")]
    for wanted in itertools.product(("big", "small", "", None), (*TYPES, None), (*STATES, None), ("w2", None)):
        places = sorted(
            (row.finished_wall_ms, row.key)
            for row in rows
            if all(
                asked in (None, own)
                for asked, own in zip(
                    wanted, (row.group or "", row.work_type, row.state, row.node_id.lower()), strict=True
                )
            )
        )[::-1]
        newest = partial(kinds.newest, connection, kinds.Filter(*wanted), 7)
        assert (newest(), newest(offset=3)) == (places[:7], places[3:10]), wanted
        assert newest(before=(50, "i2")) == [place for place in places if place < (50, "i2")][:7], wanted
    if kinds.is_filled(connection):
        assert kinds.totals(connection, kinds.ALL_GROUPS) == Counter((row.work_type, row.state) for row in rows)
        assert kinds.totals(connection, "big") == Counter((r.work_type, r.state) for r in rows if r.group == "big")


async def test_an_earlier_archive_gives_the_same_answers_while_its_index_is_filled_in_steps(tmp_path, monkeypatch):
    monkeypatch.setattr(kinds, "FILLED_AT_ONCE", 60)
    rng = random.Random(0)
    fill(tmp_path / "state.db", some_rows(rng, 300))
    archive, steps = Archive(tmp_path / "state.db", render_body=bytes), 0
    await archive.open()
    while await archive.tidy() or steps < 5:
        steps += 1
        await archive.store(some_rows(rng, 70), [row.key for row in some_rows(rng, 20)], steps)
        await archive.add(some_rows(rng, 20))
        assert steps > 2 or not await archive.read(kinds.is_filled)
        await archive.read(check)
    assert await archive.read(kinds.is_filled)
    await archive.close()


async def test_the_index_is_filled_again_after_an_earlier_release_has_stored_items(tmp_path):
    archive, rows = Archive(tmp_path / "state.db", render_body=bytes), some_rows(random.Random(0), 50)
    await archive.open()
    await archive.store(rows, [], 1)
    await archive.close()
    with closing(sqlite3.connect(tmp_path / "state.db")) as earlier, earlier:
        earlier.execute(
            "INSERT OR REPLACE INTO item VALUES (?, ?, ?, ?, ?, ?, ?)", rows[-1]._replace(state="CANCELLED")
        )
        earlier.execute("UPDATE meta SET value = 2 WHERE name = 'archived_index'")
    archive = Archive(tmp_path / "state.db", render_body=bytes)
    await archive.open()
    assert not await archive.tidy()
    await archive.read(check)
    await archive.close()


QUERIES = {
    "the Work page": lambda db: Search(Query(folds_groups=True)).page(db, 0, 5),
    "a loop's items": lambda db: Search(Query(group=LOOP)).page(db, 0, 5),
    "its failures": lambda db: Search(Query(group=LOOP, state="FAILED")).page(db, 0, 1),
    "its counts": partial(retired.retired_group, group=LOOP, recent={"a", "b"}),
    "its trainings": partial(retired.newest_keys, group=LOOP, work_type="training", limit=5),
    "a state": partial(kinds.newest, wanted=kinds.Filter(state="CANCELLED"), count=5),
    "a type": partial(kinds.newest, wanted=kinds.Filter(work_type="plan"), count=5),
}


async def test_the_work_of_a_query_does_not_grow_with_the_archive(tmp_path):
    def work_of(connection, query):
        steps = []
        connection.set_progress_handler(lambda: steps.append(1), 1)
        query(connection)
        connection.set_progress_handler(None, 1)
        return len(steps)

    async with opened(tmp_path / "state.db") as archive:
        await store(archive, range(100))
        before = {name: await archive.read(partial(work_of, query=query)) for name, query in QUERIES.items()}
        await store(archive, range(100, 1000))
        for name, query in QUERIES.items():
            assert await archive.read(partial(work_of, query=query)) < 1.5 * before[name], name


async def test_a_slow_query_delays_neither_a_result_nor_a_lookup_and_sees_one_moment(tmp_path):
    began, go = threading.Event(), threading.Event()

    def slow(connection):
        before = connection.execute("SELECT COUNT(*) FROM item").fetchone()
        began.set()
        go.wait()
        return before, connection.execute("SELECT COUNT(*) FROM item").fetchone()

    async with opened(tmp_path / "state.db") as archive:
        query = asyncio.create_task(archive.read(slow))
        try:
            await asyncio.to_thread(began.wait)
            async with asyncio.timeout(60):
                await archive.store([row := row_of(loop_item(0))], [], 1)
                assert await archive.item(row.key) is not None
        finally:
            go.set()
        assert await query == ((0,), (0,))
        with pytest.raises(sqlite3.OperationalError, match="readonly"):
            archive._read(lambda connection: connection.execute("DELETE FROM item"))
