"""Routes that search unfinished and finished items, and group failures by error."""

from __future__ import annotations

import re
import sqlite3
from collections import Counter
from collections.abc import Mapping, Sequence

from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.visibility.gate import viewer_of
from ringraft.api.work.descriptions import describe_item, describe_run
from ringraft.api.work.routes import canonical_type
from ringraft.archive.failures import FAILURES_MAX, NAMES_MAX, failure_report
from ringraft.archive.reruns import STOPPED, Kind, Replaced, archived_reruns, replaced_items
from ringraft.archive.search import FINISHED_MAX, Group, Query, Search
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.timeslice import in_slices
from ringraft.payloads.job import JobConfig
from ringraft.payloads.plans import PlanConfig
from ringraft.requests.search import TEXT_CHARS_MAX, FailuresQuery, SearchQuery
from ringraft.responses.work import Failures, Found, FoundRow
from ringraft.state import view
from ringraft.state.model import WorkState
from ringraft.state.payloads import unpacked_map
from ringraft.state.records import Item
from ringraft.state.tables import Tables
from ringraft.training.plan_item import WORK_TYPE as PLAN_TYPE

PLACEHOLDER = re.compile(r"\{([^{}]+)\}")
SLICE_MS = 4
SEARCHES_MAX = 8
"""The maximum number of concurrent searches on one node. Each holds the id of every live item that matches."""


class Searches:
    """The handler of ``/work/search``, which bounds the number of running searches."""

    def __init__(self) -> None:
        self._running = 0

    async def __call__(self, call: Call) -> Found:
        if self._running >= SEARCHES_MAX:
            raise Problem("rate_limited", f"{SEARCHES_MAX} searches are running on this node; try again shortly")
        self._running += 1
        try:
            return await _search(call)
        finally:
            self._running -= 1


async def _search(call: Call) -> Found:
    asked, replica = call.query_as(SearchQuery), call.node.replica
    query = Query(
        text=asked.q,
        state=asked.state,
        work_type=canonical_type(asked.work_type),
        group=asked.group,
        node_id=asked.node_id,
        signature=asked.error,
        since_wall_ms=since_of(call, asked.span_s),
        folds_groups=asked.fold,
        skips_private_errors=viewer_of(call) is not None,
    )
    search, offset, limit = Search(query), int(asked.cursor), asked.limit
    await in_slices(search.scan_live(lambda: replica.machine.tables), call.node.clock, SLICE_MS)
    await replica.wait_archived()
    page = await call.node.archive.read(lambda connection: search.page(connection, offset, limit))
    tables = replica.machine.tables
    rows = page.rows(tables)
    replaced = await call.node.archive.read(lambda connection: _replaced_among(connection, rows))
    return {
        "items": [_row(tables, row, replaced) for row in rows],
        "next_cursor": str(offset + limit) if offset + limit < page.total else None,
        "total": page.total,
        "by_state": _by_state(page.by_state),
        "searched_since": view.rfc3339(page.cut_wall_ms),
        "folded_until": view.rfc3339(page.folded_wall_ms),
    }


def since_of(call: Call, span_s: int | None) -> int | None:
    return None if span_s is None else call.node.clock.wall_ms() - 1000 * span_s


def _by_state(counts: Counter[str]) -> dict[str, int]:
    return {state.value: counts[state] for state in WorkState if counts[state]}


def _replaced_among(connection: sqlite3.Connection, rows: Sequence[Item | Group]) -> dict[str, Replaced]:
    kinds = set()
    for row in rows:
        if isinstance(row, Group):
            if any(row.by_state[state] for state in STOPPED):
                kinds |= {Kind(row.name, work_type) for work_type in row.work_types}
        elif row.state in STOPPED:
            kinds.add(Kind(row.spec.new.group, row.spec.new.work_type))
    return replaced_items(connection, archived_reruns(connection, kinds))


def _row(tables: Tables, row: Item | Group, replaced: Mapping[str, Replaced]) -> FoundRow:
    if isinstance(row, Group):
        shown = _group_row(row)
        counts = Counter[str](item.state for item, _ in replaced.values() if item.spec.new.group == row.name)
        if counts := counts & row.by_state:
            shown["replaced"] = _by_state(counts)
        return shown
    shown = _item_row(tables, row)
    if row.spec.id in replaced:
        shown["replaced_by"] = replaced[row.spec.id].by
    return shown


def _item_row(tables: Tables, item: Item) -> FoundRow:
    shown = view.item(item)
    has_node = item.grant is not None and (item.is_leased or item.is_final)
    return {
        "kind": "item",
        "work_id": shown["work_id"],
        "work_type": shown["work_type"],
        "state": shown["state"],
        "group": shown["group"],
        "priority": shown["priority"],
        "attempt": shown["attempt"],
        "max_attempts": shown["max_attempts"],
        "created_at": shown["created_at"],
        "started_at": shown["started_at"],
        "finished_at": shown["finished_at"],
        "progress": shown["progress"],
        "error": shown["error"],
        "node_id": item.grant.node_id if item.grant is not None and has_node else None,
        "summary": _summary(item),
        "description": (describe_item(tables, item) or "")[:TEXT_CHARS_MAX],
    }


def _summary(item: Item) -> str:
    """The item's command with its array values filled in, or else the plain values of its config."""
    config = unpacked_map(item.spec.new.config)
    job = JobConfig.of(config)
    if item.spec.new.work_type == PLAN_TYPE and PlanConfig.of(config).planner == "loop":
        return "Plans the loop's next step"
    if not isinstance(job.command, list):
        plain = (f"{name}={value}" for name, value in config.items() if isinstance(value, str | int | float))
        return " ".join(plain)[:TEXT_CHARS_MAX]
    values = ({} if job.index is None else {"index": job.index}) | (job.values if isinstance(job.values, dict) else {})
    text = " ".join(map(str, job.command))[:TEXT_CHARS_MAX]
    return PLACEHOLDER.sub(lambda match: str(values.get(match[1], match[0])), text)[:TEXT_CHARS_MAX]


def _group_row(group: Group) -> FoundRow:
    assert not isinstance(group.example, str)
    return {
        "kind": "group",
        "group": group.name,
        "work_types": sorted(group.work_types)[:NAMES_MAX],
        "by_state": _by_state(group.by_state),
        "summary": _summary(group.example),
        "description": (describe_run(group.example) or "")[:TEXT_CHARS_MAX],
        "updated_at": view.rfc3339(group.updated_wall_ms),
    }


async def failures(call: Call) -> Failures:
    asked = call.query_as(FailuresQuery)
    since_wall_ms, limit = since_of(call, asked.span_s) or 0, asked.limit
    await call.node.replica.wait_archived()
    found: Failures = await call.node.archive.read(lambda connection: failure_report(connection, since_wall_ms, limit))
    return found


def routes() -> list[Route]:
    return [
        Route("GET", "/work/search", Searches(), (Role.READER,), "Search unfinished and finished items", "work",
              doc="The order is: unfinished groups, leased items, waiting items, finished work; each newest "
                  "first. `total` counts rows. `by_state` counts the items that match all filters but `state`. "
                  f"Without `group` or `error`, a search may cover only the newest {FINISHED_MAX:,} finished items; "
                  "`searched_since` is then set. `folded_until` is set if items of loops that finished until then "
                  "were folded. They have no rows, and only a search by group, type and state counts them. "
                  "`summary` is the command or config of the item, or of one item of the group.",
              answers=[Answer(200, "A page of rows.", Found)], query=SearchQuery.schema(),
              problems=("rate_limited",), consistency=Consistency.STALE),
        Route("GET", "/work/failures", failures, (Role.READER,), "List failed items, grouped by error", "work",
              doc="Errors that differ only in numbers, hashes or ids are one group; exit codes and HTTP statuses "
                  "are kept apart. `error` and `work_id` are those of the group's newest item. `errors` is the number "
                  f"of groups and `failed` the number of items, of which the newest {FAILURES_MAX:,} are counted. "
                  "`retried` counts the items that failed in that time, and were retried or have a finished rerun.",
              answers=[Answer(200, "The largest groups.", Failures)],
              query=FailuresQuery.schema(), problems=("rate_limited",),
              consistency=Consistency.STALE),
    ]  # fmt: skip
