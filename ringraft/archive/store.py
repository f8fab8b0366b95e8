"""The archive of final items: SQLite in ``state.db``, on one thread of its own.

It is never the truth about live work: an item is read here only when the state no longer holds it.
A crash loses at most what was not yet written, and the state still holds that for
``queue.retention_s``, so the backlog writes it again after the next start.
"""

from __future__ import annotations

import asyncio
import logging
import re
import sqlite3
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from pathlib import Path
from typing import Any, Protocol, TypeVar

from ringraft.archive.row import Sealed

T = TypeVar("T")

SCHEMA_VERSION = 1

SCHEMA = """
CREATE TABLE IF NOT EXISTS item (
    key TEXT PRIMARY KEY,
    state TEXT NOT NULL,
    work_type TEXT NOT NULL,
    grp TEXT,
    node_id TEXT,
    finished_wall_ms INTEGER NOT NULL,
    body BLOB NOT NULL
);
CREATE INDEX IF NOT EXISTS item_by_end ON item (finished_wall_ms, key);
CREATE INDEX IF NOT EXISTS item_by_group ON item (grp, finished_wall_ms, key) WHERE grp IS NOT NULL;
CREATE INDEX IF NOT EXISTS item_plans ON item (finished_wall_ms, key) WHERE work_type = 'plan';
CREATE TABLE IF NOT EXISTS meta (name TEXT PRIMARY KEY, value INTEGER NOT NULL);
"""

ROWS_AT_ONCE = 64
"""Rows of one statement. Between two statements the thread gives the interpreter away and has to get it back
from a busy loop, so one statement a row takes three times as long."""

INSERT = "INSERT OR REPLACE INTO item VALUES "
ROW = "(?, ?, ?, ?, ?, ?, ?)"

ADD = (
    f"INSERT INTO item VALUES {ROW} ON CONFLICT (key) DO UPDATE SET state = excluded.state, "
    "work_type = excluded.work_type, grp = excluded.grp, node_id = excluded.node_id, "
    "finished_wall_ms = excluded.finished_wall_ms, body = excluded.body "
    "WHERE excluded.finished_wall_ms > item.finished_wall_ms"
)

READS_MAX = 64
"""Reads that may wait for the archive's thread at once; beyond it they are refused."""

HISTORY_LIMIT_MAX = 1000

log = logging.getLogger(__name__)

CURSOR_TIME = re.compile(r"-?[0-9]{1,18}")

BUSY_TIMEOUT_S = 5.0
"""How long a write waits for another process (a person with sqlite3 open) to let go."""


class ArchiveBusy(Exception):
    """The archive cannot be read now, mostly since too many reads wait already: try again later (429)."""

    def __init__(self, told: str | None = None) -> None:
        super().__init__(told or f"{READS_MAX} reads of the archive wait already; ask again later")


class ArchiveDamaged(Exception):
    """``state.db`` cannot be used; the message says which file and what to do."""

    def __init__(self, path: Path, fault: str) -> None:
        super().__init__(
            f"the archive {path} cannot be opened ({fault}); move it away to start with an empty one: "
            "only items that are retired already are then missing here"
        )


class BadCursor(Exception):
    """The cursor was not made by ``history``."""


class Beside(Protocol):
    """What is kept in the same file, made of what is archived. Called on the archive's thread."""

    def opened(self, connection: sqlite3.Connection) -> None:
        """Make or take up the tables; may read all that is archived."""
        ...

    def stored(self, connection: sqlite3.Connection, rows: Sequence[Sealed]) -> None:
        """These were archived in the transaction that is open."""
        ...


class Archive:
    """Final items by id and by time of their end. Unbounded on purpose: it is the record of the work."""

    def __init__(self, path: Path, *, unseal: Callable[[bytes], dict[str, Any]], beside: Sequence[Beside] = ()) -> None:
        """``unseal`` renders the body of a row."""
        self._path = path
        self._unseal = unseal
        self._beside = beside
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="ringraft-archive")
        self._connection: sqlite3.Connection | None = None
        self._reads = 0
        self._is_closed = False
        self.archived_index = 0
        """Every item that became final in an entry up to this one is here, unless ``is_lacking``."""
        self.is_lacking = False
        """Items may have retired before this node had the log: other archives have them."""

    async def open(self) -> None:
        """Open or make the file. Raises ArchiveDamaged."""
        try:
            self.archived_index, self.is_lacking = await self._on_thread(self._open)
        except sqlite3.DatabaseError as fault:
            self._thread.shutdown(wait=True)
            raise ArchiveDamaged(self._path, str(fault)) from fault

    async def close(self) -> None:
        """Close the file after everything asked for before is done; what is asked from here on is refused."""
        self._is_closed = True
        await self._on_thread(self._close)
        self._thread.shutdown(wait=True)

    async def store(self, items: Sequence[Sealed], reopened: Sequence[str], through: int) -> None:
        """Put final items in, take reopened ones out, durably move ``archived_index`` to ``through``.

        Raises sqlite3.Error; nothing of the batch is stored then.
        """
        keys = [(work_id.lower(),) for work_id in reopened]
        meta = (("archived_index", through), ("is_lacking", int(self.is_lacking)))
        await self._on_thread(lambda: self._store(items, keys, meta))
        self.archived_index = through

    async def item(self, work_id: str) -> dict[str, Any] | None:
        """The item as it was when it became final. Raises ArchiveBusy."""
        body = await self.read(lambda connection: _body(connection, work_id.lower()))
        return None if body is None else self._unseal(body)

    async def history(
        self,
        *,
        state: str | None = None,
        work_type: str | None = None,
        group: str | None = None,
        node_id: str | None = None,
        cursor: str | None = None,
        limit: int = 100,
    ) -> tuple[list[dict[str, Any]], str | None]:
        """Final items, the newest end first, and the cursor of the next page.

        ``node_id`` is the node of the last grant. Raises ArchiveBusy, BadCursor.
        """
        wanted = {"state": state, "work_type": work_type, "grp": group, "node_id": node_id}
        filters = {column: value for column, value in wanted.items() if value is not None}
        after = parse_cursor(cursor) if cursor is not None else None
        count = max(1, min(limit, HISTORY_LIMIT_MAX))
        bodies, following = await self.read(lambda connection: _history(connection, filters, after, count))
        return [self._unseal(body) for body in bodies], following

    async def newest_row(self) -> int:
        """The place of the row stored last, for ``page``. Raises ArchiveBusy."""
        return await self.read(_newest_row)

    async def page(self, after: int, upto: int, limit: int) -> tuple[list[Sealed], int]:
        """Rows stored after place ``after``, none beyond ``upto``, and the place of the last. Raises ArchiveBusy."""
        return await self.read(lambda connection: _page(connection, after, upto, limit))

    async def page_of_bytes(self, after: int, limit: int, bytes_max: int) -> tuple[list[Sealed], int]:
        """As ``page`` to the end, but none behind the row that exceeds ``bytes_max``. Raises ArchiveBusy."""
        return await self.read(lambda connection: _page_of_bytes(connection, after, limit, bytes_max))

    async def add(self, rows: Sequence[Sealed]) -> None:
        """Take in rows of another archive; of two ends of one item the later stays.

        Raises ArchiveBusy, sqlite3.Error.
        """
        await self.write(lambda connection: self._add(connection, rows))

    async def filled(self) -> None:
        """Nothing is lacking any more. Raises ArchiveBusy, sqlite3.Error."""
        await self.write(lambda connection: _set_meta(connection, (("is_lacking", 0),)))
        self.is_lacking = False

    async def count(self) -> int:
        """How many items are here. Raises ArchiveBusy."""
        return await self.read(_count)

    # On the loop.

    async def _on_thread(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    async def read(self, query: Callable[[sqlite3.Connection], T]) -> T:
        """What ``query`` finds, on the archive's thread. Raises ArchiveBusy."""
        self._check_open()
        if self._reads >= READS_MAX:
            raise ArchiveBusy
        self._reads += 1
        try:
            return await self._on_thread(lambda: query(self._opened()))
        except sqlite3.OperationalError as fault:
            # The disk, or another process with the file open: the state serves on, and the others have the same.
            log.warning("the archive cannot be read action=archive_unread path=%s fault=%s", self._path, fault)
            raise ArchiveBusy(
                f"this node's archive cannot be read now ({fault}); ask another node, or later"
            ) from fault
        finally:
            self._reads -= 1

    async def write(self, change: Callable[[sqlite3.Connection], T]) -> T:
        """Have ``change`` done in a transaction of its own. Raises ArchiveBusy, sqlite3.Error: nothing is changed."""
        self._check_open()
        return await self._on_thread(lambda: self._changed(change))

    def _check_open(self) -> None:
        if self._is_closed:
            # Requests under way outlive the archive while a node stops.
            raise ArchiveBusy("this node stops and has closed its archive; ask another node")

    # On the thread.

    def _opened(self) -> sqlite3.Connection:
        assert self._connection is not None, "open comes first"
        return self._connection

    def _open(self) -> tuple[int, bool]:
        connection = sqlite3.connect(self._path, timeout=BUSY_TIMEOUT_S, isolation_level=None)
        try:
            connection.execute("PRAGMA journal_mode=WAL")
            # In WAL mode NORMAL survives the death of the process; what power loss takes, the state
            # still holds and the backlog writes again.
            connection.execute("PRAGMA synchronous=NORMAL")
            (version,) = connection.execute("PRAGMA user_version").fetchone()
            if version not in (0, SCHEMA_VERSION):
                raise sqlite3.DatabaseError(f"it has schema {version}, this version knows {SCHEMA_VERSION}")
            connection.executescript(SCHEMA)
            connection.execute(f"PRAGMA user_version={SCHEMA_VERSION}")
            meta = dict(connection.execute("SELECT name, value FROM meta").fetchall())
            for each in self._beside:
                each.opened(connection)
        except sqlite3.DatabaseError:
            connection.close()
            raise
        self._connection = connection
        return int(meta.get("archived_index", 0)), bool(meta.get("is_lacking", 0))

    def _close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _store(self, rows: Sequence[Sealed], keys: list[tuple[str]], meta: Iterable[tuple[str, int]]) -> None:
        def change(connection: sqlite3.Connection) -> None:
            connection.executemany("DELETE FROM item WHERE key = ?", keys)
            whole = len(rows) - len(rows) % ROWS_AT_ONCE
            for start in range(0, whole, ROWS_AT_ONCE):
                values = list(chain.from_iterable(rows[start : start + ROWS_AT_ONCE]))
                connection.execute(INSERT + ", ".join([ROW] * ROWS_AT_ONCE), values)
            connection.executemany(INSERT + ROW, rows[whole:])
            for each in self._beside:
                each.stored(connection, rows)
            _set_meta(connection, meta)

        self._changed(change)

    def _add(self, connection: sqlite3.Connection, rows: Sequence[Sealed]) -> None:
        new = [row for row in rows if connection.execute(ADD, row).rowcount]
        for each in self._beside:
            each.stored(connection, new)

    def _changed(self, change: Callable[[sqlite3.Connection], T]) -> T:
        connection = self._opened()
        connection.execute("BEGIN IMMEDIATE")
        try:
            done = change(connection)
            connection.execute("COMMIT")
        finally:
            if connection.in_transaction:
                connection.execute("ROLLBACK")
        return done


def fill(path: Path, rows: Iterable[Sealed]) -> int:
    """Make an archive of these rows, for a node that has not started yet; how many. Raises sqlite3.Error."""
    connection = sqlite3.connect(path, isolation_level=None)
    try:
        connection.executescript(SCHEMA)
        connection.execute(f"PRAGMA user_version={SCHEMA_VERSION}")
        connection.execute("BEGIN")
        counted = 0
        for row in rows:
            connection.execute("INSERT OR REPLACE INTO item VALUES (?, ?, ?, ?, ?, ?, ?)", row)
            counted += 1
        connection.execute("COMMIT")
    finally:
        connection.close()
    path.chmod(0o600)
    return counted


def _newest_row(connection: sqlite3.Connection) -> int:
    (newest,) = connection.execute("SELECT MAX(rowid) FROM item").fetchone()
    return int(newest or 0)


def _page(connection: sqlite3.Connection, after: int, upto: int, limit: int) -> tuple[list[Sealed], int]:
    rows = connection.execute(
        "SELECT rowid, key, state, work_type, grp, node_id, finished_wall_ms, body FROM item "
        "WHERE rowid > ? AND rowid <= ? ORDER BY rowid LIMIT ?",
        (after, upto, limit),
    ).fetchall()
    return [Sealed(*row[1:]) for row in rows], rows[-1][0] if rows else upto


def _page_of_bytes(connection: sqlite3.Connection, after: int, limit: int, bytes_max: int) -> tuple[list[Sealed], int]:
    found, size, last = [], 0, after
    query = "SELECT rowid, key, state, work_type, grp, node_id, finished_wall_ms, body FROM item WHERE rowid > ? "
    for row in connection.execute(query + "ORDER BY rowid LIMIT ?", (after, limit)):
        found.append(Sealed(*row[1:]))
        last, size = row[0], size + len(row[-1])
        if size > bytes_max:
            break
    return found, last


def _set_meta(connection: sqlite3.Connection, meta: Iterable[tuple[str, int]]) -> None:
    connection.executemany("INSERT OR REPLACE INTO meta VALUES (?, ?)", meta)


def _body(connection: sqlite3.Connection, key: str) -> bytes | None:
    found = connection.execute("SELECT body FROM item WHERE key = ?", (key,)).fetchone()
    return None if found is None else bytes(found[0])


def _history(
    connection: sqlite3.Connection, filters: Mapping[str, str], after: tuple[int, str] | None, count: int
) -> tuple[list[bytes], str | None]:
    # Column names come from the fixed set in Archive.history, values only as parameters.
    conditions = [f"{column} = ?{' COLLATE NOCASE' if column == 'node_id' else ''}" for column in filters]
    values: list[Any] = list(filters.values())
    if filters.get("work_type") == "plan":
        # Few among many, and often asked for. An index of them is only used for a word that stands in the statement.
        conditions.append("work_type = 'plan'")
    if after is not None:
        conditions.append("(finished_wall_ms, key) < (?, ?)")
        values += after
    where = f"WHERE {' AND '.join(conditions)}" if conditions else ""
    rows = connection.execute(
        f"SELECT finished_wall_ms, key, body FROM item {where} ORDER BY finished_wall_ms DESC, key DESC LIMIT ?",
        (*values, count + 1),
    ).fetchall()
    more = f"{rows[count - 1][0]}~{rows[count - 1][1]}" if len(rows) > count else None
    return [bytes(body) for _, _, body in rows[:count]], more


def _count(connection: sqlite3.Connection) -> int:
    (count,) = connection.execute("SELECT COUNT(*) FROM item").fetchone()
    return int(count)


def parse_cursor(cursor: str) -> tuple[int, str]:
    finished, separator, key = cursor.partition("~")
    if not separator or not key or not CURSOR_TIME.fullmatch(finished):
        raise BadCursor(f"cursor {cursor!r} is not one that this list gave; begin again without a cursor")
    return int(finished), key
