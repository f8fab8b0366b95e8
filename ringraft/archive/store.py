"""The archive of finished items: the SQLite database ``state.db``.

One thread writes. Reads have their own threads and connections, so a slow query never delays a result.

An item is read from here only after it has left the state machine. A crash loses at most the rows not yet written.
The state keeps those items for ``queue.retention_s``, so the backlog writes them after the restart.
"""

from __future__ import annotations

import asyncio
import logging
import re
import sqlite3
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from itertools import chain, islice
from pathlib import Path
from typing import Protocol, TypeVar

import msgpack

from ringraft.archive import kinds
from ringraft.archive.row import ArchiveRow
from ringraft.responses.work import WorkItem
from ringraft.state.fields import CodecError
from ringraft.state.model import LOOP_PREFIX

T = TypeVar("T")

ARCHIVE_FILE = "state.db"
SCHEMA_VERSION = 1
SQLITE_MIN = (3, 31)
"""The oldest SQLite that every statement must work with. Ubuntu 20.04 has it."""
STALL_S = 60.0
"""A write that takes longer than this makes the archive unhealthy."""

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

ROWS_AT_ONCE = 128
"""The most rows per INSERT statement. SQLite before 3.32 allows 999 parameters.

After each statement the thread has to take the GIL back from a busy event loop, so one statement per row takes three
times as long.
"""

INSERT = "INSERT OR REPLACE INTO item VALUES "
ROW = "(?, ?, ?, ?, ?, ?, ?)"

ADD = (
    f"INSERT INTO item VALUES {ROW} ON CONFLICT (key) DO UPDATE SET state = excluded.state, "
    "work_type = excluded.work_type, grp = excluded.grp, node_id = excluded.node_id, "
    "finished_wall_ms = excluded.finished_wall_ms, body = excluded.body "
    "WHERE excluded.finished_wall_ms > item.finished_wall_ms"
)

IS_FIRST_STEP = (
    "instr(body, ?) AND NOT EXISTS (SELECT 1 FROM item AS first WHERE first.key = lower(item.grp) "
    "AND first.key != item.key AND first.work_type = 'plan' AND instr(first.body, ?))"
)
"""Selects the first steps of one planner's plans. The group of a later step is the id of an earlier one.

Both parameters are the ``planner`` entry of a config as msgpack, which a body contains verbatim.
"""

READERS = 3
"""Threads that read. With several, a long search does not delay the lookup of an item."""
READS_MAX = 64
"""Maximum number of reads that run or wait. Further reads are refused."""
WAL_BYTES_KEPT = 64 << 20
"""The write-ahead log grows while a backup reads, and is then cut back to this size."""
FREE_PAGES_KEPT = 4096
"""So many free pages, 16 MiB, stay in the file for the next items."""
RETURNED_AT_ONCE = 1024
"""Free pages that one transaction returns to the file system."""

WHOLE_WAIT_S = 2.0
"""A read waits this long for an incomplete archive to be filled, and is then refused."""

HISTORY_LIMIT_MAX = 1000
BACKFILL_ROWS = 1000

log = logging.getLogger(__name__)

CURSOR_TIME = re.compile(r"-?[0-9]{1,18}")

BUSY_TIMEOUT_S = 5.0
"""Longest time that a write waits for another process, such as a sqlite3 shell, to release its lock."""


class ArchiveBusy(Exception):
    """The archive cannot be read now, usually because too many reads are queued. The API answers 429."""

    def __init__(self, message: str | None = None) -> None:
        super().__init__(message or f"{READS_MAX} archive reads are already queued; retry later")


class ArchiveUnavailable(Exception):
    """``state.db`` cannot be opened now, and nothing says that it is damaged."""

    CODES = (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_BUSY)
    """A full disk gives any of the first three, depending on the file that SQLite needs."""

    def __init__(self, path: Path, fault: str) -> None:
        super().__init__(
            f"the archive {path} cannot be opened now ({fault}); keep it, and free up space on its disk; "
            "if there is room, check the disk, the file's permissions and other programs that have it open"
        )


class HistoryIncomplete(ArchiveBusy):
    """This voter has not yet copied from the others what a read needs."""

    def __init__(self, fault: str | None = None) -> None:
        reason = f" ({fault})" if fault else ""
        super().__init__(
            f"this voter is still copying the history from the other voters{reason}; use another, or retry later"
        )


class ArchiveDamaged(Exception):
    """``state.db`` cannot be opened. The message names the file and the next step."""

    def __init__(self, path: Path, fault: str) -> None:
        super().__init__(
            f"the archive {path} cannot be opened ({fault}); move it away to start with an empty archive; "
            "this node will then lack only the finished items older than queue.retention_s"
        )


class BadCursor(Exception):
    """The cursor was not returned by ``history``."""


def sqlite_fault() -> str | None:
    """The reason why a voter cannot run with this Python's SQLite, or None."""
    if sqlite3.sqlite_version_info >= SQLITE_MIN:
        return None
    return (
        f"a voter needs SQLite {'.'.join(map(str, SQLITE_MIN))} or newer, and this Python has "
        f"{sqlite3.sqlite_version}; upgrade libsqlite3, or use a Python from uv or conda, which has its own"
    )


class DerivedTables(Protocol):
    """Tables in the same database that are derived from archived items. Called on the writing thread."""

    def opened(self, connection: sqlite3.Connection) -> None:
        """Create or migrate the tables. This may read the whole archive."""
        ...

    def stored(self, connection: sqlite3.Connection, rows: Sequence[ArchiveRow]) -> None:
        """Process rows that were inserted in the open transaction."""
        ...


class Snapshot:
    """The database as of one moment, for a series of reads on a thread of their own."""

    def __init__(self, connect: Callable[[], sqlite3.Connection]) -> None:
        self._connect = connect
        self._connection: sqlite3.Connection | None = None
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="ringraft-backup")

    async def read(self, query: Callable[[sqlite3.Connection], T]) -> T:
        """The first read fixes the moment. Raises sqlite3.Error."""
        return await asyncio.get_running_loop().run_in_executor(self._thread, lambda: query(self._begun()))

    def _begun(self) -> sqlite3.Connection:
        if self._connection is None:
            self._connection = self._connect()
            self._connection.execute("BEGIN")
        return self._connection

    def close(self) -> None:
        self._thread.submit(lambda: None if self._connection is None else self._connection.close())
        self._thread.shutdown(wait=False)


class Archive:
    """Finished items by id and by finish time. Only ``folding`` removes old ones."""

    def __init__(
        self, path: Path, *, render_body: Callable[[bytes], WorkItem], derived: Sequence[DerivedTables] = ()
    ) -> None:
        """``render_body`` renders the body of a row."""
        self._path = path
        self._render_body = render_body
        self._derived = derived
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="ringraft-archive")
        self._connection: sqlite3.Connection | None = None
        self._readers = ThreadPoolExecutor(max_workers=READERS, thread_name_prefix="ringraft-archive-read")
        self._idle: list[sqlite3.Connection] = []
        self._reads = 0
        self._is_closed = False
        self._error: str | None = None
        self._storing_since_s: float | None = None
        self.archived_index = 0
        """Every item that finished at or before this log index is archived, unless ``is_lacking`` is set."""
        self._whole = asyncio.Event()
        self._whole.set()
        self._restored_index = 0
        self.lacks_until = 0
        """While ``is_lacking`` is set: the log index up to which items may be missing."""
        self.copied_share = 0.0
        self.copy_fault: str | None = None
        """How far the copying of the missing items has come, and why it is stuck."""
        self.used_bytes = 0
        """The size of the database without its free pages, as of the last ``tidy``."""
        self.file_bytes = 0
        """The same with the free pages and the write-ahead log."""

    @property
    def is_lacking(self) -> bool:
        """True if items may have been retired before this node received the log. Other voters' archives have them."""
        return not self._whole.is_set()

    def skip_to(self, index: int) -> None:
        """Note that a snapshot has replaced the log up to ``index``. Items may have finished and left in that part."""
        if index > max(self.archived_index, self._restored_index):
            self._whole.clear()
        self.lacks_until = index

    async def wait_whole(self, timeout_s: float | None) -> None:
        """Raises HistoryIncomplete if items are still missing after that time."""
        if self.is_lacking:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._whole.wait(), timeout_s)
        self._check_whole()

    def _check_whole(self) -> None:
        if self.is_lacking:
            raise HistoryIncomplete(self.copy_fault)

    @property
    def fault(self) -> str | None:
        """The reason why finished items are not being stored, or None."""
        if self._storing_since_s is not None and (took_s := time.monotonic() - self._storing_since_s) > STALL_S:
            return f"a write to {self._path} has not ended after {took_s:.0f} s"
        return self._error and f"{self._path} cannot be written: {self._error}"

    async def open(self) -> None:
        """Open or create the database. Raises ArchiveDamaged, ArchiveUnavailable."""
        try:
            meta = await self._on_thread(self._open)
        except (sqlite3.DatabaseError, CodecError) as fault:
            self._thread.shutdown(wait=True)
            # The low byte of an extended result code is its primary code.
            if getattr(fault, "sqlite_errorcode", 0) & 0xFF in ArchiveUnavailable.CODES:
                raise ArchiveUnavailable(self._path, str(fault)) from fault
            raise ArchiveDamaged(self._path, str(fault)) from fault
        self.archived_index = meta.get("archived_index", 0)
        self._restored_index = meta.get("restored_index", 0)
        if meta.get("is_lacking"):
            self._whole.clear()

    async def close(self) -> None:
        """Finish the queued operations and close the database. Later operations are refused."""
        self._is_closed = True
        await asyncio.to_thread(self._readers.shutdown)
        await self._on_thread(self._close)
        self._thread.shutdown(wait=True)

    async def store(self, items: Sequence[ArchiveRow], reopened: Sequence[str], through: int) -> None:
        """Insert finished items, delete retried ones and advance ``archived_index``, in one transaction.

        Raises sqlite3.Error, in which case nothing is stored.
        """
        keys = [(work_id.lower(),) for work_id in reopened]
        is_lacking = self.is_lacking
        self._storing_since_s = time.monotonic()
        try:
            await self._on_thread(lambda: self._store(items, keys, through, is_lacking))
        except Exception as error:
            self._error = str(error) or type(error).__name__
            raise
        finally:
            self._storing_since_s = None
        self.archived_index, self._error = through, None

    async def item(self, work_id: str) -> WorkItem | None:
        """The item as it was when it became final. Raises ArchiveBusy."""
        body = await self.read_present(lambda connection: _body(connection, work_id.lower()))
        return None if body is None else self._render_body(body)

    async def history(
        self,
        *,
        state: str | None = None,
        work_type: str | None = None,
        group: str | None = None,
        node_id: str | None = None,
        cursor: str | None = None,
        limit: int = 100,
    ) -> tuple[list[WorkItem], str | None]:
        """Return finished items, most recently finished first, and the cursor of the next page.

        ``node_id`` is the node of the last grant. Raises ArchiveBusy, BadCursor.
        """
        wanted = kinds.Filter(group, work_type, state, node_id)
        after = parse_cursor(cursor) if cursor is not None else None
        count = max(1, min(limit, HISTORY_LIMIT_MAX))
        bodies, following = await self.read(
            lambda connection: _page_of(connection, kinds.newest(connection, wanted, count + 1, before=after), count)
        )
        return [self._render_body(body) for body in bodies], following

    async def plans(
        self,
        planner: str,
        *,
        cursor: str | None,
        limit: int,
        prefix: str = "",
        is_wanted: Callable[[WorkItem], bool] | None = None,
    ) -> tuple[list[WorkItem], str | None]:
        """The first item of each multi-step job that ``planner`` (such as ``gauntlet``) ran, paged like ``history``.

        Their lower-case ids start with ``prefix``. ``is_wanted`` runs on a reading thread. Its answer for one plan of a
        loop stands for all, because an endless loop leaves a gate for each generation. Raises ArchiveBusy, BadCursor.
        """
        after = parse_cursor(cursor) if cursor is not None else None
        marker = msgpack.packb("planner") + msgpack.packb(planner)

        answers: dict[str, bool] = {}

        def is_listed(key: str, body: bytes) -> bool:
            loop_or_plan = key.partition(".")[0] if key.startswith(LOOP_PREFIX) else key
            if loop_or_plan not in answers:
                answers[loop_or_plan] = is_wanted is None or is_wanted(self._render_body(body))
            return answers[loop_or_plan]

        def read_page(connection: sqlite3.Connection) -> tuple[list[bytes], str | None]:
            with closing(_first_steps(connection, marker, prefix, after)) as rows:
                wanted = ((wall_ms, key) for wall_ms, key, body in rows if is_listed(key, body))
                places = list(islice(wanted, limit + 1))
            return _page_of(connection, places, limit)

        bodies, following = await self.read(read_page)
        return [self._render_body(body) for body in bodies], following

    async def add(self, rows: Sequence[ArchiveRow]) -> None:
        """Insert rows from another voter's archive. If an item finished twice, the later row wins.

        Raises ArchiveBusy, sqlite3.Error.
        """
        await self.write(lambda connection: self._add(connection, rows))

    async def filled(self) -> None:
        """Record that the items which this archive lacked have been copied. Raises ArchiveBusy, sqlite3.Error."""
        # First, so that a snapshot which arrives during the write sets it again.
        self._whole.set()
        self.copied_share, self.copy_fault = 0.0, None
        await self.write(lambda connection: _set_meta(connection, (("is_lacking", 0),)))

    async def count(self) -> int:
        """Return the number of archived items. Raises ArchiveBusy."""
        return await self.read_present(_count)

    async def tidy(self) -> bool:
        """Do a short step of housekeeping, and return whether more is left. Raises ArchiveBusy, sqlite3.Error."""
        is_filled = await self.write(kinds.fill_some)
        self._check_open()
        has_more, self.used_bytes, self.file_bytes = await self._on_thread(self._shrink)
        return has_more or not is_filled

    @asynccontextmanager
    async def snapshot(self) -> AsyncIterator[Snapshot]:
        """Raises ArchiveBusy, sqlite3.Error."""
        await self.wait_whole(WHOLE_WAIT_S)
        self._check_open()
        with closing(Snapshot(self._reader)) as snapshot:
            await snapshot.read(lambda connection: _body(connection, ""))
            self._check_whole()
            yield snapshot

    # These methods run on the event loop.

    async def _on_thread(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    async def read(self, query: Callable[[sqlite3.Connection], T]) -> T:
        """Run ``query`` on another thread. It sees the database as of one moment.

        Raises ArchiveBusy, also while the archive is incomplete.
        """
        await self.wait_whole(WHOLE_WAIT_S)
        return await self.read_present(query)

    async def read_present(self, query: Callable[[sqlite3.Connection], T]) -> T:
        """Like ``read``, for a caller that concludes nothing from the absence of a row."""
        self._check_open()
        if self._reads >= READS_MAX:
            raise ArchiveBusy
        self._reads += 1
        try:
            return await asyncio.get_running_loop().run_in_executor(self._readers, self._read, query)
        except sqlite3.OperationalError as fault:
            # A disk error, or another process holds a lock. The node keeps serving, and other voters have the rows.
            log.warning("the archive cannot be read action=archive_unread path=%s fault=%s", self._path, fault)
            raise ArchiveBusy(
                f"this node's archive cannot be read now ({fault}); try another node, or retry later"
            ) from fault
        finally:
            self._reads -= 1

    async def write(self, change: Callable[[sqlite3.Connection], T]) -> T:
        """Run ``change`` in its own transaction. Raises ArchiveBusy or sqlite3.Error, and then changes nothing."""
        self._check_open()
        return await self._on_thread(lambda: self._changed(change))

    def _check_open(self) -> None:
        if self._is_closed:
            # During shutdown, requests in flight can outlive the archive.
            raise ArchiveBusy("this node is stopping and has closed its archive; try another node")

    # These methods run on the reading threads.

    def _reader(self) -> sqlite3.Connection:
        connection = sqlite3.connect(self._path, timeout=BUSY_TIMEOUT_S, isolation_level=None, check_same_thread=False)
        connection.execute("PRAGMA query_only = ON")
        return connection

    def _read(self, query: Callable[[sqlite3.Connection], T]) -> T:
        try:
            connection = self._idle.pop()
        except IndexError:
            connection = self._reader()
        try:
            connection.execute("BEGIN")
            result = query(connection)
            connection.execute("COMMIT")
        except BaseException:
            connection.close()
            raise
        self._idle.append(connection)
        return result

    # These methods run on the writing thread.

    def _opened(self) -> sqlite3.Connection:
        assert self._connection is not None, "the archive is not open"
        return self._connection

    def _open(self) -> dict[str, int]:
        connection = sqlite3.connect(self._path, timeout=BUSY_TIMEOUT_S, isolation_level=None)
        try:
            # This has an effect only on a new file. An older one uses its free pages again, and does not shrink.
            connection.execute("PRAGMA auto_vacuum=INCREMENTAL")
            connection.execute("PRAGMA journal_mode=WAL")
            connection.execute(f"PRAGMA journal_size_limit={WAL_BYTES_KEPT}")
            # Without this, a row that REPLACE deletes fires no trigger.
            connection.execute("PRAGMA recursive_triggers=ON")
            # In WAL mode, NORMAL survives a process crash. Rows lost in a power failure are still in the state, and the
            # backlog writes them again.
            connection.execute("PRAGMA synchronous=NORMAL")
            (version,) = connection.execute("PRAGMA user_version").fetchone()
            if version not in (0, SCHEMA_VERSION):
                raise sqlite3.DatabaseError(f"it has schema {version}, and this release supports {SCHEMA_VERSION}")
            connection.executescript(SCHEMA)
            connection.execute(f"PRAGMA user_version={SCHEMA_VERSION}")
            meta = dict(connection.execute("SELECT name, value FROM meta").fetchall())
            kinds.create(connection, meta.get("archived_index", 0))
            for each in self._derived:
                each.opened(connection)
        except BaseException:
            connection.close()
            raise
        self._connection = connection
        return meta

    def _shrink(self) -> tuple[bool, int, int]:
        """Return some free pages to the file system. Returns whether more can be, and the two sizes."""
        connection = self._opened()

        def pragma(name: str) -> int:
            return int(connection.execute(f"PRAGMA {name}").fetchone()[0])

        spare = pragma("freelist_count") - FREE_PAGES_KEPT if pragma("auto_vacuum") else 0
        if spare > 0:
            connection.executescript(f"PRAGMA incremental_vacuum({min(spare, RETURNED_AT_ONCE)})")
        pages, page_bytes, wal = pragma("page_count"), pragma("page_size"), Path(f"{self._path}-wal")
        wal_bytes = wal.stat().st_size if wal.exists() else 0
        return spare > RETURNED_AT_ONCE, (pages - pragma("freelist_count")) * page_bytes, pages * page_bytes + wal_bytes

    def _close(self) -> None:
        while self._idle:
            self._idle.pop().close()
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _store(self, rows: Sequence[ArchiveRow], keys: list[tuple[str]], through: int, is_lacking: bool) -> None:
        def change(connection: sqlite3.Connection) -> None:
            connection.executemany("DELETE FROM item WHERE key = ?", keys)
            _insert(connection, rows)
            for each in self._derived:
                each.stored(connection, rows)
            _set_meta(connection, (("archived_index", through), ("is_lacking", int(is_lacking))))
            kinds.note_stored(connection, through)

        self._changed(change)

    def _add(self, connection: sqlite3.Connection, rows: Sequence[ArchiveRow]) -> None:
        new = [row for row in rows if connection.execute(ADD, row).rowcount]
        for each in self._derived:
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


def backfill(
    connection: sqlite3.Connection, table: DerivedTables, marker: str, where: str = "1", version: int = 1
) -> None:
    """Fill a derived ``table`` from the archived rows that match ``where``, once per ``version``.

    ``marker`` is the key in the ``meta`` table that records the version.
    """
    if connection.execute("SELECT value FROM meta WHERE name = ?", (marker,)).fetchone() == (version,):
        return
    connection.execute("BEGIN IMMEDIATE")
    try:
        rows = connection.execute(f"SELECT * FROM item WHERE {where}")
        while batch := rows.fetchmany(BACKFILL_ROWS):
            table.stored(connection, [ArchiveRow(*row) for row in batch])
        _set_meta(connection, ((marker, version),))
        connection.execute("COMMIT")
    finally:
        if connection.in_transaction:
            connection.execute("ROLLBACK")


@contextmanager
def create_file(path: Path) -> Iterator[sqlite3.Connection]:
    """Create an empty database for a node that has not started yet. The block is one transaction."""
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        path.chmod(0o600)
        connection.execute("PRAGMA auto_vacuum=INCREMENTAL")
        connection.execute(f"PRAGMA user_version={SCHEMA_VERSION}")
        connection.execute("BEGIN")
        yield connection
        connection.execute("COMMIT")


def fill(path: Path, rows: Iterable[ArchiveRow]) -> int:
    """Create an archive that has only items, and return their number. Raises sqlite3.Error."""
    with create_file(path) as connection:
        for statement in SCHEMA.split(";"):
            connection.execute(statement)
        return connection.executemany(INSERT + ROW, rows).rowcount


def mark_restored(path: Path, index: int) -> None:
    """Record that the archive and the state at ``index`` are of one backup, so no other voter has more."""
    with closing(sqlite3.connect(path)) as connection, connection:
        _set_meta(connection, (("restored_index", index),))


def is_incomplete(path: Path) -> bool:
    """Whether a stopped voter's archive is unreadable, or was still being copied from the others."""
    # With these options SQLite creates and changes no file.
    options = "mode=ro&readonly_shm=1" if Path(f"{path}-wal").exists() else "immutable=1"
    try:
        with closing(sqlite3.connect(f"{path.absolute().as_uri()}?{options}", uri=True)) as connection:
            return bool(connection.execute("SELECT 1 FROM meta WHERE name = 'is_lacking' AND value").fetchall())
    except sqlite3.Error:
        return True


def last_position(connection: sqlite3.Connection) -> int:
    return int(connection.execute("SELECT MAX(rowid) FROM item").fetchone()[0] or 0)


def rows_after(connection: sqlite3.Connection, after: int, limit: int, bytes_max: int) -> tuple[list[ArchiveRow], int]:
    page, size, last = [], 0, after
    query = "SELECT rowid, key, state, work_type, grp, node_id, finished_wall_ms, body FROM item WHERE rowid > ? "
    for row in connection.execute(query + "ORDER BY rowid LIMIT ?", (after, limit)):
        page.append(ArchiveRow(*row[1:]))
        last, size = row[0], size + len(row[-1])
        if size > bytes_max:
            break
    return page, last


def _insert(connection: sqlite3.Connection, rows: Sequence[ArchiveRow]) -> None:
    """Each statement has a power of two of rows, so that there are few statements to compile and to cache."""
    start, count = 0, ROWS_AT_ONCE
    while start < len(rows):
        while start + count > len(rows):
            count //= 2
        values = list(chain.from_iterable(rows[start : start + count]))
        connection.execute(INSERT + ", ".join([ROW] * count), values)
        start += count


def _set_meta(connection: sqlite3.Connection, meta: Iterable[tuple[str, int]]) -> None:
    connection.executemany("INSERT OR REPLACE INTO meta VALUES (?, ?)", meta)


def _body(connection: sqlite3.Connection, key: str) -> bytes | None:
    found = connection.execute("SELECT body FROM item WHERE key = ?", (key,)).fetchone()
    return None if found is None else bytes(found[0])


def _first_steps(
    connection: sqlite3.Connection, marker: bytes, prefix: str, before: kinds.Place | None
) -> sqlite3.Cursor:
    older = "AND (finished_wall_ms, key) < (?, ?)" if before else ""
    return connection.execute(
        f"SELECT finished_wall_ms, key, body FROM item WHERE work_type = 'plan' AND substr(key, 1, ?) = ? "
        f"AND {IS_FIRST_STEP} {older} ORDER BY finished_wall_ms DESC, key DESC",
        (len(prefix), prefix, marker, marker, *(before or ())),
    )


def _page_of(connection: sqlite3.Connection, places: list[kinds.Place], count: int) -> tuple[list[bytes], str | None]:
    """The bodies of the first ``count`` places, and the cursor of the next page if there are more."""
    more = "~".join(map(str, places[count - 1])) if len(places) > count else None
    return [body for _, key in places[:count] if (body := _body(connection, key)) is not None], more


def _count(connection: sqlite3.Connection) -> int:
    if kinds.is_filled(connection):
        return sum(kinds.totals(connection, kinds.ALL_GROUPS).values())
    (count,) = connection.execute("SELECT COUNT(*) FROM item").fetchone()
    return int(count)


def parse_cursor(cursor: str) -> tuple[int, str]:
    finished, separator, key = cursor.partition("~")
    if not separator or not key or not CURSOR_TIME.fullmatch(finished):
        raise BadCursor(f"cursor {cursor!r} was not returned by this list; start again without a cursor")
    return int(finished), key
