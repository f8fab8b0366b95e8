"""Refuses an upload that exceeds ``data.file_bytes_max``, before any of it is read.

Each node has its own setting. With an object store the leader's counts. Without one, an upload tries each of the
client's addresses.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import TYPE_CHECKING

from ringraft.base.byte_sizes import HIGHEST_FILE_LIMIT_BYTES, LOWEST_FILE_LIMIT_BYTES, format_bytes
from ringraft.client import presigned
from ringraft.client.cluster import Client
from ringraft.client.errors import ApiError, ClientError
from ringraft.client.files import Files

if TYPE_CHECKING:
    from ringraft.responses.files import StoreStatus


async def check_sizes(client: Client, bytes_by_label: Mapping[str, int], way_out: str) -> None:
    """Raise ApiError if the cluster would refuse the largest of these files. ``way_out`` says how to do without it."""
    if any(size_bytes > LOWEST_FILE_LIMIT_BYTES for size_bytes in bytes_by_label.values()):
        largest = max(bytes_by_label, key=lambda label: bytes_by_label[label])
        await check_size(client, await presigned.store_status(client), largest, bytes_by_label[largest], way_out)


async def check_size(client: Client, status: StoreStatus | None, label: str, size_bytes: int, way_out: str) -> None:
    """Like ``check_sizes``, given one voter's ``store_status``. A file within that voter's limit costs no request."""
    if status is None or size_bytes <= status["file_bytes_max"]:
        return
    has_store = status["store"] is not None
    limit_bytes = await (_limit_of_leader(client) if has_store else _highest_limit(client))
    if limit_bytes is None or size_bytes <= limit_bytes:
        return
    detail = (
        f"{label} has {format_bytes(size_bytes)}, and the limit for one stored file is {format_bytes(limit_bytes)} "
        f"(data.file_bytes_max is {limit_bytes}); {way_out}. "
    )
    if size_bytes > HIGHEST_FILE_LIMIT_BYTES:
        detail += f"The limit cannot be above {format_bytes(HIGHEST_FILE_LIMIT_BYTES)}"
    else:
        detail += f"Or set data.file_bytes_max to at least {size_bytes} on every node, workers too, and restart them"
    # Programs know this refusal by the codes that the nodes give it.
    http_status, code = (413, "too_large") if has_store else (503, "disk_full")
    problem = {"status": http_status, "code": code, "detail": detail, "retryable": False, "outcome": "not_applied"}
    raise ApiError(http_status, problem)


async def _limit_of_leader(client: Client) -> int | None:
    try:
        return (await Files(client).status())["file_bytes_max"]
    except ClientError:
        return None


async def _highest_limit(client: Client) -> int | None:
    """Return the highest limit at the addresses that answer, or None if none does."""
    statuses = await asyncio.gather(*(presigned.store_status(client, address) for address in client.addresses))
    return max((status["file_bytes_max"] for status in statuses if status), default=None)
