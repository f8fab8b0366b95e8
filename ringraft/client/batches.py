"""Adds and awaits many items with few requests."""

from __future__ import annotations

import asyncio
import json
import math
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from ringraft.client.artifacts import group_items
from ringraft.client.cluster import Client
from ringraft.client.items import Items
from ringraft.client.records import FINAL

if TYPE_CHECKING:
    from ringraft.responses.work import Added, WorkItem

BATCH_ITEMS_MAX: Final = 1000
BATCH_BYTES_MAX: Final = 2 << 20
"""The size limit of one batch. It is well below the 8 MiB that a node accepts, so that no batch stalls the leader."""
POLL_S: Final = 1.0
"""The interval at which a wait polls the group's counts."""
SINGLE_READS_MAX: Final = 20
"""Up to this many items are read one by one. More are read as pages of their group."""


async def add_items(
    client: Client, items: Sequence[Mapping[str, Any]], progress: Callable[[int, int], None] | None
) -> list[Added]:
    """Add the items in order, in atomic batches. ``progress`` gets the number added and the total after each batch."""
    answers: list[Added] = []
    for batch in _batches(items):
        answers += (await Items(client).add_batch(batch))["items"]
        if progress is not None:
            progress(len(answers), len(items))
    return answers


def _batches(items: Sequence[Mapping[str, Any]]) -> Iterator[list[Mapping[str, Any]]]:
    batch: list[Mapping[str, Any]] = []
    batch_bytes = 0
    for item in items:
        size = len(json.dumps(item))
        if batch and (len(batch) == BATCH_ITEMS_MAX or batch_bytes + size > BATCH_BYTES_MAX):
            yield batch
            batch, batch_bytes = [], 0
        batch.append(item)
        batch_bytes += size
    if batch:
        yield batch


async def group_counts(client: Client, group: str) -> dict[str, int]:
    """Return the number of a group's items in each state."""
    rows = await Items(client).groups(1, group=group, consistency="leader")
    return rows[0]["by_state"] if rows else {}


async def wait_all(
    client: Client, group: str, work_ids: Sequence[str], progress: Callable[[int, int], None] | None
) -> list[WorkItem]:
    """Wait until all of ``work_ids`` have finished, and return those items in order. ``group`` may have others too.

    ``progress`` is called with the number of finished items and the total.
    """
    final: dict[str, WorkItem] = {}
    waiting = deque(work_ids)
    now_s, live_before = asyncio.get_running_loop().time, math.inf
    while waiting:
        live = sum(count for state, count in (await group_counts(client, group)).items() if state not in FINAL)
        if progress is not None:
            progress(len(work_ids) - min(live, len(waiting)), len(work_ids))
        # While items finish quickly, a request for each would slow the cluster down. The last one tells when to read.
        is_quick, live_before = live_before - live > SINGLE_READS_MAX, live
        if len(waiting) > SINGLE_READS_MAX and (is_quick or not live):
            if live and (await Items(client).get(waiting[-1], wait_s=POLL_S))["state"] not in FINAL:
                continue
            final |= {item["work_id"]: item for item in await group_items(client, group) if item["state"] in FINAL}
            waiting = deque(work_id for work_id in waiting if work_id not in final)
        until_s = now_s() + POLL_S
        while waiting and now_s() < until_s:
            item = await Items(client).get(waiting[0], wait_s=POLL_S)
            if item["state"] in FINAL:
                final[waiting.popleft()] = item
    return [final[work_id] for work_id in work_ids]
