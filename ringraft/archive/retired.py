"""Queries for the items that have left the state machine. They run on the archive's thread."""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Container, Sequence
from dataclasses import dataclass, field

RETRYABLE = "state IN ('FAILED', 'CANCELLED')"


@dataclass(slots=True)
class RetiredGroup:
    """The counts of a group's retired items."""

    by_state: Counter[str] = field(default_factory=Counter)
    first_key: str = ""
    """The item that finished first."""


def retired_group(connection: sqlite3.Connection, group: str, recent: Container[str]) -> RetiredGroup:
    """Count a group's archived items, except the ``recent`` ones, which the state machine counts."""
    found = RetiredGroup()
    for key, state in connection.execute(
        "SELECT key, state FROM item WHERE grp = ? ORDER BY finished_wall_ms", (group,)
    ):
        if key not in recent:
            found.by_state[state] += 1
            found.first_key = found.first_key or key
    return found


def newest_keys(connection: sqlite3.Connection, group: str, limit: int) -> dict[str, int]:
    """The ids of a group's finished items in lower case with their finish times, the last to finish first."""
    sql = "SELECT key, finished_wall_ms FROM item WHERE grp = ? ORDER BY finished_wall_ms DESC, key DESC LIMIT ?"
    return dict(connection.execute(sql, (group, limit)))


def retryable_keys(connection: sqlite3.Connection, group: str) -> list[str]:
    """The ids of a group's FAILED and CANCELLED items in lower case, the first to finish first."""
    sql = f"SELECT key FROM item WHERE grp = ? AND {RETRYABLE} ORDER BY finished_wall_ms, key"
    return [key for (key,) in connection.execute(sql, (group,))]


def bodies(
    connection: sqlite3.Connection, keys: Sequence[str], bytes_max: int, *, only_retryable: bool
) -> tuple[list[bytes], int]:
    """The bodies of the first ``keys`` that reach ``bytes_max``, and how many keys were looked up."""
    sql = f"SELECT body FROM item WHERE key = ? AND {RETRYABLE if only_retryable else 1}"
    found: list[bytes] = []
    size = 0
    for count, key in enumerate(keys, 1):
        for (body,) in connection.execute(sql, (key,)):
            found.append(body)
            size += len(body)
        if size >= bytes_max:
            return found, count
    return found, len(keys)
