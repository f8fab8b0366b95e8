"""An in-memory ring buffer of the newest events, for ``/events``.

Events are derived from applied entries, so every voter has the same events with the same sequence numbers. A reader
that asks for events older than the buffer is told that it lost some.
"""

from __future__ import annotations

import asyncio
import bisect
from collections.abc import Sequence
from dataclasses import dataclass

from ringraft.state.model import EVENTS_PER_ENTRY, Event


@dataclass(frozen=True, slots=True)
class EventPage:
    """The events after a sequence number. ``next`` is the number to pass in the next request."""

    events: tuple[Event, ...]
    next: int
    lost: bool
    """True if events between the requested number and this page are no longer on this node."""


class EventRing:
    """The newest ``size`` events, by sequence number."""

    def __init__(self, size: int) -> None:
        assert size > 0
        self._size = size
        # A list that is trimmed at twice its size: appends and binary search are cheap, and trimming is amortised O(1).
        self._events: list[Event] = []
        self._lost_through = 0
        self._changed: asyncio.Future[None] | None = None

    @property
    def newest_seq(self) -> int:
        """The sequence number of the newest event, or of the newest lost event if the buffer is empty."""
        return self._events[-1].seq if self._events else self._lost_through

    def __len__(self) -> int:
        return min(len(self._events), self._size)

    def append(self, events: Sequence[Event]) -> None:
        """Append the events of one applied entry. Does not block or raise."""
        if not events:
            return
        self._events.extend(events)
        if len(self._events) > 2 * self._size:
            cut = len(self._events) - self._size
            self._lost_through = self._events[cut - 1].seq
            del self._events[:cut]
        self._wake()

    def restart_after(self, index: int) -> None:
        """Clear the buffer after a snapshot at ``index`` has replaced the state."""
        self._events.clear()
        self._lost_through = (index + 1) * EVENTS_PER_ENTRY - 1
        self._wake()

    def since(self, seq: int, limit: int, *, newest: bool = False) -> EventPage:
        """The first ``limit`` events with a number above ``seq``, or the last with ``newest``; oldest first."""
        start = bisect.bisect_right(self._events, seq, key=lambda event: event.seq)
        if newest:
            start = max(start, len(self._events) - limit)
        # Treat events beyond ``size`` as trimmed, so that the result does not depend on when trimming happens.
        oldest = max(0, len(self._events) - self._size)
        lost = seq < (self._events[oldest - 1].seq if oldest else self._lost_through)
        page = tuple(self._events[max(start, oldest) : max(start, oldest) + limit])
        following = page[-1].seq if page else max(seq, self._lost_through)
        return EventPage(events=page, next=following, lost=lost)

    async def wait(self, seq: int, wait_s: float) -> bool:
        """Wait at most ``wait_s`` seconds for an event above ``seq``. Return True if there is one."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + wait_s
        while self.newest_seq <= seq:
            remaining = deadline - loop.time()
            if remaining <= 0:
                return False
            if self._changed is None:
                self._changed = loop.create_future()
            await asyncio.wait({self._changed}, timeout=remaining)
        return True

    def _wake(self) -> None:
        if self._changed is not None:
            changed, self._changed = self._changed, None
            if not changed.done():
                changed.set_result(None)
