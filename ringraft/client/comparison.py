"""Reads the table that compares items, and the metrics of several items."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from ringraft.client.cluster import Client
from ringraft.client.items import Items
from ringraft.client.transfer import Progress

if TYPE_CHECKING:
    from ringraft.responses.work import ComparisonTable, Metrics

ROWS_MAX: Final = 50_000
IDS_MAX: Final = 100
"""The most rows that the API compares, and the most that can be named by their ids."""
BUILD_S: Final = 60.0
"""The time that a busy voter gets for a large table, beyond the client's time-out."""
READS_AT_ONCE: Final = 8
NOT_FINITE: Final = ("NaN", "Infinity", "-Infinity")


def chosen(group: str | None, work_ids: Sequence[str] | None) -> dict[str, str]:
    """The query parameter that selects a group or items. Raises ValueError."""
    if (group is None) == (not work_ids):
        raise ValueError("give either work ids or a group")
    if isinstance(work_ids, str):
        raise ValueError(f"work_ids is a list; write [{work_ids!r}]")
    if work_ids and len(work_ids) > IDS_MAX:
        raise ValueError(f"{len(work_ids)} ids are given, the limit is {IDS_MAX}; compare their group instead")
    return {"ids": ",".join(work_ids or ())} if group is None else {"group": group}


async def read_table(client: Client, query: Mapping[str, str | None], limit: int | None) -> ComparisonTable:
    """The answer of ``GET /work/compare`` with the first ``limit`` rows, or all. None in ``query`` is left out."""
    params = {name: value for name, value in query.items() if value is not None}
    params["limit"] = str(ROWS_MAX if limit is None else min(limit, ROWS_MAX))
    table, cursor = await _read_page(client, params)
    rows = {row["work_id"]: row for row in table["items"]}
    while cursor is not None and (limit is None or len(rows) < limit):
        page, cursor = await _read_page(client, params | {"cursor": cursor})
        # Rows of a running sweep may move between two pages.
        rows |= {row["work_id"]: row for row in page["items"]}
        table["reruns"] |= page["reruns"]
    table["items"] = list(rows.values())[:limit]
    return table


async def _read_page(client: Client, params: Mapping[str, str]) -> tuple[ComparisonTable, str | None]:
    page = await client.get("/work/compare", params=params, wait_s=BUILD_S)
    return page, page.pop("next_cursor")


def with_floats(table: ComparisonTable) -> list[dict[str, Any]]:
    """The table's rows, with the reported NaN and infinities as floats instead of strings."""
    reported = [column["name"] for column in table["columns"] if column["kind"] != "param"]
    return [
        row | {name: float(row[name]) for name in reported if row.get(name) in NOT_FINITE} for row in table["items"]
    ]


async def read_metrics(
    client: Client, work_ids: Sequence[str], params: Mapping[str, Any], progress: Progress | None = None
) -> dict[str, Metrics]:
    """The answer of ``GET /work/item/{id}/metrics`` for each id, in the order of the ids."""
    answers: dict[str, Metrics] = {}
    waiting = iter(work_ids)

    async def read_next() -> None:
        for work_id in waiting:
            answers[work_id] = await Items(client).metrics(work_id, **params)
            if progress is not None:
                progress(len(answers), len(work_ids))

    readers = [asyncio.create_task(read_next()) for _ in range(READS_AT_ONCE)]
    try:
        await asyncio.gather(*readers)
    finally:
        for reader in readers:
            reader.cancel()
        await asyncio.gather(*readers, return_exceptions=True)
    return {work_id: answers[work_id] for work_id in work_ids}
