"""The files that finished jobs have made. They stay until they are deleted, and backups copy them.

A *job* is here any item but those that a run produces without end: its self-play, and the other items of its loops and
campaigns.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from ringraft.archive.row import ArchiveRow, item_of
from ringraft.state.payloads import SHA256_BYTES, unpacked
from ringraft.state.records import Item
from ringraft.state.tables import Tables
from ringraft.state.training import deletions
from ringraft.state.training.loops import origin_of
from ringraft.state.training.results import stored_artifacts

SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS job_output (
    key TEXT PRIMARY KEY, seq INTEGER, finished_wall_ms INTEGER, run TEXT, grp TEXT, submitter TEXT,
    artifacts BLOB, checkpoint BLOB
);
CREATE TRIGGER IF NOT EXISTS job_output_removed AFTER DELETE ON item
BEGIN DELETE FROM job_output WHERE key = OLD.key; END;
INSERT OR IGNORE INTO meta VALUES ('job_output_rowid', 0);
"""
"""``job_output_rowid`` is the last row of ``item`` that was examined. An earlier release may have stored later ones."""
UNEXAMINED: Final = "SELECT * FROM item WHERE rowid > (SELECT value FROM meta WHERE name = 'job_output_rowid')"
NOTE_EXAMINED: Final = (
    "UPDATE meta SET value = (SELECT COALESCE(MAX(rowid), 0) FROM item) WHERE name = 'job_output_rowid'"
)


class JobOutput(NamedTuple):
    """The files of one finished job, and what tells whether they were deleted."""

    key: str
    seq: int
    finished_wall_ms: int
    run: str
    """The key of the run with which they are deleted, or empty."""
    group: str
    submitter: str
    artifacts: bytes
    checkpoint: bytes
    """Both are joined hashes."""

    def is_deleted(self, tables: Tables) -> bool:
        if self.run:
            return deletions.was_in_deleted_run(tables, self.run, self.seq)
        return deletions.outputs_deleted_wall_ms(tables, self.key, self.group, self.submitter) >= self.finished_wall_ms


def split_hashes(joined: bytes) -> list[bytes]:
    return [joined[start : start + SHA256_BYTES] for start in range(0, len(joined), SHA256_BYTES)]


def outputs_in(rows: Iterable[ArchiveRow]) -> Iterator[JobOutput]:
    """Yield the output of each row that is a job with files."""
    for row in rows:
        # A completed item has no checkpoint, and a body has the fields of its artifacts verbatim.
        if row.state == "COMPLETED" and b"sha256" not in row.body:
            continue
        item = item_of(row.body)
        spec, run = item.spec, deletions.run_of(item)
        origin = origin_of(spec)
        is_of_loop = origin is not None and bool(origin.loop)
        if run and (row.work_type == "selfplay" or is_of_loop or spec.minted is not None):
            continue
        lists = filter(None, (item.partial_artifacts, None if item.end is None else item.end.artifacts))
        artifacts = b"".join(sha256 for packed in lists for _, sha256 in stored_artifacts(unpacked(packed)))
        checkpoint = b"" if item.checkpoint is None else b"".join(item.checkpoint.kept_files)
        if artifacts or checkpoint:
            group, submitter = row.group or "", deletions.submitter_of(item)
            yield JobOutput(row.key, spec.seq, row.finished_wall_ms, run, group, submitter, artifacts, checkpoint)


class JobOutputTable:
    """One row for each archived job that has files, so that garbage collection need not unpack every item."""

    def opened(self, connection: sqlite3.Connection) -> None:
        connection.executescript(SCHEMA)
        connection.execute("BEGIN IMMEDIATE")
        with connection:
            self._insert(connection, map(ArchiveRow._make, connection.execute(UNEXAMINED)))

    def stored(self, connection: sqlite3.Connection, rows: Sequence[ArchiveRow]) -> None:
        self._insert(connection, rows)

    def _insert(self, connection: sqlite3.Connection, rows: Iterable[ArchiveRow]) -> None:
        connection.executemany("REPLACE INTO job_output VALUES (?, ?, ?, ?, ?, ?, ?, ?)", outputs_in(rows))
        connection.execute(NOTE_EXAMINED)


def outputs_after(connection: sqlite3.Connection, key: str, count: int) -> list[JobOutput]:
    """Return a page of the outputs, by their keys. Some may have been deleted."""
    rows = connection.execute("SELECT * FROM job_output WHERE key > ? ORDER BY key LIMIT ?", (key, count))
    return list(map(JobOutput._make, rows))


def archived_item(connection: sqlite3.Connection, key: str) -> Item | None:
    row = connection.execute("SELECT body FROM item WHERE key = ?", (key,)).fetchone()
    return None if row is None else item_of(row[0])


def undeleted_outputs(connection: sqlite3.Connection, tables: Tables) -> Iterator[JobOutput]:
    """Yield the outputs that nobody has deleted. It only looks up single records, so a thread may call it."""
    outputs = map(JobOutput._make, connection.execute("SELECT * FROM job_output"))
    return (output for output in outputs if not output.is_deleted(tables))
