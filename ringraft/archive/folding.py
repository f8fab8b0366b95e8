"""Removes old items from the archive. The items of loops are *folded*: they stay in the counts of items and of games.

A *sweep* walks the archive by finish time and removes the items that it selects. Each voter sweeps by itself, and only
while its archive is complete. So the totals depend only on how far the sweeps have come, and a voter that missed items
can adopt another's totals, if it also drops its own copies of the items in them.

An item that is still in the state is *spared* until it has left, because the state counts it.
"""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final, NamedTuple

from ringraft.archive.row import ArchiveRow, item_of
from ringraft.archive.usage import SPAN_MAX_S
from ringraft.state.model import LOOP_PREFIX
from ringraft.state.records import ItemSpec
from ringraft.state.training.loops import origin_of

SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS sweep (name TEXT PRIMARY KEY, until_ms INTEGER, adopted_ms INTEGER, scanned_ms INTEGER);
INSERT OR IGNORE INTO sweep VALUES ('fold', 0, 0, 0), ('fold_earlier', 0, 0, 0), ('prune', 0, 0, 0);
CREATE TABLE IF NOT EXISTS spared (key TEXT PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS folded (
    grp TEXT, work_type TEXT, state TEXT, count INTEGER, first_wall_ms INTEGER, last_wall_ms INTEGER,
    created_wall_ms INTEGER, PRIMARY KEY (grp, work_type, state)
);
CREATE TABLE IF NOT EXISTS folded_games (
    minute INTEGER, config TEXT, games INTEGER, PRIMARY KEY (minute, config)
) WITHOUT ROWID;
CREATE TEMP TABLE IF NOT EXISTS gone (
    key TEXT, at INTEGER, grp TEXT, work_type TEXT, state TEXT, created INTEGER, is_counted INTEGER
);
"""
"""A sweep has removed what finished before ``until_ms``. Another voter counted the items before ``adopted_ms``.
``scanned_ms`` goes back when an older item arrives.
"""
SHARED: Final = {
    "spared": (str,),
    "folded": (str, str, str, int, int, int, int),
    "folded_games": (int, str, int),
    "sweep": (str, int),
}
"""What voters copy from each other, with the types of the columns."""
REMOVE: Final = (
    "DELETE FROM gone WHERE NOT EXISTS (SELECT 1 FROM item WHERE item.key = gone.key AND finished_wall_ms = at)",
    "INSERT INTO folded SELECT grp, work_type, state, 1, at, at, created FROM gone "
    "WHERE grp IS NOT NULL AND NOT is_counted ON CONFLICT (grp, work_type, state) DO UPDATE SET count = count + 1, "
    "first_wall_ms = MIN(first_wall_ms, excluded.first_wall_ms), "
    "last_wall_ms = MAX(last_wall_ms, excluded.last_wall_ms), created_wall_ms = "
    "CASE WHEN excluded.first_wall_ms < first_wall_ms THEN excluded.created_wall_ms ELSE created_wall_ms END",
    "INSERT INTO folded_games SELECT at / 60000, config, games FROM gone CROSS JOIN played "
    "WHERE at_wall_ms = at AND played.key = gone.key AND NOT is_counted "
    "ON CONFLICT (minute, config) DO UPDATE SET games = games + excluded.games",
    "DELETE FROM played WHERE at_wall_ms IN (SELECT at FROM gone) AND +key IN (SELECT key FROM gone)",
    "DELETE FROM failure WHERE key IN (SELECT key FROM gone)",
    "DELETE FROM item WHERE key IN (SELECT key FROM gone)",
    "DELETE FROM gone",
)
"""Removes the items in ``gone``. After each statement the thread waits for the GIL, so there are few."""
GONE_AT_ONCE: Final = 125
"""Older versions of SQLite allow 999 parameters in a statement."""
FOLDED_TYPES: Final = ("selfplay", "evaluation")
FOLDS_SINCE: Final = 8
"""A body starts with its command version. Items of earlier versions were stored with the promise to keep them."""
SWEPT_AT_ONCE: Final = 500
"""Items per transaction. Results wait for at most one."""
_CANDIDATES: Final = (
    "SELECT key, state, work_type, grp, node_id, finished_wall_ms, "
    f"CASE WHEN key GLOB '{LOOP_PREFIX}*.*' OR work_type = 'training' THEN body ELSE x'' END FROM item "
    "WHERE work_type != 'plan' AND "
)
"""Plans always stay: the lists of loops and gauntlets, and the promotions, are read from them.

The pattern only spares unpacking the items that no loop can have made.
"""


class Sweep(StrEnum):
    FOLD = "fold"
    """The completed self-play and match items of loops."""
    FOLD_EARLIER = "fold_earlier"
    """The same, if an earlier release stored them."""
    PRUNE = "prune"
    """Everything but plans and the trainings of games."""


class Old(NamedTuple):
    """An item that a sweep selects."""

    key: str
    at: int
    group: str | None
    """The group in whose totals it stays. None if it is no item of a loop."""
    work_type: str
    state: str
    created: int
    sweeps: tuple[Sweep, ...]


@dataclass(frozen=True, slots=True)
class Step:
    """The next items of a sweep: those that finished from ``from_ms`` and before ``until_ms``."""

    sweep: Sweep
    from_ms: int
    until_ms: int
    items: list[Old]


@dataclass(frozen=True, slots=True)
class Folded:
    """The totals of a group's folded items of one type and state."""

    group: str
    work_type: str
    state: str
    count: int
    first_wall_ms: int
    last_wall_ms: int
    created_wall_ms: int
    """Of the item that finished first."""


class FoldTables:
    def opened(self, connection: sqlite3.Connection) -> None:
        connection.executescript(SCHEMA)

    def stored(self, connection: sqlite3.Connection, rows: Sequence[ArchiveRow]) -> None:
        if rows:
            oldest = min(row.finished_wall_ms for row in rows)
            connection.execute("UPDATE sweep SET scanned_ms = :at WHERE scanned_ms > :at", {"at": oldest})


def _is_made_by_loop(spec: ItemSpec) -> bool:
    origin = origin_of(spec)
    return origin is not None and bool(origin.loop) and spec.new.group is not None


def _old(row: ArchiveRow) -> Old | None:
    """None if no sweep selects the item."""
    spec = item_of(row.body).spec if row.body else None
    if spec is not None and row.work_type == "training" and spec.new.class_key:
        return None
    if spec is None or not _is_made_by_loop(spec):
        return Old(row.key, row.finished_wall_ms, None, row.work_type, row.state, 0, (Sweep.PRUNE,))
    sweeps = [Sweep.PRUNE]
    if row.state == "COMPLETED" and row.work_type in FOLDED_TYPES:
        sweeps.append(Sweep.FOLD if row.body[0] >= FOLDS_SINCE else Sweep.FOLD_EARLIER)
    return Old(row.key, row.finished_wall_ms, row.group, row.work_type, row.state, spec.created_wall_ms, (*sweeps,))


def _selected(connection: sqlite3.Connection, where: str, *values: object) -> list[Old]:
    return [old for row in connection.execute(_CANDIDATES + where, values) if (old := _old(ArchiveRow(*row)))]


def next_step(connection: sqlite3.Connection, sweep: Sweep, before_ms: int) -> Step | None:
    """The next step towards removing what finished before ``before_ms``; None if there is none."""
    sql = "SELECT scanned_ms, MAX(until_ms, ?) FROM sweep WHERE name = ?"
    from_ms, before_ms = connection.execute(sql, (before_ms, sweep.value)).fetchone()
    (last_ms,) = connection.execute(
        "SELECT MAX(finished_wall_ms) FROM (SELECT finished_wall_ms FROM item WHERE finished_wall_ms >= ? "
        "AND finished_wall_ms < ? ORDER BY finished_wall_ms LIMIT ?)",
        (from_ms, before_ms, SWEPT_AT_ONCE),
    ).fetchone()
    if last_ms is None:
        return None
    # This spares the unpacking of an earlier release's items, of which there may be millions.
    newer = f" AND body >= x'{FOLDS_SINCE:02x}'" if sweep is Sweep.FOLD else ""
    found = _selected(connection, f"finished_wall_ms BETWEEN ? AND ?{newer}", from_ms, last_ms)
    return Step(sweep, from_ms, last_ms + 1, [one for one in found if sweep in one.sweeps])


def take_step(connection: sqlite3.Connection, step: Step, in_state: Container[str]) -> list[str]:
    """Remove a step's items, and return their keys. The step is skipped if its sweep has gone back meanwhile."""
    sql = "UPDATE sweep SET scanned_ms = :to, until_ms = MAX(until_ms, :to) WHERE name = :name AND scanned_ms = :from"
    if not connection.execute(sql, {"to": step.until_ms, "name": step.sweep.value, "from": step.from_ms}).rowcount:
        return []
    adopted = dict(connection.execute("SELECT name, adopted_ms FROM sweep"))
    gone = {}
    for item in step.items:
        is_counted = any(item.at < adopted[sweep] for sweep in item.sweeps)
        if is_counted and connection.execute("SELECT 1 FROM spared WHERE key = ?", (item.key,)).fetchone():
            continue
        if item.key in in_state and not is_counted:
            connection.execute("INSERT OR IGNORE INTO spared VALUES (?)", (item.key,))
        else:
            gone[item] = is_counted
    removed = _remove(connection, gone)
    # Reports of games start on a full hour.
    connection.execute("DELETE FROM folded_games WHERE minute < ?", ((step.until_ms // 1000 - SPAN_MAX_S) // 60 - 60,))
    if step.sweep is Sweep.PRUNE:
        retried = "NOT EXISTS (SELECT 1 FROM item WHERE item.key = failure.key AND state = 'FAILED')"
        sql = f"DELETE FROM failure WHERE at_wall_ms >= ? AND at_wall_ms < ? AND {retried}"
        connection.execute(sql, (step.from_ms, step.until_ms))
    return removed


def _remove(connection: sqlite3.Connection, gone: Mapping[Old, bool]) -> list[str]:
    """``gone`` tells for each item whether it is in the totals already."""
    rows = [(*one[:-1], is_counted) for one, is_counted in gone.items()]
    for first in range(0, len(rows), GONE_AT_ONCE):
        some = rows[first : first + GONE_AT_ONCE]
        places = ", ".join(["(?, ?, ?, ?, ?, ?, ?)"] * len(some))
        connection.execute(f"INSERT INTO gone VALUES {places}", [value for row in some for value in row])
    for sql in REMOVE if gone else ():
        connection.execute(sql)
    return [one.key for one in gone]


def spared_keys(connection: sqlite3.Connection, after: str) -> list[str]:
    sql = "SELECT key FROM spared WHERE key > ? ORDER BY key LIMIT ?"
    return [key for (key,) in connection.execute(sql, (after, SWEPT_AT_ONCE))]


def release(connection: sqlite3.Connection, keys: Sequence[str]) -> list[str]:
    """Remove spared items that have left the state, and return their keys. One that finished again meanwhile stays."""
    until = dict(connection.execute("SELECT name, until_ms FROM sweep"))
    spared = [key for key in keys if connection.execute("DELETE FROM spared WHERE key = ?", (key,)).rowcount]
    found = [one for key in spared for one in _selected(connection, "key = ?", key)]
    passed = [one for one in found if any(one.at < until[sweep] for sweep in one.sweeps)]
    return _remove(connection, dict.fromkeys(passed, False))


def shared(connection: sqlite3.Connection) -> dict[str, list[list[str | int]]]:
    """The totals, for another voter."""
    sql = {name: f"SELECT {'name, until_ms' if name == 'sweep' else '*'} FROM {name}" for name in SHARED}
    return {name: [list(row) for row in connection.execute(query)] for name, query in sql.items()}


def is_well_formed(totals: Any) -> bool:
    return isinstance(totals, dict) and all(
        isinstance(rows := totals.get(name), list)
        and all(isinstance(row, list) and tuple(map(type, row)) == types for row in rows)
        for name, types in SHARED.items()
    )


def adopt(connection: sqlite3.Connection, totals: Mapping[str, Sequence[Sequence[Any]]] | None) -> None:
    """Take another voter's totals after copying its items, unless the own ones cover as much.

    The next sweeps drop the copies of items that are in the totals. A voter of an earlier release has no ``totals``.
    """
    own = dict(connection.execute("SELECT name, until_ms FROM sweep"))
    if totals is not None and any(until_ms > own.get(name, until_ms) for name, until_ms in totals["sweep"]):
        connection.executemany("UPDATE sweep SET until_ms = ? WHERE name = ?", [row[::-1] for row in totals["sweep"]])
        for name in SHARED.keys() - {"sweep"}:
            connection.execute(f"DELETE FROM {name}")
            connection.executemany(f"REPLACE INTO {name} VALUES ({', '.join('?' * len(SHARED[name]))})", totals[name])
    connection.execute("UPDATE sweep SET adopted_ms = until_ms, scanned_ms = 0")


def folded(connection: sqlite3.Connection, group: str | None) -> list[Folded]:
    """The totals of a group, or with None of all groups."""
    where, values = ("", ()) if group is None else ("WHERE grp = ?", (group,))
    return [Folded(*row) for row in connection.execute(f"SELECT * FROM folded {where}", values)]


def by_state(totals: Sequence[Folded]) -> Counter[str]:
    counts = Counter[str]()
    for one in totals:
        counts[one.state] += one.count
    return counts


def removed_until(connection: sqlite3.Connection, work_id: str) -> tuple[int | None, int | None]:
    """The finish times of the last folded item of this id's loop, and of the last item that was due for pruning."""
    loop_id, dot, _ = work_id.lower().partition(".")
    sql = "SELECT MAX(last_wall_ms) FROM folded WHERE grp = :id OR (grp > :id || '.' AND grp < :id || '/')"
    (folded_ms,) = connection.execute(sql, {"id": loop_id}).fetchone() if dot else (None,)
    (pruned_ms,) = connection.execute("SELECT until_ms FROM sweep WHERE name = 'prune'").fetchone()
    return folded_ms, pruned_ms - 1 if pruned_ms else None
