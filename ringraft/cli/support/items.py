"""Work items through a client: by a shortened id, page by page, until they are final, as a table."""

from __future__ import annotations

import asyncio
import codecs
import json
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager
from typing import Any, Protocol

import click

from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import ago, echo_err, print_json
from ringraft.cli.support.tables import print_table
from ringraft.client import ApiError, Client, Unreachable

Item = dict[str, Any]

FINAL = frozenset({"COMPLETED", "FAILED", "CANCELLED"})
PAGE_MAX = 1000
"""Items in one page, by the REST contract."""
ALIKE_SHOWN = 5
"""Of the items that a shortened id could be."""
LONG_POLL_S = 20.0
"""How long a node is asked to hold back the answer to "tell me when it is final"."""
POLL_S = 0.5
"""How often changes short of the end are looked for."""
ENDED_S = 2.0
"""How often it is looked whether a followed attempt has ended, and how long its last words may take."""


class Reader(Protocol):
    """What is needed of ``ringraft.client.Client``."""

    async def get(self, path: str, **options: Any) -> Any: ...

    async def post(self, path: str, body: Any = None, **options: Any) -> Any: ...


async def read(client: Reader, work_id: str) -> Item:
    """The item with this id, or the only one held whose id begins so."""
    try:
        item: Item = await client.get(f"/work/item/{work_id}")
        return item
    except ApiError as error:
        if error.code != "not_found":
            raise
        found = [item async for item in paginate(client, {"prefix": work_id}, ALIKE_SHOWN + 1)]
        if len(found) > 1:
            some = ", ".join(item["work_id"] for item in found[:ALIKE_SHOWN])
            more = " and more" if len(found) > ALIKE_SHOWN else ""
            raise CommandFailed(ExitCode.USAGE, f"{work_id} could be {some}{more}: give more of the id") from None
        if not found:
            raise
        return found[0]


async def paginate(
    client: Reader, params: Mapping[str, Any], limit: int | None, path: str = "/work/items"
) -> AsyncIterator[Item]:
    """Items page by page, at most ``limit``."""
    cursor: str | None = None
    left = limit
    while left is None or left > 0:
        page_params = {**params, "limit": PAGE_MAX if left is None else min(PAGE_MAX, left)}
        if cursor is not None:
            page_params["cursor"] = cursor
        page = await client.get(path, params=page_params)
        for item in page["items"]:
            yield item
        left = None if left is None else left - len(page["items"])
        cursor = page.get("next_cursor")
        if cursor is None:
            return


async def wait_final(client: Reader, work_id: str) -> Item:
    """The item once it is final; waits for as long as that takes."""
    while True:
        item: Item = await client.get(
            f"/work/item/{work_id}", params={"wait_s": f"{LONG_POLL_S:g}"}, wait_s=LONG_POLL_S
        )
        if item["state"] in FINAL:
            return item


async def changes(client: Reader, work_ids: Iterable[str]) -> AsyncIterator[Item]:
    """Each item as it is now and whenever its state, holder or progress changes, until all are final."""
    seen: dict[str, tuple[Any, ...]] = {}
    open_ids = list(work_ids)
    while open_ids:
        for work_id in list(open_ids):
            item: Item = await client.get(f"/work/item/{work_id}")
            mark = (item["state"], (item.get("lease") or {}).get("node_id"), item.get("progress"), item["attempt"])
            if seen.get(work_id) != mark:
                seen[work_id] = mark
                yield item
            if item["state"] in FINAL:
                open_ids.remove(work_id)
        if open_ids:
            await asyncio.sleep(POLL_S)


async def log(client: Reader, work_id: str) -> str:
    """The tail of the latest attempt's output."""
    text = await client.get(f"/work/item/{work_id}/log")
    return text if isinstance(text, str) else str(text.get("log", ""))


async def follow_log(client: Client, work_id: str, write: Callable[[str], None]) -> None:
    """The output of each attempt as it is written, until the item is final."""
    followed: int | None = 0
    while True:
        item: Item = await client.get(f"/work/item/{work_id}")
        token = _newest_token(item)
        if token != followed:
            try:
                await _follow_attempt(client, work_id, token, write)
                followed = token
            except ApiError as error:
                # An attempt that was granted only now has no output yet.
                if error.code != "not_found" or item["state"] in FINAL:
                    raise
            except Unreachable as error:
                echo_err(f"{error}; from where the output still is:")
        elif item["state"] in FINAL:
            return
        await asyncio.sleep(POLL_S)


async def _follow_attempt(client: Client, work_id: str, token: int | None, write: Callable[[str], None]) -> None:
    """Until the attempt ends, as its node says or, should that be silent, as the cluster does."""
    decode = codecs.getincrementaldecoder("utf-8")("replace").decode
    path = f"/work/item/{work_id}/log"
    reading = asyncio.create_task(
        client.download(path, lambda piece: write(decode(piece)), params={"follow": "1"}, stall_s=None)
    )
    try:
        while not (await asyncio.wait({reading}, timeout=ENDED_S))[0]:
            item: Item = await client.get(f"/work/item/{work_id}")
            if item["state"] in FINAL or _newest_token(item) != token:
                await asyncio.wait({reading}, timeout=ENDED_S)
                break
        if reading.done():
            await reading
    finally:
        reading.cancel()
        await asyncio.gather(reading, return_exceptions=True)


def _newest_token(item: Item) -> int | None:
    """Of the latest attempt; None before the first."""
    grants = [item["lease"], *item["history"][-1:]]
    return next((grant["token"] for grant in grants if grant), None)


@asynccontextmanager
async def within(seconds: float | None) -> AsyncIterator[None]:
    """Give up after ``seconds`` with the exit code for it; None waits for ever."""
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        raise CommandFailed(ExitCode.UNKNOWN, f"not final within {seconds:g} s") from None


def print_items(found: list[Item], *, as_json: bool, quiet: bool = False) -> None:
    """A row for each, or only its id."""
    if as_json:
        print_json(found[0] if len(found) == 1 else {"items": found})
        return
    if quiet:
        for item in found:
            print(item["work_id"])
        return
    columns = ("WORK ID", "TYPE", "STATE", "PRIO#", "TRY", "NODE", "AGE#", "ERROR", "+GROUP", "+CREATED", "+CONFIG")
    print_table(columns, (_row(item) for item in found))


def _row(item: dict[str, Any]) -> tuple[Any, ...]:
    lease = item.get("lease") or {}
    # attempt counts those that are spent; people count from the first.
    tries = f"{item['attempt'] if item['state'] == 'FAILED' else item['attempt'] + 1}/{item['max_attempts']}"
    error = (item.get("error") or "").splitlines()[:1]
    age = (ago(item["created_at"]) or "").removesuffix(" ago")
    return (
        item["work_id"],
        item["work_type"],
        item["state"],
        item["priority"],
        tries,
        lease.get("node_id"),
        age,
        error[0] if error else None,
        item.get("group"),
        item["created_at"],
        json.dumps(item["config"], ensure_ascii=False),
    )


def exit_code_of(found: Iterable[Item]) -> ExitCode:
    """0 when all are COMPLETED, else 3."""
    return ExitCode.OK if all(item["state"] == "COMPLETED" for item in found) else ExitCode.WORK_FAILED


def parse_pairs(words: Iterable[str]) -> Iterator[tuple[str, Any]]:
    """The members of a config, said as KEY=VALUE; what reads as JSON is taken so."""
    for word in words:
        name, equals, value = word.partition("=")
        if not equals or not name:
            raise click.UsageError(f"{word!r}: write the item's config as KEY=VALUE")
        try:
            yield name, json.loads(value)
        except ValueError:
            if value.startswith(("{", "[")):
                example = '{"a": 1}' if value.startswith("{") else '["a", "b"]'
                echo_err(
                    f"warning: {name} is not JSON and is sent as text; for JSON, quote it as in '{name}={example}'"
                )
            yield name, value
