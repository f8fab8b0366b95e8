"""Prints job arrays in ``work list``: each array is one row with the counts of its items by state."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from ringraft.cli.support.output import age
from ringraft.cli.support.tables import print_table
from ringraft.client import TransferError
from ringraft.client.items import Items

if TYPE_CHECKING:
    from ringraft.client import Client
    from ringraft.responses.work import GroupRow

COLUMNS = ("GROUP", "TYPE", "!ITEMS#", "PENDING#", "RUNNING#", "COMPLETED#", "!FAILED#", "CANCELLED#", "?AGE#")
COUNTED = (("PENDING", "BLOCKED"), ("ASSIGNED", "RUNNING"), ("COMPLETED",), ("FAILED",), ("CANCELLED",))
"""The item states that each count column adds up."""
RECOUNTED_MAX = 10_000
"""The items of a larger group take too long to read, so its row also counts those that reruns have replaced."""


async def newest(client: Client, limit: int) -> Sequence[GroupRow]:
    """Return the newest job arrays, oldest first."""
    groups = await Items(client).groups(limit, arrays=True)
    return [await _without_replaced(client, group) for group in reversed(groups)]


async def _without_replaced(client: Client, group: GroupRow) -> GroupRow:
    """Count only the newest rerun of each item, as the other commands do. A loop's items have no reruns."""
    from ringraft.client.artifacts import group_items
    from ringraft.client.reruns import STOPPED, current_items
    from ringraft.state.model import LOOP_PREFIX

    has_stopped = any(group["by_state"].get(state) for state in STOPPED)
    if not has_stopped or group["total"] > RECOUNTED_MAX or group["group"].startswith(LOOP_PREFIX):
        return group
    with suppress(TransferError):  # The group has just been deleted.
        members = await group_items(client, group["group"])
        replaced = Counter[str](item["state"] for item in members)
        replaced -= Counter(item["state"] for item in current_items(members))
        return {**group, "total": group["total"] - replaced.total(), "by_state": Counter(group["by_state"]) - replaced}
    return group


def print_arrays(groups: Sequence[GroupRow]) -> None:
    print_table(COLUMNS, map(_row, groups))


def _row(group: GroupRow) -> tuple[Any, ...]:
    counts = (sum(group["by_state"].get(state, 0) for state in states) for states in COUNTED)
    return (group["group"], group["work_type"], group["total"], *counts, age(group["created_at"]))
