"""Lets requests wait for a leader."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable

from ringraft.consensus.base import Leadership

POLL_S = 0.02
"""The pause between two attempts at the same leader, and the interval at which the consensus status is polled."""


class LeaderWait:
    """Wakes requests that found no leader. They share one timer, which runs only while any are waiting."""

    def __init__(self, leads: Callable[[], bool]) -> None:
        self.changes = 0
        """The number of new leaders that ``follow`` has seen."""
        self._leads = leads
        self._waiting: list[asyncio.Future[None]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._subscribers: list[Callable[[], None]] = []

    def __len__(self) -> int:
        """The number of waiting requests."""
        return len(self._waiting)

    async def follow(self, leaderships: AsyncIterator[Leadership]) -> None:
        """Wake the waiting requests whenever a leader is elected. Runs until cancelled."""
        async for leadership in leaderships:
            if leadership.leader_id is not None:
                self.changes += 1
                self._wake()
                for subscribe in self._subscribers:
                    subscribe()

    def subscribe(self, changed: Callable[[], None]) -> None:
        """Call ``changed`` whenever a new leader is elected."""
        self._subscribers.append(changed)

    async def wait(self, wait_s: float, *, since: int) -> None:
        """Return when there is a leader to try, or after ``wait_s``.

        ``since`` is the value of ``changes`` before the last attempt. A leader elected since then is tried at once;
        otherwise there is a pause first.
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
            # Also on a client disconnect: without a leader, nothing else would remove the future from the list.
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
