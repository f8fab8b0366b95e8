"""Queries for the items that have left the state machine. They run on the archive's reading threads."""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from itertools import islice

from ringraft.archive import folding, kinds
from ringraft.archive.row import item_of
from ringraft.archive.search import archived_item
from ringraft.state.records import Item

RETRYABLE_STATES = ("FAILED", "CANCELLED")
RETRYABLE = f"state IN {RETRYABLE_STATES}"
KEYS_AT_ONCE = 500
"""Older versions of SQLite allow 999 parameters in a statement."""
EVERY_ROW = 1 << 62


@dataclass(slots=True)
class RetiredGroup:
    """The counts of a group's retired items, with the folded ones."""

    by_state: Counter[str] = field(default_factory=Counter)
    first: tuple[str, int] | None = None
    """The work type and the creation time of the item that finished first."""


def retired_group(connection: sqlite3.Connection, group: str, recent: Collection[str]) -> RetiredGroup:
    """Count a group's archived items, except the ``recent`` ones, which the state machine counts."""
    by_state, totals = Counter[str](), kinds.totals(connection, group)
    rows = connection.execute("SELECT key, state, finished_wall_ms FROM item WHERE grp = ? ORDER BY 3", (group,))
    retired = (row for row in rows if row[0] not in recent)
    oldest = next(retired, None)
    if oldest is not None and kinds.is_filled(connection) and sum(totals.values()) > len(recent):
        for (_, state), count in totals.items():
            by_state[state] += count
        by_state -= _states_of(connection, group, recent)
    elif oldest is not None:
        by_state.update((oldest[1], *(row[1] for row in retired)))
    rows.close()
    folded = folding.folded(connection, group)
    firsts = [(one.first_wall_ms, one.work_type, one.created_wall_ms) for one in folded]
    if oldest is not None:
        spec = archived_item(connection, oldest[0]).spec
        firsts.append((oldest[2], spec.new.work_type, spec.created_wall_ms))
    return RetiredGroup(by_state + folding.by_state(folded), min(firsts)[1:] if firsts else None)


def _states_of(connection: sqlite3.Connection, group: str, keys: Collection[str]) -> Counter[str]:
    found, left = Counter[str](), iter(keys)
    while some := list(islice(left, KEYS_AT_ONCE)):
        sql = f"SELECT state, COUNT(*) FROM item WHERE +grp = ? AND key IN ({', '.join('?' * len(some))}) GROUP BY 1"
        found.update(dict(connection.execute(sql, (group, *some))))
    return found


def newest_keys(connection: sqlite3.Connection, group: str, work_type: str | None, limit: int) -> dict[str, int]:
    """The ids of a group's finished items in lower case with their finish times, the last to finish first."""
    return {key: at_ms for at_ms, key in kinds.newest(connection, kinds.Filter(group, work_type), limit)}


def retryable_keys(connection: sqlite3.Connection, group: str) -> list[str]:
    """The ids of a group's FAILED and CANCELLED items in lower case, the first to finish first."""
    lists = [kinds.newest(connection, kinds.Filter(group, state=state), EVERY_ROW) for state in RETRYABLE_STATES]
    return [key for _, key in sorted(place for places in lists for place in places)]


def retryable_item(connection: sqlite3.Connection, key: str) -> Item | None:
    """Return the item with this lower-case id, if it is FAILED or CANCELLED."""
    row = connection.execute(f"SELECT body FROM item WHERE key = ? AND {RETRYABLE}", (key,)).fetchone()
    return None if row is None else item_of(row[0])


def bodies(
    connection: sqlite3.Connection, keys: Sequence[str], bytes_max: int, *, only_retryable: bool
) -> tuple[list[bytes], int]:
    """The bodies of the first ``keys`` that reach ``bytes_max``, and how many keys were looked up."""
    sql = f"SELECT body FROM item WHERE key = ? AND {RETRYABLE if only_retryable else 1}"
    packed: list[bytes] = []
    size = 0
    for count, key in enumerate(keys, 1):
        for (body,) in connection.execute(sql, (key,)):
            packed.append(body)
            size += len(body)
        if size >= bytes_max:
            return packed, count
    return packed, len(keys)
