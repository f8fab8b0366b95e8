"""Waiting until somebody leads."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable

from ringraft.consensus.base import Leadership

POLL_S = 0.02
"""The pause between two tries at the same leader, and how often the consensus is looked at while nobody tells."""


class LeaderWait:
    """Wakes requests that found no leader. One timer serves all of them, and only while there are some."""

    def __init__(self, leads: Callable[[], bool]) -> None:
        self.changes = 0
        """How often somebody came to lead, as far as ``follow`` heard."""
        self._leads = leads
        self._waiting: list[asyncio.Future[None]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._subscribers: list[Callable[[], None]] = []

    def __len__(self) -> int:
        """How many requests wait."""
        return len(self._waiting)

    async def follow(self, news: AsyncIterator[Leadership]) -> None:
        """While this runs, whoever waits is woken as soon as somebody comes to lead."""
        async for leadership in news:
            if leadership.leader_id is not None:
                self.changes += 1
                self._wake()
                for subscribe in self._subscribers:
                    subscribe()

    def subscribe(self, changed: Callable[[], None]) -> None:
        """Call ``changed`` whenever ``follow`` hears that somebody came to lead."""
        self._subscribers.append(changed)

    async def wait(self, wait_s: float, *, since: int) -> None:
        """Return when there is a leader to try, or when ``wait_s`` is over.

        ``since`` is what ``changes`` was before the last try: who came to lead after it is tried at once, and
        otherwise a pause comes first.
        """
        if self.changes != since:
            return
        loop = asyncio.get_running_loop()
        woken: asyncio.Future[None] = loop.create_future()
        self._waiting.append(woken)
        if self._timer is None:
            self._timer = loop.call_later(POLL_S, self._poll)
        try:
            await asyncio.wait({woken}, timeout=wait_s)
        finally:
            # Also when the client is gone: nobody else takes it off the list while nobody leads.
            woken.cancel()

    def _wake(self) -> None:
        for woken in self._waiting:
            if not woken.done():
                woken.set_result(None)
        self._waiting.clear()

    def _poll(self) -> None:
        self._timer = None
        self._waiting = [w for w in self._waiting if not w.done()]
        if not self._waiting:
            return
        if self._leads():
            self._wake()
        else:
            self._timer = asyncio.get_running_loop().call_later(POLL_S, self._poll)
