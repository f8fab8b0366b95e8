"""Downloads many small files, each of which would cost a round trip in which the link is idle.

A voter sends them in *batches*, which are paced like the pieces of one file. An object store has no such request, so
``fetch_many`` asks it for many at once. Whatever does not arrive is left to the download of single files.
"""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

import msgpack

from ringraft.base.filenames import FileName
from ringraft.bounds import BATCH_FILES_MAX
from ringraft.client.cluster import Client
from ringraft.client.errors import ClientError
from ringraft.client.fields import fields_of
from ringraft.client.slow_links import PIECE_S, PIECES_AT_ONCE, Pace

if TYPE_CHECKING:
    from ringraft.requests.files import BatchDownload

T = TypeVar("T")
SMALL_FILE_BYTES_MAX: Final = 512 << 10
"""A few larger files at once fill a link of 200 Mbit/s at a round trip of 80 ms."""
REQUESTS_MAX: Final = 128
QUICK_S: Final = PIECE_S / 2
STALL_S: Final = 12.0
"""A batch fails after this time without progress."""
REPLICATE_HEADER: Final = "X-Ringraft-Replicate"
"""Asks the voter that gets a small file to copy it to the others before it answers."""


class NamedFile(NamedTuple):
    name: FileName | None
    data: bytes


async def read_batches(client: Client, sizes: Mapping[str, int]) -> AsyncIterator[dict[str, NamedFile]]:
    """Yield intact files by their hashes, until a batch fails or is empty, as in a cluster with an object store."""
    left, pace = deque(sizes), Pace()
    while names := take_batch(left, sizes, pace.piece_bytes):
        begun_s = time.monotonic()
        if not (files := await read_batch(client, names)):
            return
        pace.took(sum(len(file.data) for file in files.values()), time.monotonic() - begun_s)
        yield files


async def read_batch(client: Client, names: Sequence[str]) -> dict[str, NamedFile] | None:
    """Return those of the files that a voter has, that are small, and that fit one piece. None if the request fails."""
    try:
        packed = (
            await client.request(
                "POST", "/data/batch", json=fields_of(lambda: BatchDownload)(files=names), deadline_s=STALL_S
            )
        ).content
        sent = [NamedFile(FileName.of(str(name)), data) for _, name, data in msgpack.unpackb(packed)]
        files = {hashlib.sha256(file.data).hexdigest(): file for file in sent}
    except (ClientError, ValueError, TypeError):
        return None
    return {sha256: files[sha256] for sha256 in names if sha256 in files}


def take_batch(left: deque[T], sizes: Mapping[T, int], room_bytes: int) -> list[T]:
    """Remove and return the first files that fit, and at least one."""
    batch: list[T] = []
    while left and len(batch) < BATCH_FILES_MAX and (not batch or sizes[left[0]] <= room_bytes):
        room_bytes -= sizes[left[0]]
        batch.append(left.popleft())
    return batch


async def fetch_many(
    names: Iterable[str], fetch: Callable[[str], Awaitable[bool]], requests_max: int = REQUESTS_MAX
) -> None:
    """Call ``fetch`` for each name, until it returns False.

    The number of requests grows by one with each quick answer, and falls by one with each slow one. So a slow link
    keeps as few as any other transfer, and heartbeats and renewals get through.
    """
    loop, left, running = asyncio.get_running_loop(), deque(names), PIECES_AT_ONCE

    async def fetch_in_turn() -> None:
        nonlocal running
        while left:
            begun_s = loop.time()
            if not await fetch(left.popleft()):
                left.clear()
            is_quick = loop.time() - begun_s < QUICK_S
            if is_quick and running < requests_max:
                running += 1
                group.create_task(fetch_in_turn())
            elif not is_quick and running > PIECES_AT_ONCE:
                running -= 1
                return

    async with asyncio.TaskGroup() as group:
        for _ in range(running):
            group.create_task(fetch_in_turn())
