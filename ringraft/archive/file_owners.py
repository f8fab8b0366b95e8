"""Records whose files the finished items have named, so that the API can keep those of jobs from other roles."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterator, Mapping, Sequence
from enum import IntEnum
from typing import Any, Final

from ringraft.archive.row import ArchiveRow, item_of
from ringraft.archive.store import backfill
from ringraft.games.builds import sources_of
from ringraft.state.model import RUN_TYPE
from ringraft.state.payloads import sha256_of, unpacked, unpacked_map
from ringraft.state.records import Item
from ringraft.state.training.decide.promotion import PLAN_TYPE
from ringraft.state.training.games import STAGE_TYPES
from ringraft.state.training.results import stored_artifacts

SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS file_owner (
    owner INTEGER, sha256 BLOB, key TEXT, PRIMARY KEY (owner, sha256, key)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS file_owner_by_key ON file_owner (key);
CREATE TRIGGER IF NOT EXISTS file_owner_removed AFTER DELETE ON item
BEGIN DELETE FROM file_owner WHERE key = OLD.key; END;
"""
"""Code has one row with an empty key, however many items have run it."""
GAME_TYPES: Final = frozenset({PLAN_TYPE, *STAGE_TYPES})


class Owner(IntEnum):
    """What a file belongs to. Equal content may belong to several."""

    JOB = 1
    """The uploaded directory, an input, a checkpoint or an artifact of a ``ringraft run`` item."""
    CODE = 2
    """A game's bundle or the source of a build."""
    OTHER_ITEM = 3
    """A checkpoint or an artifact of any other item, except a loop's. The state lists those."""


def files_of(item: Item) -> Iterator[tuple[Owner, bytes]]:
    new = item.spec.new
    if new.work_type == RUN_TYPE:
        config = unpacked_map(new.config)
        inputs = config.get("inputs")
        given = [config.get("bundle"), *(inputs.values() if isinstance(inputs, dict) else ())]
        for sha256 in (*filter(None, map(sha256_of, given)), *_written_files(item)):
            yield Owner.JOB, sha256
        return
    for sha256 in code_of(item):
        yield Owner.CODE, sha256
    if new.origin is None and item.spec.minted is None:
        for sha256 in _written_files(item):
            yield Owner.OTHER_ITEM, sha256


def code_of(item: Item) -> Iterator[bytes]:
    """Yield the bundle of a game's item, and the sources of its builds."""
    new = item.spec.new
    if new.game is not None:
        yield new.game[2]
    if new.work_type in GAME_TYPES and b"source" in new.config:
        yield from filter(None, map(sha256_of, _sources(unpacked_map(new.config))))


def _sources(config: Mapping[str, Any]) -> Iterator[str]:
    """Search at any depth, because a training passes a part of its config on to its gate."""
    yield from sources_of(config).values()
    for part in config.values():
        if isinstance(part, Mapping):
            yield from _sources(part)


def _written_files(item: Item) -> Iterator[bytes]:
    if item.checkpoint is not None:
        yield from item.checkpoint.kept_files
    for packed in filter(None, (item.partial_artifacts, item.end.artifacts if item.end else None)):
        yield from (sha256 for _, sha256 in stored_artifacts(unpacked(packed)))


class FileOwnerTable:
    def opened(self, connection: sqlite3.Connection) -> None:
        connection.executescript(SCHEMA)
        backfill(connection, self, "file_owners_filled")

    def stored(self, connection: sqlite3.Connection, rows: Sequence[ArchiveRow]) -> None:
        owned = {
            (owner, sha256, "" if owner is Owner.CODE else row.key)
            for row in filter(_may_name_files, rows)
            for owner, sha256 in files_of(item_of(row.body))
        }
        connection.executemany("INSERT OR IGNORE INTO file_owner VALUES (?, ?, ?)", sorted(owned))


def _may_name_files(row: ArchiveRow) -> bool:
    """A completed item has no checkpoint, and a body has the fields of its artifacts verbatim."""
    has_code = row.work_type == RUN_TYPE or row.work_type in GAME_TYPES
    return has_code or row.state != "COMPLETED" or b"sha256" in row.body


def archived_files(connection: sqlite3.Connection, owner: Owner) -> Iterator[str]:
    rows = connection.execute("SELECT DISTINCT sha256 FROM file_owner WHERE owner = ?", (owner,))
    return (sha256.hex() for (sha256,) in rows)


def of_other_items(connection: sqlite3.Connection, files: Collection[str]) -> set[str]:
    """Return those of the files that an item has written which is no job."""
    sql = "SELECT 1 FROM file_owner WHERE owner = ? AND sha256 = ? LIMIT 1"
    return {name for name in files if connection.execute(sql, (Owner.OTHER_ITEM, bytes.fromhex(name))).fetchone()}
