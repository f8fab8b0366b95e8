"""Polls a cluster of real processes from asynchronous tests."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from ringraft.client import ClientError


async def until(condition: Callable[[], Awaitable[Any]]) -> Any:
    """Poll ``condition`` and return its first truthy result. Client errors are ignored."""
    while True:
        try:
            if found := await condition():
                return found
        except ClientError:
            pass
        await asyncio.sleep(0.3)
