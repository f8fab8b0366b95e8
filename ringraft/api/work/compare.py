"""``GET /work/compare``: items side by side, with their parameters, results and last metrics.

The table is built from this voter's state, archive and stored metrics. The databases are read in batches on their own
threads, and the rest runs on the event loop in time slices. The last group's table is reused while nothing changes.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, cast

import msgspec

from ringraft.api.server.route import Answer, Call, Consistency, Reply, Route
from ringraft.api.server.visibility.gate import viewer_of
from ringraft.api.server.visibility.responses import without_content
from ringraft.api.server.visibility.viewer import WHY
from ringraft.api.work.output_sync import OUTPUT_SYNC
from ringraft.api.work.routes import canonical_type, no_item
from ringraft.archive.folding import folded
from ringraft.archive.retired import bodies, newest_keys
from ringraft.archive.row import item_of
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.timeslice import in_slices
from ringraft.data.comparison.extremes import TABLE_POINTS_MAX, Extremes, Key, metric_of
from ringraft.data.comparison.fields import Cell
from ringraft.data.comparison.order import UnknownColumn, default_order, order_of, rank, unsigned
from ringraft.data.comparison.rows import Series, add_items
from ringraft.data.comparison.table import FIXED, Builder, Table
from ringraft.requests.search import COMPARED_ROWS_MAX, ComparisonQuery
from ringraft.responses.parts import Json
from ringraft.responses.work import Comparison
from ringraft.state.model import FINAL, LOOP_PREFIX, RUN_TYPE, WorkState
from ringraft.state.records import Item

LOOP_ROWS_MAX: Final = 5000
"""The most items in a loop's table, which changes all the time. It has room for the trainings of a month."""
PAGE_BYTES_MAX: Final = 16 << 20
BATCH_ITEMS: Final = 250
BATCH_BYTES_MAX: Final = 64 << 20
"""More than a batch of items has at the default ``queue.payload_bytes_max``."""
WAITING_MAX: Final = 8
"""One table is built at a time, which bounds the memory. So many requests may wait for their turn."""
SLICE_MS: Final = 4
KEPT_S: Final = 60.0
"""The last table is freed after this time."""
CHANGES_MAX: Final = 5000
"""After so many changes to the stored output of any items, the last table is built again without looking at them."""


@dataclass(frozen=True, slots=True)
class _CachedTable:
    """A table, and what it was built from."""

    table: Table
    version: object
    """Equal as long as no item of the group has changed."""
    output_cursor: tuple[str, int]
    sort: str


class Comparisons:
    """The handler of ``/work/compare``."""

    def __init__(self) -> None:
        self._turn = asyncio.Lock()
        self._waiting = 0
        self._kept: _CachedTable | None = None
        self._expiry: asyncio.TimerHandle | None = None
        self._extremes = Extremes()

    async def __call__(self, call: Call) -> Reply:
        query = call.query_as(ComparisonQuery)
        if query.group and query.ids:
            raise Problem("conflict", "group and ids both choose the items; give only one of them")
        if not query.group and not query.ids:
            raise Problem("not_found", "there are no items to compare; give group or ids")
        if self._waiting > WAITING_MAX:
            raise Problem("rate_limited", f"{WAITING_MAX} comparisons are waiting on this node; try again shortly")
        self._waiting += 1
        try:
            await asyncio.gather(call.node.replica.wait_archived(), call.request.app[OUTPUT_SYNC].refresh())
            async with self._turn:
                return await _page(call, query, *await self._current(call, query))
        finally:
            self._waiting -= 1

    async def _current(self, call: Call, query: ComparisonQuery) -> tuple[Table, list[str]]:
        keys, version = await _keys(call, query)
        sync, sort = call.request.app[OUTPUT_SYNC], unsigned(query.sort)
        try:
            cursor = await sync.on_disk(sync.store.cursor)
            if (kept := self._kept) is not None and kept.version == version and kept.output_cursor[0] == cursor[0]:
                changes = await sync.on_disk(sync.store.changes, kept.output_cursor[1], CHANGES_MAX)
                is_same = len(changes) < CHANGES_MAX and {one.work_id for one in changes}.isdisjoint(keys)
                has_columns = sort == kept.sort or (metric_of(sort) == metric_of(kept.sort) and not kept.table.is_cut)
                if is_same and has_columns:
                    return kept.table, []
        except Problem:
            version = None
        table, notes = await _table(call, query, keys, self._extremes)
        if version is not None and not notes:
            self._kept = _CachedTable(table, version, cursor, sort)
            if self._expiry is not None:
                self._expiry.cancel()
            self._expiry = asyncio.get_running_loop().call_later(KEPT_S, setattr, self, "_kept", None)
        return table, notes


async def _keys(call: Call, query: ComparisonQuery) -> tuple[list[str], object]:
    """The ids to compare, in lower case and oldest first, with one too many if some are left out.

    Also a value that changes when one of the items does. It is None until all of them have finished.
    """
    if query.group is None:
        return list(dict.fromkeys(work_id.lower() for work_id in query.ids)), None
    group, indexes = query.group, call.node.replica.machine.tables.indexes
    # The state is read first, so that an item that is retired meanwhile is found in the archive.
    recent, counts = indexes.groups.get(group, {}).copy(), indexes.group_counts.by_name.get(group)
    by_state = {} if counts is None else dict(counts.by_state)
    work_type, limit, own = canonical_type(query.work_type), _rows_max(call, query.group) + 1, list[str]()

    def select() -> Iterator[None]:
        items = call.node.replica.machine.tables.items
        for key in recent:
            if (item := items.get(key)) is None or item.spec.new.work_type == work_type:
                own.append(key)
            yield

    if work_type is not None:
        await in_slices(select(), call.node.clock, SLICE_MS)
    archived = await call.node.archive.read(partial(newest_keys, group=group, work_type=work_type, limit=limit))
    keys = [*(key for key in reversed(archived) if key not in recent), *(own if work_type else recent)][-limit:]
    version = (group, work_type, keys, by_state, archived, viewer_of(call) is None)
    return keys, version if by_state.keys() <= FINAL else None


def _rows_max(call: Call, group: str | None) -> int:
    is_loop = group is not None and group.startswith(LOOP_PREFIX) and group in call.node.replica.machine.tables.loops
    return LOOP_ROWS_MAX if is_loop else COMPARED_ROWS_MAX


async def _table(call: Call, query: ComparisonQuery, keys: list[str], extremes: Extremes) -> tuple[Table, list[str]]:
    """The table, and a sentence for each way in which its rows are incomplete."""
    notes = []
    if len(keys) > (rows_max := _rows_max(call, query.group)):
        del keys[0]
        notes.append(f"only the newest {rows_max:,} items of the group are compared")
    elif query.group:
        totals = await call.node.archive.read(partial(folded, group=query.group))
        if count := sum(one.count for one in totals if canonical_type(query.work_type) in (None, one.work_type)):
            notes.append(f"{count:,} older items were folded into totals (archive.fold_after_s), and have no rows")
    sort, sync = unsigned(query.sort), call.request.app[OUTPUT_SYNC]
    builder, metric = Builder(len(keys), sort), metric_of(sort)
    series_by_id: dict[str, Series] | None = {} if query.group else None
    if metric:
        extremes.begin(metric)
    for start in range(0, len(keys), BATCH_ITEMS):
        batch = keys[start : start + BATCH_ITEMS]
        items = await _items(call, query, batch)
        if viewer_of(call) is not None:
            # The table is sorted by its cells, so they cannot be taken out of the response afterwards.
            items = list(map(without_content, items))
            if any(item.spec.new.work_type == RUN_TYPE for item in items):
                notes.append(f"jobs have only their metrics here: {WHY}")
        cells: dict[Key, dict[str, Cell]] = {}
        try:
            points = await sync.on_disk(sync.store.last_points, batch)
            while metric and len(cells) < len(points):
                cells |= await sync.on_disk(extremes.read, sync.store, list(points)[len(cells) :])
        except Problem as problem:
            points = {}
            notes.append(f"metrics are missing: {problem}")
        await in_slices(add_items(builder, items, points, cells, series_by_id), call.node.clock, SLICE_MS)
    if metric and extremes.unread:
        notes.append(
            f"rows without {sort}: {extremes.unread:,}; a request reads at most {TABLE_POINTS_MAX:,} points, "
            "so repeat it to read on"
        )
    if not builder.table.work_ids:
        of_type = f" of the type {query.work_type}" if query.work_type else ""
        where = f" in group {query.group}" if query.group else " among these ids"
        raise Problem("not_found", "; ".join([f"there are no items{of_type}{where}", *notes[:1]]))
    await in_slices(builder.finish(), call.node.clock, SLICE_MS)
    return builder.table, list(dict.fromkeys(notes))


async def _items(call: Call, query: ComparisonQuery, keys: Sequence[str]) -> list[Item]:
    """The items that match the query, from the state or else from the archive."""
    recent = call.node.replica.machine.tables.items
    by_key = {key: item for key in keys if (item := recent.get(key)) is not None}

    def unpack(packed: list[bytes]) -> Iterator[None]:
        for item in map(item_of, packed):
            by_key[item.spec.id] = item
            yield

    missing = [key for key in keys if key not in by_key]
    while missing:
        read = partial(bodies, keys=missing, bytes_max=BATCH_BYTES_MAX, only_retryable=False)
        packed, count = await call.node.archive.read(read)
        await in_slices(unpack(packed), call.node.clock, SLICE_MS)
        missing = missing[count:]
    if unknown := [work_id for work_id in query.ids if work_id.lower() not in by_key]:
        raise await no_item(call, unknown[0])
    group, work_type = query.group, canonical_type(query.work_type)
    items = (by_key[key] for key in keys if key in by_key)
    return [one for one in items if group in (None, one.spec.new.group) and work_type in (None, one.spec.new.work_type)]


async def _page(call: Call, query: ComparisonQuery, table: Table, notes: list[str]) -> Reply:
    offset = int(query.cursor)
    try:
        order = order_of(table, query.sort) if query.sort else default_order(table)
    except UnknownColumn as error:
        raise Problem("invalid_field", f"sort: {error}") from None
    rows = [row for row, state in enumerate(table.states) if query.state in (None, state)]
    if query.diverged is not None:
        rows = [row for row in rows if (row in table.diverged) == query.diverged]
    if order is not None:
        await in_slices(rank(table, order, rows), call.node.clock, SLICE_MS)
    encoded: list[msgspec.Raw] = []

    def encode() -> Iterator[None]:
        size = 0
        for row in rows[offset : offset + query.limit]:
            encoded.append(msgspec.Raw(msgspec.json.encode(table.row(row))))
            if (size := size + len(encoded[-1])) > PAGE_BYTES_MAX:
                return
            yield

    await in_slices(encode(), call.node.clock, SLICE_MS)
    if table.is_cut:
        notes.append(
            f"columns are left out: this table has room for {table.columns_max} each of parameters, results and "
            "metrics; to see another one, sort by it"
        )
    if with_other_code := sum("code" in rerun["changed"] for rerun in table.reruns.values()):
        notes.append(f"rows of a rerun whose code differs from the earlier item's: {with_other_code:,}")
    by_state, end = Counter(table.states), offset + len(encoded)
    answer: Comparison = {
        "columns": [{"name": one.name, "kind": one.kind.value, "better": one.better} for one in table.columns],
        "sort": None if order is None else str(order),
        "total": len(rows),
        "by_state": {state.value: by_state[state] for state in WorkState if state in by_state},
        "diverged": len(table.diverged),
        "metrics": table.curves,
        "notes": notes,
        "reruns": {table.work_ids[row]: table.reruns[row] for row in rows[offset:end] if row in table.reruns},
        "items": cast(list[Json], encoded),
        "next_cursor": str(end) if end < len(rows) else None,
    }
    return Reply(msgspec.json.encode(answer))


def routes() -> list[Route]:
    return [
        Route(
            "GET", "/work/compare", Comparisons(), (Role.READER,), "Compare items' parameters and results", "work",
            answers=[Answer(200, "A page of the table.", Comparison)], query=ComparisonQuery.schema(),
            consistency=Consistency.STALE, problems=("not_found", "conflict", "rate_limited"),
            doc=f"A row has the fields {', '.join(f'`{name}`' for name in FIXED)}, and one for each of the `columns`: "
                "the parameters that vary, the numbers in the results, and the last value of each metric. "
                "NaN and the infinities are strings, and sort after all numbers in both directions. "
                "`total` counts the rows that match `state` and `diverged`; the other counts ignore these two. "
                "`metrics` names the curves, and `notes` says what is left out. Archived items are included. "
                "In a group, a rerun takes over the row of its earlier item.",
        )
    ]  # fmt: skip
