"""Finds the failed and cancelled items that a rerun has replaced. Of an item and its reruns, the newest counts."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from ringraft.archive.file_owners import GAME_TYPES
from ringraft.archive.row import item_of
from ringraft.state.records import Item, ItemSpec

STOPPED: Final = ("FAILED", "CANCELLED")


class Kind(NamedTuple):
    """What a rerun has in common with its earlier item."""

    group: str | None
    work_type: str


class Replaced(NamedTuple):
    item: Item
    by: str
    """The id of its newest rerun."""


def archived_reruns(connection: sqlite3.Connection, kinds: Iterable[Kind], since_wall_ms: int = 0) -> list[ItemSpec]:
    """Return the reruns of these kinds that have finished since that time. A game's items have none."""
    # A body names only the fields that are set, so SQLite leaves few of them to be decoded.
    sql = (
        "SELECT body FROM item WHERE grp IS ? AND work_type = ? AND finished_wall_ms >= ? "
        "AND instr(body, CAST('rerun_of' AS BLOB))"
    )
    rows = (connection.execute(sql, (*kind, since_wall_ms)) for kind in kinds if kind.work_type not in GAME_TYPES)
    specs = (item_of(body).spec for bodies in rows for (body,) in bodies)
    return [spec for spec in specs if spec.new.rerun_of]


def replaced_items(connection: sqlite3.Connection, reruns: Iterable[ItemSpec]) -> dict[str, Replaced]:
    """Return the failed and cancelled items that these reruns have replaced, by lower-case id."""
    replaced = {}
    for key, newest in _newest_reruns(reruns):
        row = connection.execute("SELECT body FROM item WHERE key = ? AND state IN (?, ?)", (key, *STOPPED)).fetchone()
        # The id of a deleted item may have been used again.
        if row is not None and (item := item_of(row[0])).spec.seq < newest.seq:
            replaced[key] = Replaced(item, newest.work_id)
    return replaced


def _newest_reruns(reruns: Iterable[ItemSpec]) -> Iterator[tuple[str, ItemSpec]]:
    """Yield the id of each item of a series, with the series' newest rerun."""
    first_of: dict[str, str] = {}
    newest_of: dict[str, ItemSpec] = {}
    for rerun in sorted(reruns, key=lambda spec: spec.seq):
        earlier = rerun.new.rerun_of.lower()
        first_of[rerun.id] = first_of.setdefault(earlier, earlier)
        newest_of[first_of[rerun.id]] = rerun
    for key, first in first_of.items():
        yield key, newest_of[first]
