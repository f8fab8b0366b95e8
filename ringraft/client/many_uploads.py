"""Uploads many of a user's files. The small ones go in batches, and ``put_file`` takes whatever those leave."""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgpack

from ringraft.base.filenames import safe_name
from ringraft.client import presigned
from ringraft.client.cluster import Client
from ringraft.client.errors import ClientError
from ringraft.client.slow_links import PIECES_AT_ONCE, Pace
from ringraft.client.small_files import REPLICATE_HEADER, SMALL_FILE_BYTES_MAX, STALL_S, take_batch
from ringraft.client.transfer import check_users_file, put_file

if TYPE_CHECKING:
    from ringraft.responses.files import BatchUploaded

HEADERS: Final = {"Content-Type": "application/octet-stream", REPLICATE_HEADER: "1"}


async def put_files(client: Client, paths: Sequence[Path]) -> dict[Path, str]:
    """Like ``put_file`` for each path. Returns their hashes."""
    sizes = {} if await presigned.has_store(client) else await asyncio.to_thread(_small_sizes, paths)
    small, hashes = deque(sizes), dict[Path, str]()

    async def put_small() -> None:
        for address in client.addresses:
            with suppress(ClientError):
                return await _put_batches(client, address, small, sizes, hashes)

    await asyncio.gather(*(put_small() for _ in range(PIECES_AT_ONCE)))
    others = (path for path in dict.fromkeys(paths) if path not in hashes)

    async def put_others() -> None:
        for path in others:
            hashes[path] = await put_file(client, path)

    await asyncio.gather(*(put_others() for _ in range(PIECES_AT_ONCE)))
    return hashes


def _small_sizes(paths: Iterable[Path]) -> dict[Path, int]:
    sizes = {path: path.stat().st_size for path in paths if path.is_file()}
    return {path: size for path, size in sizes.items() if size <= SMALL_FILE_BYTES_MAX}


async def _put_batches(
    client: Client, address: str, left: deque[Path], sizes: Mapping[Path, int], hashes: dict[Path, str]
) -> None:
    """Add the files that have arrived to ``hashes``, until a batch adds none. Raises ClientError, OSError."""
    pace = Pace()
    while paths := take_batch(left, sizes, pace.piece_bytes):
        sent, body = await asyncio.to_thread(_read_batch, paths)
        begun_s = time.monotonic()
        answer: BatchUploaded = (await client.send("PUT", address, "/data/batch", body, HEADERS, STALL_S)).body
        pace.took(len(body), time.monotonic() - begun_s)
        if not (replicated := set(answer["replicated"])):
            return
        hashes |= {path: sha256 for path, sha256 in sent.items() if sha256 in replicated}


def _read_batch(paths: Iterable[Path]) -> tuple[dict[Path, str], bytes]:
    """Return the files' hashes, and the body of their request. Raises OSError."""
    hashes, files = {}, []
    for path in paths:
        check_users_file(path)
        data = path.read_bytes()
        hashes[path] = hashlib.sha256(data).hexdigest()
        files.append((hashes[path], safe_name(path.name), data))
    return hashes, msgpack.packb(files)
