"""Downloads many small files, each of which would cost a round trip in which the link is idle.

A voter sends them in *batches*, which are paced like the pieces of one file. An object store has no such request, so
``fetch_many`` asks it for many at once. Whatever does not arrive is left to the download of single files.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final

import msgspec

from ringraft.client.slow_links import PIECE_BYTES_MAX, PIECE_S, PIECES_AT_ONCE
from ringraft.data.store import NoSuchFile, SmallFile, Store

SMALL_FILE_BYTES_MAX: Final = 512 << 10
"""A few larger files at once fill a link of 200 Mbit/s at a round trip of 80 ms."""
BATCH_FILES_MAX: Final = 256
ANSWER_BYTES_MAX: Final = PIECE_BYTES_MAX + 1024 * BATCH_FILES_MAX
"""With each file's hash and name."""
REQUESTS_MAX: Final = 128
STORED_TOGETHER: Final = 64
"""This many files from an object store are written to the disk as one batch, so that they share its syncs."""
QUICK_S: Final = PIECE_S / 2


decode_batch: Final = msgspec.msgpack.Decoder(list[SmallFile]).decode


def encode_batch(store: Store, names: Iterable[str]) -> bytes:
    """Return those of the files that the store has, that are small, and that fit one piece. Blocks on the disk."""
    files, room_bytes = [], PIECE_BYTES_MAX
    for sha256 in names:
        limit_bytes = min(room_bytes, SMALL_FILE_BYTES_MAX)
        with contextlib.suppress(NoSuchFile), store.open(sha256) as file:
            if os.fstat(file.fileno()).st_size <= limit_bytes:
                name = store.name(sha256)
                files.append(SmallFile(sha256, "" if name is None else name.text, file.read()))
                room_bytes -= len(files[-1].data)
    return msgspec.msgpack.encode(files)


def take_batch(left: deque[str], sizes: Mapping[str, int], room_bytes: int) -> list[str]:
    """Remove and return the first files that fit, and at least one."""
    batch: list[str] = []
    while left and len(batch) < BATCH_FILES_MAX and (not batch or sizes[left[0]] <= room_bytes):
        room_bytes -= sizes[left[0]]
        batch.append(left.popleft())
    return batch


async def fetch_many(names: Iterable[str], fetch: Callable[[str], Awaitable[bool]]) -> None:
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
            if is_quick and running < REQUESTS_MAX:
                running += 1
                group.create_task(fetch_in_turn())
            elif not is_quick and running > PIECES_AT_ONCE:
                running -= 1
                return

    async with asyncio.TaskGroup() as group:
        for _ in range(running):
            group.create_task(fetch_in_turn())
