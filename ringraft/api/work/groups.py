"""``GET /work/groups``: groups of items, with counts by state."""

from __future__ import annotations

from itertools import islice
from typing import Any

from ringraft.api.server import responses
from ringraft.api.server.responses import AT, COUNT, FLAG, TEXT, TIME, page, shape
from ringraft.api.server.route import Answer, Call, Consistency, Reply, Route
from ringraft.auth.principals import Role
from ringraft.base.run_config import RUN_TYPE
from ringraft.base.schema import NAME, Boolean, Field, Integer, String
from ringraft.state.groups import ARRAY_ITEMS_MIN, Group
from ringraft.state.model import WorkState
from ringraft.state.view import PAGE_SCAN_MAX, rfc3339

PAGE_DEFAULT, PAGE_MAX = 100, 1000
START = -(2**63)
"""The initial cursor position, which sorts before every group."""


async def groups(call: Call) -> Reply:
    """Return a page of groups. Only a bounded number is scanned, so a short page may still have a next page."""
    counts, query = call.node.replica.machine.tables.indexes.group_counts, call.query
    if "group" in query:
        named = counts.by_name.get(query["group"])
        return Reply({"items": [] if named is None else [_view(named)], "next_cursor": None})
    following = counts.after(-int(query["cursor"]) if "cursor" in query else START)
    found: list[dict[str, Any]] = []
    cursor = None
    for group in islice(following, PAGE_SCAN_MAX):
        cursor = str(-group.position)
        if query.get("arrays", group.is_array) == group.is_array:
            found.append(_view(group))
            if len(found) == query.get("limit", PAGE_DEFAULT):
                break
    return Reply({"items": found, "next_cursor": None if next(following, None) is None else cursor})


def _view(group: Group) -> dict[str, Any]:
    return {
        "group": group.name,
        "work_type": group.work_type,
        "total": group.total,
        "by_state": {str(state): group.by_state[state] for state in WorkState if state in group.by_state},
        "is_array": group.is_array,
        "created_at": rfc3339(group.created_wall_ms),
    }


def routes() -> list[Route]:
    row = shape(
        {
            "group": TEXT, "work_type": TEXT, "total": COUNT, "by_state": responses.COUNTS, "is_array": FLAG,
            "created_at": TIME,
        }
    )  # fmt: skip
    example = {
        "group": "sweep", "work_type": RUN_TYPE, "total": 100, "by_state": {"PENDING": 92, "RUNNING": 8},
        "is_array": True, "created_at": AT,
    }  # fmt: skip
    query = {
        "group": Field(NAME, "Only this group."),
        "arrays": Field(Boolean(), "true: only job arrays; false: only the other groups."),
        "limit": Field(Integer(1, PAGE_MAX), f"The page size. Default: {PAGE_DEFAULT}."),
        "cursor": Field(String(18, 1, r"^[0-9]+$", "a next_cursor"), "The previous page's cursor.", refers=True),
    }
    return [
        Route(
            "GET", "/work/groups", groups, (Role.READER,), "List groups with their counts by state", "work",
            answers=[Answer(200, "A page, newest first.", page(row), {"items": [example], "next_cursor": None})],
            query=query, consistency=Consistency.STALE,
            doc="Items that finished more than `queue.retention_s` ago are not counted. "
                "`work_type` is that of the group's first item. `is_array` is true for a group of two or more "
                f"`{RUN_TYPE}` items, and for a group of {ARRAY_ITEMS_MIN} or more items of another type. "
                "`POST /work/cancel` and `POST /work/retry` take a `group`.",
        )
    ]  # fmt: skip
