"""Searches live (unfinished) and finished items as one list, in which a group can be one row.

Live items are scanned in the state, in small steps. Finished items are counted and paged by SQLite, on another
thread. The order is: groups with live items, leased items, waiting items, then finished work, each newest first.

A search by group, type and state alone is answered from the archive's totals, which include folded items.
"""

from __future__ import annotations

import re
import sqlite3
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final

from ringraft.archive import folding, kinds
from ringraft.archive.row import item_of
from ringraft.state.model import FINAL, PENDING
from ringraft.state.queue.storage.item_codec import unpack_header, unpack_untouched
from ringraft.state.records import Item
from ringraft.state.tables import Tables
from ringraft.state.training.privacy import PRIVATE_TYPES

STEP_ITEMS: Final = 500
"""Items scanned between two checks of the time slice."""
FINISHED_MAX: Final = 250_000
"""A search covers the newest this many finished items. A group, an error or an exact id is found at any age."""
TOTAL_COST: Final = 10
"""A row of the totals takes as long as about this many items. With very many groups, the newest items are searched."""

Count = tuple[str | None, str, str, int, int, str]
"""A group, work type and state; the number of such items; and the finish time and key of the newest."""


@dataclass(frozen=True, slots=True)
class Query:
    """The filters of a search. None matches everything."""

    text: str | None = None
    """Part of the id, type, group, node or error, in any case."""
    state: str | None = None
    work_type: str | None = None
    group: str | None = None
    node_id: str | None = None
    signature: str | None = None
    since_wall_ms: int | None = None
    """Applies to finished items only."""
    folds_groups: bool = False
    skips_private_errors: bool = False
    """``text`` is not looked for in the errors of jobs and stages. Matches would spell them out."""


@dataclass(slots=True)
class Group:
    """The items of a group that match every filter except the state filter."""

    name: str
    example: Item | str
    """One item of the group. Until the group is on a page, this can be the item's key in the archive."""
    by_state: Counter[str] = field(default_factory=Counter)
    work_types: set[str] = field(default_factory=set)
    updated_wall_ms: int = 0
    is_live: bool = False

    def add(self, state: str, work_type: str, count: int, at_wall_ms: int) -> None:
        self.by_state[state] += count
        self.work_types.add(work_type)
        self.updated_wall_ms = max(self.updated_wall_ms, at_wall_ms)


@dataclass(slots=True)
class Page:
    entries: list[Item | Group | str]
    """A string is the id of a live item."""
    total: int
    by_state: Counter[str]
    """Counts by state of the items that match every filter except the state filter."""
    cut_wall_ms: int | None
    """Items that finished before this time were not searched."""
    folded_wall_ms: int | None
    """The finish time of the last folded item that might match."""

    def rows(self, tables: Tables) -> list[Item | Group]:
        """Resolve the entries to items, on the event loop. An item that finished during the search is listed once."""
        found = (tables.items.get(entry.lower()) if isinstance(entry, str) else entry for entry in self.entries)
        unique = {id(row) if isinstance(row, Group) else row.spec.id: row for row in found if row is not None}
        return list(unique.values())


class Search:
    """One search for items: run ``scan_live`` to its end on the event loop, then ``page`` as a read of the archive."""

    def __init__(self, query: Query) -> None:
        self._query = query
        self._text = (query.text or "").lower()
        self._by_state: Counter[str] = Counter()
        self._groups: dict[str, Group] = {}
        # Only ids are kept: the state stores waiting items encoded, and a million decoded ones would be large.
        self._leased: list[str] = []
        self._waiting: list[str] = []

    def scan_live(self, tables: Callable[[], Tables]) -> Iterator[None]:
        """Scan the unfinished items in steps. The state may change, or be replaced by a snapshot, between steps."""
        if self._query.signature is not None:
            return
        seq, last_seq = -1, tables().items.newest_seq
        while seq < last_seq and (step := list(islice(tables().items.stored_after(seq), STEP_ITEMS))):
            seq = step[-1][0]
            for _, stored in step:
                if isinstance(stored, bytes) or stored.end is None:
                    self._add_if_matching(stored)
            yield

    def _add_if_matching(self, stored: Item | bytes) -> None:
        """Count and list an item if it matches. ``stored`` is bytes for a pending item that has not changed."""
        query = self._query
        item, spec = (None, unpack_header(stored)) if isinstance(stored, bytes) else (stored, stored.spec)
        work_type, name = spec.new.work_type, spec.new.group
        if query.work_type not in (None, work_type) or query.group not in (None, name):
            return
        state, error, nodes = (PENDING, None, ()) if item is None else (item.state, item.error, item.holders())
        if query.node_id is not None and query.node_id.lower() not in nodes:
            return
        if query.skips_private_errors and work_type in PRIVATE_TYPES:
            error = None
        if (
            self._text
            and self._text not in "\n".join((spec.work_id, work_type, name or "", error or "", *nodes)).lower()
        ):
            return
        self._by_state[state] += 1
        if name is not None and query.folds_groups:
            if name not in self._groups:
                example = unpack_untouched(stored) if isinstance(stored, bytes) else stored
                self._groups[name] = Group(name, example, is_live=True)
            self._groups[name].add(state, work_type, 1, spec.created_wall_ms)
        elif query.state in (None, state):
            (self._leased if nodes else self._waiting).append(spec.work_id)

    def page(self, connection: sqlite3.Connection, offset: int, limit: int) -> Page:
        """Return up to ``limit`` result rows, starting at ``offset``."""
        has_totals = self._has_totals(connection)
        cut_wall_ms = None if has_totals else self._cut(connection)
        counts = self._totals(connection) if has_totals else self._counted(connection, cut_wall_ms)
        single_count = self._add_finished(counts)
        folded_wall_ms = self._add_folded(connection, is_counted=self._is_plain and cut_wall_ms is None)
        state = self._query.state
        groups = [group for group in self._groups.values() if state is None or state in group.by_state]
        live_groups = [group for group in reversed(groups) if group.is_live]
        live: list[Group | str] = [*live_groups, *reversed(self._leased), *reversed(self._waiting)]
        done_groups = [(group.updated_wall_ms, group.name, group) for group in groups if not group.is_live]
        start, end = max(0, offset - len(live)), max(0, offset + limit - len(live))
        # At most one row for each finished group comes between single items, so SQLite can skip all before these.
        skipped = min(max(0, start - len(done_groups)), single_count)
        singles = self._singles(connection, cut_wall_ms, skipped, min(end, single_count) - skipped, single_count)
        done: list[tuple[int, str, Group | str]] = [*done_groups, *((at_ms, key, key) for at_ms, key in singles)]
        done.sort(key=lambda row: row[:2], reverse=True)
        entries = [row if isinstance(row, str) else _resolved(connection, row) for row in live[offset : offset + limit]]
        entries += [_resolved(connection, row) for _, _, row in done[start - skipped : end - skipped]]
        total = len(live) + len(done_groups) + single_count
        return Page(entries, total, self._by_state, cut_wall_ms, folded_wall_ms)

    @property
    def _is_plain(self) -> bool:
        query = self._query
        return (query.text, query.node_id, query.signature, query.since_wall_ms) == (None, None, None, None)

    def _has_totals(self, connection: sqlite3.Connection) -> bool:
        if not self._is_plain or not kinds.is_filled(connection):
            return False
        beyond = "SELECT 1 FROM kind_total LIMIT 1 OFFSET ?"
        return self._query.group is not None or not connection.execute(beyond, (FINISHED_MAX // TOTAL_COST,)).fetchone()

    def _totals(self, connection: sqlite3.Connection) -> Iterator[Count]:
        query = self._query
        where, value = ("grp < ?", kinds.ALL_GROUPS) if query.group is None else ("grp = ?", query.group)
        for group, work_type, state, count in connection.execute(f"SELECT * FROM kind_total WHERE {where}", (value,)):
            if query.work_type not in (None, work_type):
                continue
            if group and query.folds_groups:
                yield (
                    group,
                    work_type,
                    state,
                    count,
                    *kinds.newest(connection, kinds.Filter(group, query.work_type), 1)[0],
                )
            else:
                yield None, work_type, state, count, 0, ""

    def _cut(self, connection: sqlite3.Connection) -> int | None:
        if self._query.group is not None or self._query.signature is not None:
            return None
        sql = "SELECT finished_wall_ms FROM item ORDER BY finished_wall_ms DESC LIMIT 1 OFFSET ?"
        found = connection.execute(sql, (FINISHED_MAX,)).fetchone()
        return found[0] if found is not None and found[0] > (self._query.since_wall_ms or 0) else None

    def _conditions(self, cut_wall_ms: int | None) -> tuple[str, dict[str, Any]]:
        """SQL for all filters but the state, and its parameters."""
        query = self._query
        # SQLite knows the case of ASCII letters only, so others must match as typed or in lower case.
        like = "{0} LIKE :text ESCAPE '!'"
        has_text = (like if self._text.isascii() else f"({like} OR instr(lower({{0}}), :lower))").format
        pattern = query.text and "%" + re.sub("[!%_]", r"!\g<0>", query.text) + "%"
        failed_with = "(state = 'FAILED' AND key IN (SELECT key FROM failure WHERE {}))".format
        in_columns = " OR ".join(map(has_text, ("key", "work_type", "grp", "node_id")))
        in_error = failed_with(has_text("error"))
        if query.skips_private_errors:
            private = ", ".join(map(repr, sorted(PRIVATE_TYPES)))
            in_error = f"(work_type NOT IN ({private}) AND {in_error})"
        conditions = {
            "work_type": (query.work_type, "work_type = :work_type"),
            "grp": (query.group, "grp = :grp"),
            "node_id": (query.node_id, "node_id = :node_id COLLATE NOCASE"),
            "signature": (query.signature, failed_with("signature = :signature")),
            "since": (query.since_wall_ms, "finished_wall_ms >= :since"),
            "cut": (cut_wall_ms, "(finished_wall_ms >= :cut OR key = :lower)"),
            "text": (pattern, f"({in_columns} OR {in_error})"),
        }
        where = " AND ".join(sql for value, sql in conditions.values() if value is not None) or "1"
        return where, {"lower": self._text, **{name: value for name, (value, _) in conditions.items()}}

    def _table(self, connection: sqlite3.Connection) -> str:
        """The table in which all rows that may match are read sooner."""
        group = self._query.group
        is_large = group is not None and self._query.signature is None and kinds.is_large(connection, group)
        return "item_kind" if is_large else "item"

    def _counted(self, connection: sqlite3.Connection, cut_wall_ms: int | None) -> Iterable[Count]:
        query, (where, values) = self._query, self._conditions(cut_wall_ms)
        columns = "grp, work_type, state" if query.folds_groups else "NULL, work_type, state"
        return connection.execute(
            f"SELECT {columns}, COUNT(*), MAX(finished_wall_ms), key FROM {self._table(connection)} "
            f"WHERE {where} GROUP BY {'grp, ' if query.folds_groups else ''}work_type, state",
            values,
        )

    def _add_folded(self, connection: sqlite3.Connection, *, is_counted: bool) -> int | None:
        """Add the folded items to the counts and groups. Return the finish time of the last one that might match."""
        query = self._query
        totals = [
            one
            for one in folding.folded(connection, query.group)
            if query.work_type in (None, one.work_type) and one.last_wall_ms >= (query.since_wall_ms or 0)
        ]
        for one in totals if is_counted else ():
            self._by_state[one.state] += one.count
            if one.group in self._groups:
                self._groups[one.group].add(one.state, one.work_type, one.count, one.last_wall_ms)
        state = "FAILED" if query.signature is not None else query.state
        return max((one.last_wall_ms for one in totals if state in (None, one.state)), default=None)

    def _add_finished(self, counts: Iterable[Count]) -> int:
        """Add the finished items to the counts and groups. Return the number that are listed individually."""
        singles = 0
        for name, work_type, state, count, at_ms, key in counts:
            self._by_state[state] += count
            if name is not None:
                self._groups.setdefault(name, Group(name, key)).add(state, work_type, count, at_ms)
            elif self._query.state in (None, state):
                singles += count
        return singles

    def _singles(
        self, connection: sqlite3.Connection, cut_wall_ms: int | None, offset: int, limit: int, count: int
    ) -> list[kinds.Place]:
        """The finished items that are listed individually, not as part of a group. There are ``count``."""
        query = self._query
        if limit <= 0:
            return []
        if query.text is None and query.signature is None:
            # The caller has counted the items since the cut and ``since_wall_ms``, and asks for no others.
            group = kinds.NO_GROUP if query.folds_groups else query.group
            wanted = kinds.Filter(group, query.work_type, query.state, query.node_id)
            return kinds.newest(connection, wanted, limit, offset=offset)
        where, values = self._conditions(cut_wall_ms)
        where += " AND grp IS NULL" if self._query.folds_groups else ""
        where += " AND state = :state" if self._query.state in FINAL else ""
        order = "ORDER BY finished_wall_ms DESC, key DESC LIMIT :limit OFFSET :offset"
        more = {"state": self._query.state, "limit": limit, "offset": offset}
        # In ``item``, which has them in order, the page is found after a share of the rows.
        table = "item" if count > kinds.ROW_COST * (offset + limit) else self._table(connection)
        return connection.execute(
            f"SELECT finished_wall_ms, key FROM {table} WHERE {where} {order}", values | more
        ).fetchall()


def _resolved(connection: sqlite3.Connection, row: Group | str) -> Item | Group:
    """Read a row's item from the archive. A group of one becomes its item."""
    if isinstance(row, str):
        return archived_item(connection, row)
    if isinstance(row.example, str):
        row.example = archived_item(connection, row.example)
    return row.example if row.by_state.total() == 1 else row


def archived_item(connection: sqlite3.Connection, key: str) -> Item:
    """Read an item by key. The key must come from the same read of the archive, so that the row exists."""
    (body,) = connection.execute("SELECT body FROM item WHERE key = ?", (key,)).fetchone()
    return item_of(body)
