"""Reads the output of an item's attempts."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import Any, Final

from ringraft.base.invocation import Invocation, parse
from ringraft.client.cluster import Client
from ringraft.client.errors import ApiError
from ringraft.client.records import FINAL

LONG_POLL_S: Final = 10.0
POLL_S: Final = 0.5
ATTEMPTS_READ_MAX: Final = 5
"""The most logs that are searched for what an item's program got."""


def selection(attempt: int | None, rank: int) -> dict[str, int]:
    """Return the query parameters that select an attempt and a gang member, without the defaults."""
    return ({} if attempt is None else {"attempt": attempt}) | ({"rank": rank} if rank else {})


async def read_log(client: Client, work_id: str, attempt: int | None = None, rank: int = 0) -> str:
    """Return the stored output of one attempt, by default the newest."""
    answer = await client.request("GET", f"/work/item/{work_id}/log", params=selection(attempt, rank))
    return answer.content.decode(errors="replace")


async def read_resources(client: Client, work_id: str) -> dict[str, Any]:
    """Return the newest attempt's use of CPUs, memory and GPUs."""
    return dict(await client.get(f"/work/item/{work_id}/resources"))


async def read_invocation(
    client: Client, work_id: str, attempts: Sequence[Mapping[str, Any]]
) -> tuple[Mapping[str, Any], Invocation] | None:
    """Return one of ``attempts`` and what its program got, or None if no log says that.

    It is the attempt that completed the item, or else the newest whose program was started.
    """
    completed = [attempt for attempt in attempts if attempt["outcome"] == "completed"]
    for attempt in reversed(completed or attempts[-ATTEMPTS_READ_MAX:]):
        try:
            log = await read_log(client, work_id, attempt["attempt"])
        except ApiError as error:
            if error.code != "not_found":
                raise
            log = ""
        if (invocation := parse(log)) is not None:
            return attempt, invocation
    return None


async def follow_log(
    client: Client,
    work_id: str,
    attempt: int | None = None,
    rank: int = 0,
    on_attempt: Callable[[int, str], None] = lambda number, node_id: None,
) -> AsyncIterator[str]:
    """Yield an item's output as it is written.

    With ``attempt``, only that attempt is followed. Otherwise the newest attempt and all later ones are, until the item
    finishes. ``on_attempt`` is called with the number and the node of each attempt, before its first output.
    """
    number, offset, announced, may_lag = attempt, 0, 0, True
    while True:
        query = selection(number, rank) | {"offset": offset, "wait_s": LONG_POLL_S}
        try:
            page = await client.get(f"/work/item/{work_id}/output", params=query, wait_s=LONG_POLL_S)
        except ApiError as error:
            if error.code != "not_found" or selection(number, rank) or not may_lag:
                raise
            may_lag = False  # The node may not have applied the item's addition yet.
            await client.get(f"/work/item/{work_id}")
            await asyncio.sleep(POLL_S)
            continue
        number, offset = page["attempt"] or None, page["next_offset"]
        if number is not None and number != announced:
            on_attempt(announced := number, page["node_id"])
        if page["text"]:
            yield page["text"]
        if not page["is_complete"]:
            continue
        if number is None:
            return
        if offset == 0 and (text := await read_log(client, work_id, number, rank)):
            yield text  # The worker has it, and has not sent it to the voters.
            offset = len(text.encode())
        while attempt is None and page["attempts"] == number and page["state"] not in FINAL:
            await asyncio.sleep(POLL_S)
            page = await client.get(f"/work/item/{work_id}/output", params=selection(number, rank) | {"offset": offset})
            offset = page["next_offset"]
            if page["text"]:
                yield page["text"]
        if attempt is not None or page["attempts"] == number:
            return
        number, offset = number + 1, 0
