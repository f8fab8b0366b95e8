"""Who leads, told to whoever watches."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from ringraft.consensus.base import Leadership

CHANGES_MAX = 256
"""A watcher that falls further behind than this misses the oldest changes."""


class LeadershipFeed:
    """Publishes the current leadership and its changes to watchers."""

    def __init__(self, present: Leadership) -> None:
        self.present = present
        # A dict keeps insertion order, so watchers wake in a deterministic order.
        self._watchers: dict[asyncio.Queue[Leadership], None] = {}

    def tell(self, present: Leadership) -> None:
        self.present = present
        for changes in self._watchers:
            if changes.full():
                changes.get_nowait()
            changes.put_nowait(present)

    async def watch(self) -> AsyncIterator[Leadership]:
        """Yield the current leadership, then every change."""
        changes: asyncio.Queue[Leadership] = asyncio.Queue(CHANGES_MAX)
        changes.put_nowait(self.present)
        self._watchers[changes] = None
        try:
            while True:
                yield await changes.get()
        finally:
            del self._watchers[changes]
