"""Records which files of finished items are public, private or code, so that the API knows who may have one."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterator, Mapping, Sequence
from enum import IntEnum
from typing import Any, Final

from ringraft.archive.row import ArchiveRow, item_of
from ringraft.archive.store import backfill
from ringraft.games.builds import sources_of
from ringraft.payloads.job import JobConfig
from ringraft.state.model import COMPLETED, RUN_TYPE
from ringraft.state.payloads import hashes_of, sha256_of, unpacked, unpacked_map
from ringraft.state.records import Item
from ringraft.state.training.decide.promotion import PLAN_TYPE
from ringraft.state.training.games import STAGE_TYPES
from ringraft.state.training.privacy import PRIVATE_TYPES, public_files, viewer_files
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
OWNERS_VERSION: Final = 3
"""Raise it when further files get a row, so that the archived items are read again."""
GAME_TYPES: Final = frozenset({PLAN_TYPE, *STAGE_TYPES})


class Owner(IntEnum):
    """What a file is. Equal content may be several of these. Release 0.11 also wrote 3."""

    PRIVATE = 1
    """A job has read or written it, or a stage has written it beside its games or its model."""
    CODE = 2
    """A game's bundle or the source of a build."""
    PUBLIC = 4
    """An item has written it, and every reader may have it."""


def public_files_of(item: Item) -> Iterator[bytes]:
    """Yield the files of an item that every reader may have, except the games of loops. Their datasets list those."""
    new, end = item.spec.new, item.end
    if new.work_type not in PRIVATE_TYPES:
        yield from saved_files(item)
    if end is None or item.state is not COMPLETED:
        return
    if new.work_type == "selfplay" and (new.origin is not None or item.spec.minted is not None):
        yield from viewer_files(unpacked(end.artifacts))
    else:
        yield from public_files(new.work_type, unpacked(end.result), unpacked(end.artifacts))


def private_files_of(item: Item) -> set[bytes]:
    """Return a job's directory and inputs, and what a job or a stage has written that is not for every reader."""
    new, end = item.spec.new, item.end
    if new.work_type not in PRIVATE_TYPES:
        return set()
    files = {*saved_files(item), *progress_files(item.progress)}
    if new.work_type == RUN_TYPE:
        files.update(job_inputs(new.config))
    for member in item.members:
        files.update(sha256 for _, sha256 in stored_artifacts(unpacked(member.artifacts)))
    if end is not None and (artifacts := unpacked(end.artifacts)):
        files.update(sha256 for _, sha256 in stored_artifacts(artifacts))
        files.difference_update(public_files(new.work_type, unpacked(end.result), artifacts))
    return files


def job_inputs(packed_config: bytes) -> Iterator[bytes]:
    """Yield a job's directory and its inputs."""
    job = JobConfig.of(unpacked_map(packed_config))
    return hashes_of([job.bundle, job.inputs])


def progress_files(progress: bytes | None) -> set[bytes]:
    """Return the ``files`` of a progress report, which the item's next attempt gets."""
    return set(hashes_of(unpacked_map(progress).get("files"))) if progress and b"files" in progress else set()


def saved_files(item: Item) -> Iterator[bytes]:
    """Yield an item's checkpoint, and the files that its failed attempts have left."""
    if item.checkpoint is not None:
        yield from item.checkpoint.kept_files
    yield from (sha256 for _, sha256 in stored_artifacts(unpacked(item.partial_artifacts)))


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


class FileOwnerTable:
    def opened(self, connection: sqlite3.Connection) -> None:
        connection.executescript(SCHEMA)
        backfill(connection, self, "file_owners_filled", version=OWNERS_VERSION)

    def stored(self, connection: sqlite3.Connection, rows: Sequence[ArchiveRow]) -> None:
        owned: set[tuple[Owner, bytes, str]] = set()
        for row in filter(_may_name_files, rows):
            item = item_of(row.body)
            owned.update((Owner.CODE, sha256, "") for sha256 in code_of(item))
            owned.update((Owner.PRIVATE, sha256, row.key) for sha256 in private_files_of(item))
            owned.update((Owner.PUBLIC, sha256, row.key) for sha256 in public_files_of(item))
        connection.executemany("INSERT OR IGNORE INTO file_owner VALUES (?, ?, ?)", sorted(owned))


def _may_name_files(row: ArchiveRow) -> bool:
    """A completed item has no checkpoint, and a body has the fields of its artifacts verbatim."""
    has_code = row.work_type == RUN_TYPE or row.work_type in GAME_TYPES
    return has_code or row.state != "COMPLETED" or b"sha256" in row.body


def archived_files(connection: sqlite3.Connection, owner: Owner) -> Iterator[str]:
    rows = connection.execute("SELECT DISTINCT sha256 FROM file_owner WHERE owner = ?", (owner,))
    return (sha256.hex() for (sha256,) in rows)


def public_among(connection: sqlite3.Connection, files: Collection[str]) -> set[str]:
    sql = "SELECT 1 FROM file_owner WHERE owner = ? AND sha256 = ? LIMIT 1"
    return {name for name in files if connection.execute(sql, (Owner.PUBLIC, bytes.fromhex(name))).fetchone()}
