"""Finds and counts archived items by *kind* (work type and state) without reading them.

``item_kind`` serves as an index of ``item``, and ``kind_total`` counts its rows by group. Triggers keep both current.
They are tables because SQLite builds a real index in one transaction, which would keep a large archive of an earlier
release from storing results for minutes. These are filled in steps, and until then the queries read ``item``.
"""

from __future__ import annotations

import heapq
import sqlite3
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final

TABLES: Final = ("item_kind", "kind_total", "kind_fill")
NO_GROUP: Final = ""
ALL_GROUPS: Final = b""
"""In ``kind_total``, the ``grp`` of the rows that count all items. It sorts after every name."""
FILLED_AT_ONCE: Final = 2000
"""Rows per step of the filling. Results wait for at most one."""
ROW_COST: Final = 10
"""About so many rows of ``item_kind`` can be read in the time of one of ``item``."""

_COLUMNS: Final = "{0}work_type, {0}state, {0}finished_wall_ms, {0}key, COALESCE({0}grp, ''), {0}node_id".format
_OF_OLD: Final = "work_type = OLD.work_type AND state = OLD.state"
_LIST: Final = f"INSERT INTO item_kind VALUES ({_COLUMNS('NEW.')});"
_UNLIST: Final = f"DELETE FROM item_kind WHERE {_OF_OLD} AND finished_wall_ms = OLD.finished_wall_ms AND key = OLD.key;"
_COUNT: Final = (
    "INSERT INTO kind_total VALUES ({}, NEW.work_type, NEW.state, 1) "
    "ON CONFLICT (grp, work_type, state) DO UPDATE SET count = count + 1;"
).format
_UNCOUNT: Final = (
    f"UPDATE kind_total SET count = count - 1 WHERE grp = {{0}} AND {_OF_OLD}; "
    f"DELETE FROM kind_total WHERE grp = {{0}} AND {_OF_OLD} AND count = 0;"
).format
SCHEMA: Final = f"""
BEGIN IMMEDIATE;
DROP TABLE IF EXISTS item_kind;
DROP TABLE IF EXISTS kind_total;
DROP TABLE IF EXISTS kind_fill;
CREATE TABLE item_kind (
    work_type TEXT, state TEXT, finished_wall_ms INTEGER, key TEXT, grp TEXT, node_id TEXT,
    PRIMARY KEY (work_type, state, finished_wall_ms, key)
) WITHOUT ROWID;
CREATE TABLE kind_total (
    grp TEXT, work_type TEXT, state TEXT, count INTEGER, PRIMARY KEY (grp, work_type, state)
) WITHOUT ROWID;
CREATE TABLE kind_fill (rows_left INTEGER, archived_index INTEGER);
INSERT INTO kind_fill VALUES (
    COALESCE((SELECT MAX(rowid) FROM item), 0), COALESCE((SELECT value FROM meta WHERE name = 'archived_index'), 0)
);
CREATE TRIGGER IF NOT EXISTS kind_added AFTER INSERT ON item BEGIN {_LIST} END;
CREATE TRIGGER IF NOT EXISTS kind_changed AFTER UPDATE ON item BEGIN {_UNLIST} {_LIST} END;
CREATE TRIGGER IF NOT EXISTS kind_removed AFTER DELETE ON item BEGIN {_UNLIST} END;
CREATE TRIGGER kind_counted AFTER INSERT ON item_kind BEGIN {_COUNT("NEW.grp")} {_COUNT("x''")} END;
CREATE TRIGGER kind_uncounted AFTER DELETE ON item_kind BEGIN {_UNCOUNT("OLD.grp")} {_UNCOUNT("x''")} END;
COMMIT;
"""

Kind = tuple[str, str]
"""A work type and a state."""
Place = tuple[int, str]
"""An item's finish time and key, by which history is ordered."""


@dataclass(frozen=True, slots=True)
class Filter:
    """None matches everything."""

    group: str | None = None
    """``NO_GROUP`` selects the items without a group."""
    work_type: str | None = None
    state: str | None = None
    node_id: str | None = None

    def has(self, kind: Kind) -> bool:
        return self.work_type in (None, kind[0]) and self.state in (None, kind[1])


def create(connection: sqlite3.Connection, archived_index: int) -> None:
    """Create the tables, unless they are current. They are not if an earlier release has stored items meanwhile."""
    exists = connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'kind_fill'").fetchone()
    if not exists or connection.execute("SELECT archived_index FROM kind_fill").fetchone() != (archived_index,):
        connection.executescript(SCHEMA)


def note_stored(connection: sqlite3.Connection, archived_index: int) -> None:
    connection.execute("UPDATE kind_fill SET archived_index = ?", (archived_index,))


def fill_some(connection: sqlite3.Connection) -> bool:
    """List some of the rows that were there before the triggers. Returns whether all are listed now."""
    (left,) = connection.execute("SELECT rows_left FROM kind_fill").fetchone()
    sql = "SELECT rowid FROM item WHERE rowid <= ? ORDER BY rowid DESC LIMIT 1 OFFSET ?"
    (then,) = connection.execute(sql, (left, FILLED_AT_ONCE)).fetchone() or (0,)
    if left:
        sql = f"INSERT OR IGNORE INTO item_kind SELECT {_COLUMNS('')} FROM item WHERE rowid > ? AND rowid <= ?"
        connection.execute(sql, (then, left))
        connection.execute("UPDATE kind_fill SET rows_left = ?", (then,))
    return not then


def is_filled(connection: sqlite3.Connection) -> bool:
    return not connection.execute("SELECT rows_left FROM kind_fill").fetchone()[0]


def totals(connection: sqlite3.Connection, group: str | bytes) -> dict[Kind, int]:
    """The numbers of a group's items. They are too low unless ``is_filled``."""
    rows = connection.execute("SELECT work_type, state, count FROM kind_total WHERE grp = ?", (group,))
    return {(work_type, state): count for work_type, state, count in rows}


def is_large(connection: sqlite3.Connection, group: str) -> bool:
    """Whether all of ``item_kind`` is read sooner than this group's rows of ``item``."""
    own, everything = (sum(totals(connection, name).values()) for name in (group, ALL_GROUPS))
    return is_filled(connection) and ROW_COST * own > everything


def newest(
    connection: sqlite3.Connection, wanted: Filter, count: int, *, before: Place | None = None, offset: int = 0
) -> list[Place]:
    """The ``count`` items that match and finished last, newest first."""
    conditions: dict[str, Sequence[Any]] = {}
    if wanted.node_id is not None:
        conditions["node_id = ? COLLATE NOCASE"] = (wanted.node_id,)
    if before is not None:
        conditions["(finished_wall_ms, key) < (?, ?)"] = before
    if (kinds := _kinds_to_read(connection, wanted)) is None:
        equal = {"grp": wanted.group or None, "work_type": wanted.work_type, "state": wanted.state}
        conditions |= {f"{column} = ?": (value,) for column, value in equal.items() if value is not None}
        conditions |= {"grp IS NULL": ()} if wanted.group == NO_GROUP else {}
        # SQLite uses the partial index of plans only if the statement has the literal.
        conditions |= {"work_type = 'plan'": ()} if wanted.work_type == "plan" else {}
        return _select(connection, "item", conditions, count, offset).fetchall()
    if wanted.group is not None:
        conditions["grp = ?"] = (wanted.group,)
    if wanted.group and before is None and kinds:
        sql = "SELECT MAX(finished_wall_ms) FROM item WHERE grp = ?"
        conditions["finished_wall_ms <= ?"] = connection.execute(sql, (wanted.group,)).fetchone()
    lists = [
        _select(connection, "item_kind", {"work_type = ? AND state = ?": kind, **conditions}, min(most, offset + count))
        for kind, most in kinds.items()
    ]
    try:
        return list(islice(heapq.merge(*lists, reverse=True), offset, offset + count))
    finally:
        for one in lists:
            one.close()


def _kinds_to_read(connection: sqlite3.Connection, wanted: Filter) -> dict[Kind, int] | None:
    """The kinds that match, with their counts. None if an index of ``item`` finds the items sooner."""
    if (wanted == Filter(wanted.group) and wanted.group != NO_GROUP) or not is_filled(connection):
        return None
    everywhere = totals(connection, ALL_GROUPS)
    own = everywhere if wanted.group is None else totals(connection, wanted.group)
    kinds = {kind: count for kind, count in own.items() if wanted.has(kind)}
    is_small = wanted.group and ROW_COST * sum(own.values()) < sum(everywhere[kind] for kind in kinds)
    return None if is_small else kinds


def _select(
    connection: sqlite3.Connection, table: str, conditions: Mapping[str, Sequence[Any]], count: int, offset: int = 0
) -> sqlite3.Cursor:
    return connection.execute(
        f"SELECT finished_wall_ms, key FROM {table} WHERE {' AND '.join(conditions) or 1} "
        "ORDER BY finished_wall_ms DESC, key DESC LIMIT ? OFFSET ?",
        (*(value for values in conditions.values() for value in values), count, offset),
    )
