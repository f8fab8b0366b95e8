"""The archive's database as compressed blocks of rows, for backups.

Every table is copied with its definition and its rowids, so a restored database equals the original and is migrated
like one. Only the tables of ``kinds`` are left out, which are filled again.

A table is divided into *ranges* of its rowid. ``backup_range`` remembers the hashes of each range's blocks, and
triggers delete that row when the range changes. So a backup reads only the ranges that changed since the one before.
"""

from __future__ import annotations

import hashlib
import sqlite3
import struct
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import msgpack

from ringraft.archive import kinds
from ringraft.archive.row import ArchiveRow
from ringraft.archive.store import create_file

RANGE_BITS: Final = 12
"""A range has 4096 rowids. A table without rowids is divided by its first key column if that is an integer."""
BITS_BY_COLUMN: Final = {"at_wall_ms": 19, "minute": 8, "hour": 0}
"""Ranges of about 9 minutes, 4 hours and one hour."""
BLOCK_BYTES: Final = 2 << 20
"""A block ends with the row that takes it over this size, before compression."""
BLOCK_BYTES_MAX: Final = 256 << 20
LEVEL: Final = 3
ITEMS: Final = struct.Struct("<I")
"""A block starts with the number of archived items in it."""
HASH_BYTES: Final = 32
LEFT_OUT: Final = (*kinds.TABLES, "backup_range")
LOCAL_META: Final = ("archived_index", "is_lacking", "restored_index", "tracked_schema")
"""These describe one voter's file, and are not restored."""


class BadBlock(Exception):
    """A block or a table's definition is malformed."""


@dataclass(frozen=True, slots=True)
class Table:
    name: str
    columns: tuple[str, ...]
    divided_by: str | None
    """None if the whole table is one range."""
    bits: int

    def range_of(self, row: str) -> str:
        """SQL for the number of the range of a trigger's ``NEW`` or ``OLD`` row."""
        return "0" if self.divided_by is None else f"{row}.{_quoted(self.divided_by)} >> {self.bits}"


Range = tuple[Table, int]


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _definitions(connection: sqlite3.Connection) -> list[tuple[str, str, str]]:
    sql = "SELECT type, tbl_name, sql FROM sqlite_master WHERE type IN ('table', 'index') AND name NOT GLOB 'sqlite_*'"
    return [row for row in connection.execute(f"{sql} ORDER BY type DESC, name") if row[1] not in LEFT_OUT]


def _tables(connection: sqlite3.Connection) -> Iterator[Table]:
    for kind, name, sql in _definitions(connection):
        if kind != "table":
            continue
        info = connection.execute("SELECT name, upper(type), pk FROM pragma_table_info(?)", (name,)).fetchall()
        columns, key = tuple(row[0] for row in info), sorted((row for row in info if row[2]), key=lambda row: row[2])
        integer = key[0][0] if key and key[0][1] == "INTEGER" else None
        if "WITHOUT" in sql.rpartition(")")[2].upper() or (integer is not None and len(key) == 1):
            yield Table(name, columns, integer, BITS_BY_COLUMN.get(integer or "", RANGE_BITS))
        else:
            yield Table(name, ("rowid", *columns), "rowid", RANGE_BITS)


def schema(connection: sqlite3.Connection) -> bytes:
    """The statements that create the tables and their indexes."""
    packed: bytes = msgpack.packb([sql for _, _, sql in _definitions(connection)])
    return packed


def ranges(connection: sqlite3.Connection) -> list[Range]:
    """The ranges that have rows."""
    spans: list[Range] = []
    for table in _tables(connection):
        if table.divided_by is None:
            spans.append((table, 0))
            continue
        column, low = _quoted(table.divided_by), -(1 << 63)
        sql = f"SELECT MIN({column}) FROM {_quoted(table.name)} WHERE {column} >= ?"
        while low < 1 << 63 and (first := connection.execute(sql, (low,)).fetchone()[0]) is not None:
            spans.append((table, first >> table.bits))
            low = (spans[-1][1] + 1) << table.bits
    return spans


def blocks(connection: sqlite3.Connection, table: Table, number: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the SHA-256 and the content of each of a range's blocks."""
    sql = f"SELECT {', '.join(map(_quoted, table.columns))} FROM {_quoted(table.name)}"
    if table.divided_by is None:
        rows = connection.execute(sql)
    else:
        bounds = (number << table.bits, ((number + 1) << table.bits) - 1)
        rows = connection.execute(f"{sql} WHERE {_quoted(table.divided_by)} BETWEEN ? AND ?", bounds)
    pack = msgpack.Packer().pack
    while True:
        packed, count = bytearray(pack((table.name, table.columns))), 0
        for row in rows:
            packed += pack(row)
            count += 1
            if len(packed) >= BLOCK_BYTES:
                break
        if not count:
            return
        content = ITEMS.pack(count if table.name == "item" else 0) + zlib.compress(packed, LEVEL)
        yield hashlib.sha256(content).digest(), content


def items_in(block: bytes) -> int:
    return int.from_bytes(block[: ITEMS.size], "little")


# Remembering what has been read.


def watch(connection: sqlite3.Connection, wanted: Iterable[Range]) -> None:
    """Notice from now on if these ranges change. Any change of the schema, or a VACUUM, starts all anew."""
    if not _is_watched(connection):
        _create_triggers(connection)
        connection.execute("REPLACE INTO meta VALUES ('tracked_schema', ?)", _schema_version(connection))
    rows = ((table.name, number) for table, number in wanted)
    connection.executemany("INSERT OR IGNORE INTO backup_range VALUES (?, ?, NULL)", rows)


def _schema_version(connection: sqlite3.Connection) -> tuple[int]:
    return (connection.execute("PRAGMA schema_version").fetchone()[0],)


def _is_watched(connection: sqlite3.Connection) -> bool:
    tracked = connection.execute("SELECT value FROM meta WHERE name = 'tracked_schema'").fetchone()
    return bool(tracked == _schema_version(connection))


def _create_triggers(connection: sqlite3.Connection) -> None:
    sql = "SELECT name FROM sqlite_master WHERE type = 'trigger' AND name GLOB 'backup_*'"
    for (name,) in connection.execute(sql).fetchall():
        connection.execute(f"DROP TRIGGER {_quoted(name)}")
    connection.execute(
        "CREATE TABLE IF NOT EXISTS backup_range "
        "(name TEXT, number INTEGER, hashes BLOB, PRIMARY KEY (name, number)) WITHOUT ROWID"
    )
    connection.execute("DELETE FROM backup_range")
    for table in list(_tables(connection)):
        for event, rows in (("INSERT", ("NEW",)), ("UPDATE", ("OLD", "NEW")), ("DELETE", ("OLD",))):
            forget = f"DELETE FROM backup_range WHERE name = '{table.name}' AND number = "
            body = "".join(f"{forget}{table.range_of(row)}; " for row in rows)
            name = _quoted(f"backup_{event.lower()}_{table.name}")
            connection.execute(f"CREATE TRIGGER {name} AFTER {event} ON {_quoted(table.name)} BEGIN {body}END")


def unchanged(connection: sqlite3.Connection) -> dict[tuple[str, int], list[bytes]]:
    """The hashes of the blocks of the ranges that have not changed since they were read, by table and number."""
    if not _is_watched(connection):
        return {}
    rows = connection.execute("SELECT name, number, hashes FROM backup_range WHERE hashes IS NOT NULL")
    return {
        (name, number): [hashes[at : at + HASH_BYTES] for at in range(0, len(hashes), HASH_BYTES)]
        for name, number, hashes in rows
    }


def remember(connection: sqlite3.Connection, table: Table, number: int, hashes: Sequence[bytes]) -> None:
    """Record a range's blocks, unless it has changed since ``watch``."""
    sql = "UPDATE backup_range SET hashes = ? WHERE name = ? AND number = ?"
    connection.execute(sql, (b"".join(hashes), table.name, number))


# Restoring.


def restore(path: Path, packed_schema: bytes, contents: Iterable[bytes]) -> int:
    """Create the archive of a node that has not started yet, and return its number of items.

    Raises BadBlock, sqlite3.Error.
    """
    try:
        statements = [(sql.split()[1].upper() == "TABLE", sql) for sql in msgpack.unpackb(packed_schema)]
    except (ValueError, TypeError, AttributeError, IndexError, msgpack.UnpackException) as error:
        raise BadBlock(f"the definitions of the tables are malformed: {error!r}") from error
    if not all(sql.startswith(("CREATE TABLE ", "CREATE INDEX ", "CREATE UNIQUE INDEX ")) for _, sql in statements):
        raise BadBlock("a definition is neither that of a table nor that of an index")
    with create_file(path) as connection:
        for sql in (sql for is_table, sql in statements if is_table):
            connection.execute(sql)
        for content in contents:
            _insert(connection, content)
        for sql in (sql for is_table, sql in statements if not is_table):
            connection.execute(sql)
        connection.executemany("DELETE FROM meta WHERE name = ?", zip(LOCAL_META))
        return int(connection.execute("SELECT COUNT(*) FROM item").fetchone()[0])


def inflated(compressed: bytes) -> bytes:
    """Raises BadBlock."""
    inflater = zlib.decompressobj()
    try:
        data = inflater.decompress(compressed, BLOCK_BYTES_MAX)
    except zlib.error as error:
        raise BadBlock(f"a block cannot be decompressed: {error}") from error
    if not inflater.eof:
        raise BadBlock(f"a block is cut short, or larger than {BLOCK_BYTES_MAX} bytes")
    return data


def item_rows(contents: Iterable[bytes]) -> Iterator[ArchiveRow]:
    """Yield the archived items in these blocks. Raises BadBlock."""
    for content in filter(items_in, contents):
        with _unpacking(content) as rows:
            rows.skip()
            yield from (ArchiveRow(*columns) for _rowid, *columns in rows)


def _insert(connection: sqlite3.Connection, content: bytes) -> None:
    with _unpacking(content) as rows:
        name, columns = rows.unpack()
        target = f"{_quoted(name)} ({', '.join(map(_quoted, columns))})"
        connection.executemany(f"INSERT INTO {target} VALUES ({', '.join('?' * len(columns))})", rows)


@contextmanager
def _unpacking(content: bytes) -> Iterator[Any]:
    """Give the unpacker of a block, which has the table's name and columns, and then the rows. Raises BadBlock."""
    rows = msgpack.Unpacker(use_list=False, max_buffer_size=BLOCK_BYTES_MAX, max_ext_len=0)
    try:
        rows.feed(inflated(content[ITEMS.size :]))
        yield rows
    except (ValueError, TypeError, AttributeError, msgpack.UnpackException) as error:
        raise BadBlock(f"a block of rows is malformed: {error!r}") from error
