"""A voter's copy of the output and metrics of all attempts: one SQLite file, bounded in size.

Commits are not fsynced, because other voters have copies. The file is created by the first write. All calls block and
must come from one thread at a time; they raise sqlite3.Error and OSError.
"""

from __future__ import annotations

import heapq
import json
import logging
import math
import os
import secrets
import shutil
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ringraft.base.clock import wall_s
from ringraft.data import resource_use
from ringraft.data.curve import Peaks
from ringraft.data.output import (
    HEAD_BYTES,
    METRICS_BYTES_MAX,
    STORED_SERIES_MAX,
    Point,
    Position,
    Update,
    kept_ranges,
    tail_start,
)

log = logging.getLogger(__name__)

OUTPUT_FILE: Final = "output.db"
CURVE_POINTS_MAX: Final = 4000
"""A series that spans several attempts is downsampled to about this many points when it is read."""
CURVE_BYTES_MAX: Final = 4 << 20
CURVE_PEAKS_MAX: Final = 4
"""A downsampled curve keeps a metric's peaks from the best so many attempts, because a resumption may replace some."""
EVICTED_AT_ONCE: Final = 64
OF_LOOP_GAMES: Final = "work_id GLOB 'loop-*.g[0-9]*.*' AND work_id NOT GLOB '*.train.*'"
"""Selects the streams of loops' self-play and matches. They are most of all streams, and are seldom read."""
LOOP_GAMES_SHARE: Final = 0.75
"""Above this share of its room, the store evicts such streams. So it evicts no other while any of them is left."""

SCHEMA: Final = f"""
PRAGMA auto_vacuum = INCREMENTAL;
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
PRAGMA journal_size_limit = 4194304;
PRAGMA foreign_keys = ON;
CREATE TABLE IF NOT EXISTS streams (
    id INTEGER PRIMARY KEY, work_id TEXT NOT NULL, created_at TEXT NOT NULL, token INTEGER NOT NULL,
    node_id TEXT NOT NULL, rank INTEGER NOT NULL, size INTEGER NOT NULL DEFAULT 0, points INTEGER NOT NULL DEFAULT 0,
    is_closed INTEGER NOT NULL DEFAULT 0, strides TEXT NOT NULL DEFAULT '[]', updated_s REAL NOT NULL DEFAULT 0,
    seq INTEGER NOT NULL DEFAULT 0, UNIQUE (work_id, token));
CREATE INDEX IF NOT EXISTS streams_by_seq ON streams (seq);
CREATE INDEX IF NOT EXISTS streams_by_age ON streams (updated_s);
CREATE INDEX IF NOT EXISTS loop_games_by_age ON streams (updated_s) WHERE {OF_LOOP_GAMES};
CREATE TABLE IF NOT EXISTS chunks (
    stream INTEGER NOT NULL REFERENCES streams ON DELETE CASCADE, stop INTEGER NOT NULL, data BLOB NOT NULL,
    PRIMARY KEY (stream, stop));
CREATE TABLE IF NOT EXISTS points (
    stream INTEGER NOT NULL REFERENCES streams ON DELETE CASCADE, series INTEGER NOT NULL, place INTEGER NOT NULL,
    number INTEGER NOT NULL, text TEXT NOT NULL, PRIMARY KEY (stream, series, place)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS peaks (stream INTEGER PRIMARY KEY REFERENCES streams ON DELETE CASCADE, text TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS cursors (node_id TEXT PRIMARY KEY, store_id TEXT NOT NULL, seq INTEGER NOT NULL);
"""
OWN: Final = ""
"""The key of the row in ``cursors`` that holds this store's own id and its change counter."""
COLUMNS: Final = "id, work_id, created_at, token, node_id, rank, size, points, is_closed, strides, updated_s, seq"
IS_RESOURCES: Final = f"instr(text, '{resource_use.KEY}') = 3"
"""Selects the points that are samples of resources: their JSON begins with that key."""
LAST_POINTS: Final = f"""
WITH series (n) AS (VALUES {", ".join(f"({number})" for number in range(STORED_SERIES_MAX))})
SELECT work_id, created_at, text FROM streams CROSS JOIN series CROSS JOIN points
WHERE work_id IN ({{}}) AND rank = 0 AND n <= length(strides) - length(replace(strides, ',', ''))
AND stream = id AND points.series = n AND NOT {IS_RESOURCES}
AND place = (SELECT max(place) FROM points AS last WHERE last.stream = id AND last.series = n)
ORDER BY token, number
"""
"""Costs two index lookups for each series, whatever its length. ``strides`` has one number for each series."""


@dataclass(frozen=True, slots=True)
class Stream:
    """The output and metrics of one process of one attempt. A gang has a stream for each rank."""

    id: int
    work_id: str
    created_at: str
    """The item's creation time. It distinguishes items that reused the same id."""
    token: int
    node_id: str
    rank: int
    position: Position
    strides: tuple[int, ...]
    updated_s: float
    """The wall time of its last change. The oldest streams are evicted first."""
    seq: int

    @classmethod
    def of(cls, row: Sequence[Any]) -> Stream:
        position = Position(row[6], row[7], bool(row[8]))
        return cls(row[0], row[1], row[2], row[3], row[4], row[5], position, tuple(json.loads(row[9])), *row[10:])


class OutputStore:
    """Stores the output and metrics of attempts.

    It keeps at most ``bytes_max``, leaves ``free_bytes_min`` free, and keeps nothing older than a ``retention_s``.
    """

    def __init__(self, path: Path, *, bytes_max: int, retention_s: float | None, free_bytes_min: int) -> None:
        self._path = path
        self._bytes_max = bytes_max
        self._retention_s = math.inf if retention_s is None else retention_s
        self._free_bytes_min = free_bytes_min
        self._connection: sqlite3.Connection | None = None
        self.used_bytes = 0
        """The size of the database after the last eviction. Any thread may read it."""

    @property
    def _db(self) -> sqlite3.Connection:
        if self._connection is None:
            os.close(os.open(self._path, os.O_CREAT | os.O_WRONLY, 0o600))
            db = sqlite3.connect(self._path, check_same_thread=False)
            try:
                db.executescript(SCHEMA)
                with db:
                    db.execute("INSERT OR IGNORE INTO cursors VALUES (?, ?, 0)", (OWN, secrets.token_hex(8)))
            except sqlite3.Error:
                db.close()
                raise
            self._connection = db
        return self._connection

    def _select(self, query: str, *values: object) -> list[Any]:
        if self._connection is None and not self._path.exists():
            return []
        return self._db.execute(query, values).fetchall()

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def discard(self) -> None:
        """Delete a damaged database. It is refilled from the other voters."""
        self.close()
        for suffix in ("", "-wal", "-shm"):
            Path(f"{self._path}{suffix}").unlink(missing_ok=True)

    def stream(self, work_id: str, token: int) -> Stream | None:
        rows = self._select(f"SELECT {COLUMNS} FROM streams WHERE work_id = ? AND token = ?", work_id.lower(), token)
        return Stream.of(rows[0]) if rows else None

    def streams(self, work_id: str, created_at: str) -> list[Stream]:
        """The stored output streams of an item, one per attempt and gang member, oldest first."""
        query = f"SELECT {COLUMNS} FROM streams WHERE work_id = ? AND created_at = ? ORDER BY token"
        return [Stream.of(row) for row in self._select(query, work_id.lower(), created_at)]

    def changes(self, after: int, limit: int) -> list[Stream]:
        """The output streams that changed after the change numbered ``after``, in the order of their last change."""
        rows = self._select(f"SELECT {COLUMNS} FROM streams WHERE seq > ? ORDER BY seq LIMIT ?", after, limit)
        return [Stream.of(row) for row in rows]

    def cursor(self, node_id: str = OWN) -> tuple[str, int]:
        """Return the id of voter ``node_id``'s store, and the number of the last change copied from that store.

        By default, return this store's own id and the number of its last change.
        """
        rows = self._select("SELECT store_id, seq FROM cursors WHERE node_id = ?", node_id)
        return (rows[0][0], rows[0][1]) if rows else ("", 0)

    def set_cursor(self, node_id: str, store_id: str, seq: int) -> None:
        with self._db as db:
            db.execute("INSERT OR REPLACE INTO cursors VALUES (?, ?, ?)", (node_id, store_id, seq))

    def apply(self, updates: Iterable[tuple[Update, str, float]]) -> list[Position]:
        """Store new output and metrics, and return how much of each stream is now stored.

        Each update comes with its item's creation time and its own wall time.

        An update that starts beyond a stream's position is ignored, and the sender goes back to that position.
        """
        with self._db:
            positions = [self._apply(*one) for one in updates]
        self.evict()
        return positions

    def _apply(self, update: Update, created_at: str, updated_s: float) -> Position:
        db, stream = self._db, self.stream(update.work_id, update.token)
        have, start, end = Position() if stream is None else stream.position, update.start, update.end
        if start.size > have.size or start.points > have.points or not have.lacks(end):
            return have
        if stream is None:
            values = (update.work_id.lower(), created_at, update.token, update.node_id, update.rank)
            db.execute("INSERT INTO streams (work_id, created_at, token, node_id, rank) VALUES (?, ?, ?, ?, ?)", values)
            stream = self.stream(update.work_id, update.token)
            assert stream is not None
        if end.size > have.size:
            self._append_output(stream.id, update, have.size)
        if end.points > have.points:
            self._append_points(stream.id, update, have.points)
        now = Position(max(have.size, end.size), max(have.points, end.points), have.is_closed or end.is_closed)
        db.execute("UPDATE cursors SET seq = seq + 1 WHERE node_id = ?", (OWN,))
        db.execute(
            "UPDATE streams SET size = ?, points = ?, is_closed = ?, updated_s = ?, seq = ? WHERE id = ?",
            (*now, updated_s, self.cursor()[1], stream.id),
        )
        return now

    def _append_output(self, stream_id: int, update: Update, have: int) -> None:
        data = update.data
        for first, stop in kept_ranges(update.start.size, update.end.size):
            part, data = data[: stop - first], data[stop - first :]
            if stop > have:
                self._db.execute("INSERT INTO chunks VALUES (?, ?, ?)", (stream_id, stop, part[max(0, have - first) :]))
        dropped = (stream_id, HEAD_BYTES, tail_start(update.end.size))
        self._db.execute("DELETE FROM chunks WHERE stream = ? AND stop > ? AND stop <= ?", dropped)

    def _append_points(self, stream_id: int, update: Update, have: int) -> None:
        db, peaks = self._db, self._peaks(stream_id)
        new = [one for one in update.points if one.number >= have]
        for one in new:
            peaks.add(one.number, json.loads(one.text))
        is_no_peak = f"NOT {_is_among(peaks.numbers())}"
        rows = [(stream_id, one.series, one.place, one.number, one.text) for one in new]
        db.executemany("INSERT OR IGNORE INTO points VALUES (?, ?, ?, ?, ?)", rows)
        db.execute("UPDATE streams SET strides = ? WHERE id = ?", (json.dumps(list(update.strides)), stream_id))
        db.executemany(
            f"DELETE FROM points WHERE stream = :stream AND series = :series AND place % :stride AND {is_no_peak}"
            " AND place < (SELECT max(place) FROM points WHERE stream = :stream AND series = :series)",
            ({"stream": stream_id, "series": n, "stride": step} for n, step in enumerate(update.strides) if step > 1),
        )
        [[size]] = self._select(f"SELECT total(length(text)) FROM points WHERE stream = ? AND {is_no_peak}", stream_id)
        if size > 2 * METRICS_BYTES_MAX:  # The sender is not downsampling its points.
            db.execute("DELETE FROM points WHERE stream = ? AND number >= ?", (stream_id, have))
        elif peaks.lowest:
            text = json.dumps([peaks.lowest, peaks.highest])
            db.execute("INSERT OR REPLACE INTO peaks VALUES (?, ?)", (stream_id, text))

    def _peaks(self, stream_id: int) -> Peaks:
        """The peaks of a stream. Those of points that an earlier release stored are unknown."""
        rows = self._select("SELECT text FROM peaks WHERE stream = ?", stream_id)
        return Peaks(*json.loads(rows[0][0])) if rows else Peaks()

    def _curve_peaks(self, streams: Sequence[Stream]) -> dict[int, set[int]]:
        """The numbers of the points that a curve keeps as peaks, by stream id."""
        ranked: dict[tuple[str, int], list[tuple[float, int, int]]] = defaultdict(list)
        for stream in streams:
            peaks = self._peaks(stream.id)
            for sign, side in ((1, peaks.lowest), (-1, peaks.highest)):
                for name, (value, number) in side.items():
                    ranked[name, sign].append((sign * value, stream.id, number))
        kept: dict[int, set[int]] = defaultdict(set)
        for candidates in ranked.values():
            for _, stream_id, number in heapq.nsmallest(CURVE_PEAKS_MAX, candidates):
                kept[stream_id].add(number)
        return kept

    def forget(self, work_ids: Sequence[str]) -> None:
        """Delete the output of items that have been removed from the archive. The ids are in lower case."""
        if self._select("SELECT 1 FROM streams LIMIT 1"):
            with self._db as db:
                db.executemany("DELETE FROM streams WHERE work_id = ?", zip(work_ids))
            db.executescript("PRAGMA incremental_vacuum")

    def evict(self) -> None:
        """Delete expired output, then the oldest output while the database is too large or the disk too full."""
        if not self._select("SELECT 1 FROM streams LIMIT 1"):
            self.used_bytes = 0
            return
        room = self._used_bytes() + shutil.disk_usage(self._path).free - self._free_bytes_min
        # This store rarely causes a full disk, so it may always keep 16 MiB of the newest output.
        allowed = min(self._bytes_max, max(room, 16 << 20))
        delete = "DELETE FROM streams WHERE id IN (SELECT id FROM streams WHERE {} ORDER BY updated_s LIMIT ?)".format
        with self._db as db:
            count = db.execute(delete("updated_s < ?"), (wall_s() - self._retention_s, EVICTED_AT_ONCE)).rowcount
            for which, limit in ((OF_LOOP_GAMES, LOOP_GAMES_SHARE * allowed), ("1", allowed)):
                while self._used_bytes() > limit and db.execute(delete(which), (1,)).rowcount:
                    count += 1
        if count:
            db.executescript("PRAGMA incremental_vacuum")
            log.debug("deleted the oldest output action=output_evicted streams=%d", count)
        self.used_bytes = self._used_bytes()

    def _used_bytes(self) -> int:
        pages, free, size = (
            self._select(f"PRAGMA {name}")[0][0] for name in ("page_count", "freelist_count", "page_size")
        )
        return int((pages - free) * size)

    def read(
        self, work_id: str, token: int, start: Position, *, with_points: bool = True
    ) -> tuple[Stream, Update] | None:
        """Return a stream and its data after ``start``, or None if the stream is unknown."""
        stream = self.stream(work_id, token)
        if stream is None:
            return None
        end, parts = stream.position, []
        for first, last in kept_ranges(start.size, end.size):
            query = "SELECT stop, data FROM chunks WHERE stream = ? AND stop > ? AND stop <= ? ORDER BY stop"
            rows = self._select(query, stream.id, first, last)
            parts += [data[max(0, first - stop + len(data)) :] for stop, data in rows]
        query = "SELECT number, series, place, text FROM points WHERE stream = ? AND number >= ? ORDER BY number"
        points = [Point(*row) for row in self._select(query, stream.id, start.points)] if with_points else []
        data = b"".join(parts)
        return stream, Update(work_id, token, stream.node_id, stream.rank, start, end, data, points, stream.strides)

    def last_points(self, work_ids: Sequence[str]) -> dict[tuple[str, str], list[str]]:
        """The last point of each series and attempt, oldest first, by the item's id in lower case and creation time."""
        found: dict[tuple[str, str], list[str]] = {}
        for work_id, created_at, text in self._select(LAST_POINTS.format(", ".join("?" * len(work_ids))), *work_ids):
            found.setdefault((work_id, created_at), []).append(text)
        return found

    def resources(self, stream: Stream) -> list[Point]:
        """Return a stream's samples of resources, oldest first."""
        query = f"SELECT number, series, place, text FROM points WHERE stream = ? AND series = ? AND {IS_RESOURCES}"
        rows = self._select(f"{query} ORDER BY place LIMIT ?", stream.id, resource_use.SERIES, CURVE_POINTS_MAX)
        return [Point(*row) for row in rows]

    def metrics_written(self, stream: Stream) -> int:
        """Return the number of points that the program has written, before downsampling."""
        samples = self.resources(stream)
        return stream.position.points - (samples[-1].place + 1 if samples else 0)

    def points(self, streams: Sequence[Stream], metric: str = "") -> list[list[Point]]:
        """Return each stream's points, downsampled to fit ``CURVE_POINTS_MAX`` and ``CURVE_BYTES_MAX`` in total.

        With the dotted name of a ``metric``, the points that cannot have it are left out.
        """
        word = json.dumps(metric.rpartition(".")[2])[1:-1]
        query = (
            "SELECT series, count(*), total(length(text)), max(place) FROM points"
            f" WHERE stream = ? AND NOT {IS_RESOURCES} GROUP BY series"
        )
        summaries = [self._select(query, stream.id) for stream in streams]
        counts, sizes = Counter[int](), Counter[int]()
        for summary in summaries:
            for series, count, size, _ in summary:
                counts[series] += count
                sizes[series] += int(size)
        share = CURVE_BYTES_MAX // max(1, len(counts))
        curves, peaks = [], self._curve_peaks(streams)
        for stream, summary in zip(streams, summaries, strict=True):
            query = (
                "SELECT number, series, place, text FROM points WHERE stream = ? AND series = ?"
                f" AND (place % ? = 0 OR place = ? OR {_is_among(peaks[stream.id])}) AND instr(text, ?)"
            )
            points = []
            for series, _, _, last in summary:
                factor = 1 + max(counts[series] // CURVE_POINTS_MAX, sizes[series] // share)
                stride = factor * (stream.strides[series] if series < len(stream.strides) else 1)
                points += [Point(*row) for row in self._select(query, stream.id, series, stride, last, word)]
            curves.append(sorted(points))
        return curves


def _is_among(numbers: Iterable[int]) -> str:
    """The SQL condition that a point has one of these numbers."""
    return f"number IN ({', '.join(f'{number:d}' for number in numbers)})"
