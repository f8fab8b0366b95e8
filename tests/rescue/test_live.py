"""Backups of a running voter: as one file, and as parts of which only the changed ones are new."""

import hashlib
import random
import sqlite3
from contextlib import aclosing

import pytest

from bench.archive import fold, loop_item, row_of, store
from ringraft.archive import blocks
from ringraft.archive.store import ARCHIVE_FILE
from ringraft.rescue import live
from ringraft.rescue.backup import KIND_BLOCK, Writer, check
from ringraft.rescue.live import Backups
from ringraft.rescue.restore import restore
from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION
from tests.archive.kit import contents, opened


@pytest.fixture
async def archive(tmp_path, monkeypatch):
    monkeypatch.setattr(blocks, "RANGE_BITS", 5)
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 15_000)
    async with opened(tmp_path / "state.db") as archive:
        await store(archive, range(300))
        await fold(archive, 50)
        yield archive


def backups_of(archive):
    machine = StateMachine(version=COMMAND_VERSION)
    return Backups(lambda: machine, archive, "c", "n1")


async def restored(directory, frames):
    directory.mkdir()
    (path := directory / "backup").write_bytes(b"".join(frames))
    done = restore(path, data_dir=directory / "n1", node_id="n1", voters={"n1": "127.0.0.1:1"}, cluster_id=None, gap=9)
    async with opened(directory / "n1" / ARCHIVE_FILE) as archive:
        await archive.tidy()
        assert (archive.archived_index, await archive.count()) == (0, done.archived) == (0, check(path).archived)
    return contents(directory / "n1" / ARCHIVE_FILE)


async def in_parts(archive, stored, meanwhile=None):
    """The frames of a backup, and the number of blocks that were read for it."""
    writer, frames, read = Writer(), [], 0
    async with aclosing(backups_of(archive).parts(stored)) as parts:
        async for part in parts:
            if part.content is not None:
                stored[part.sha256] = part.content
                read += part.kind == KIND_BLOCK
            frames.append(writer.part(part.kind, part.sha256, stored[part.sha256]))
            if meanwhile is not None and len(frames) == 1:
                await meanwhile()
    return [*frames, writer.end()], read


async def test_a_file_restores_every_table_as_it_was_at_its_first_frame(archive, tmp_path):
    before, frames = contents(tmp_path / "state.db"), []
    async for frame in backups_of(archive).frames():
        frames.append(frame)
        await fold(archive, 100)
    assert before["folded"] and await restored(tmp_path / "new", frames) == before != contents(tmp_path / "state.db")


async def test_only_what_changed_is_read_again_and_each_backup_restores_whole(archive, tmp_path):
    stored, retried = {}, row_of(loop_item(207))
    changes = [
        lambda: store(archive, range(300, 310)),
        lambda: fold(archive, 70),
        lambda: archive.store([], [retried.key], 99),
        lambda: archive.store([row_of(loop_item(150))._replace(node_id="other")], [], 100),
        lambda: archive.add([row_of(loop_item(250))._replace(finished_wall_ms=1 << 41)]),
    ]
    _, first = await in_parts(archive, stored)
    assert (await in_parts(archive, stored))[1] == 0
    for number, change in enumerate(changes):
        before = contents(tmp_path / "state.db")
        during, _ = await in_parts(archive, stored, meanwhile=change)
        after, read = await in_parts(archive, stored)
        assert 0 < read < first / 2
        assert await restored(tmp_path / f"during{number}", during) == before
        assert await restored(tmp_path / f"after{number}", after) == contents(tmp_path / "state.db")


async def test_a_change_to_a_range_that_is_being_read_is_in_the_next_backup(archive, tmp_path):
    await in_parts(archive, stored := {}, meanwhile=lambda: fold(archive, 200))
    assert await restored(tmp_path / "new", (await in_parts(archive, stored))[0]) == contents(tmp_path / "state.db")


async def test_a_new_table_a_lost_part_and_a_full_disk_leave_the_backup_whole(archive, tmp_path):
    await in_parts(archive, stored := {})
    stored.popitem()
    await in_parts(archive, stored)
    await archive.write(lambda db: db.execute("CREATE TABLE later (name TEXT PRIMARY KEY, n) WITHOUT ROWID"))
    await archive.write(lambda db: db.execute("INSERT INTO later VALUES ('a', 1.5)"))

    async def full(_change):
        raise sqlite3.OperationalError("database or disk is full")

    archive.write = full
    assert await restored(tmp_path / "new", (await in_parts(archive, stored))[0]) == contents(tmp_path / "state.db")


async def test_the_pieces_of_a_state_are_the_same_behind_a_change():
    async def pieces(data):
        chunks = (data[at : at + 65_536] for at in range(0, len(data), 65_536))
        found = [piece async for piece in live._pieces(chunks)]
        assert b"".join(found) == data and max(map(len, found)) <= live.PIECE_BYTES_MAX + 65_536
        return {hashlib.sha256(piece).digest() for piece in found}

    data = random.Random(0).randbytes(4 << 20) + bytes(5 << 20)
    before = await pieces(data)
    assert len(before) > 5 and len(await pieces(b"more" + data) - before) == 1
