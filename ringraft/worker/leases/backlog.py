"""Prefetching: the items that a worker has claimed ahead of free slots, and the rule for how many to claim.

A claim takes longer than a short item, so a worker that claimed only for free slots would mostly wait. It therefore
claims as many extra items as it has completed in the last ``AHEAD_S``. That number grows while short items keep coming,
and drops to zero when they stop.

The worker cannot know how long an item will run, and must not hold work that an idle worker could run. So it
immediately releases extra items whose type is not known to be short, and any item that has waited ``WAIT_S_MAX``. A
release does not count as an attempt, and the item keeps its place in the queue.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from ringraft.worker.item import LeasedItem
from ringraft.worker.leases.speeds import Speeds

AHEAD_S: Final = 0.25
"""Seconds of work to claim ahead, in addition to the round-trip time of a claim."""
ROUND_TRIP_S_MAX: Final = 0.25
AHEAD_MIN: Final = 4
"""With fewer recent completions than this, nothing is claimed ahead."""
AHEAD_MAX: Final = 200
WAIT_S_MAX: Final = 0.5


@dataclass(frozen=True, slots=True)
class Claimed:
    """A claimed item that has not started."""

    item: LeasedItem
    asked_s: float
    """The loop's time when the claim was sent. The lease began no earlier."""
    granted_s: float
    stretch: int
    """The claim asked for a lease of this many times ``worker.lease_s``."""


class Backlog:
    """The claimed items that wait for a slot, oldest first."""

    def __init__(self, speeds: Speeds, release: Callable[[list[LeasedItem]], None]) -> None:
        self._speeds = speeds
        self._release = release
        self._waiting: deque[Claimed] = deque()
        self._completed_s: deque[float] = deque(maxlen=AHEAD_MAX)
        self._round_trip_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        return len(self._waiting)

    def note_completed(self, work_type: str) -> None:
        if self._speeds.is_short(work_type):
            self._completed_s.append(asyncio.get_running_loop().time())

    def wanted(self) -> int:
        """Return how many items to claim beyond the free slots.

        Zero while the backlog is over half full, so that claims come in large batches.
        """
        since_s = asyncio.get_running_loop().time() - AHEAD_S - self._round_trip_s
        while self._completed_s and self._completed_s[0] < since_s:
            self._completed_s.popleft()
        target = len(self._completed_s)
        return target - len(self._waiting) if target >= AHEAD_MIN and 2 * len(self._waiting) <= target else 0

    def add(self, items: Sequence[LeasedItem], *, asked: int, asked_s: float, free: int, stretch: int = 1) -> None:
        """Add the items from a claim for ``asked`` items. The first ``free`` of them can start at once."""
        now_s = asyncio.get_running_loop().time()
        self._round_trip_s = min(now_s - asked_s, ROUND_TRIP_S_MAX)
        if len(items) < asked:  # The queue is running out.
            while len(self._completed_s) > len(items):
                self._completed_s.popleft()
        surplus = []
        for index, item in enumerate(items):
            is_short = self._speeds.is_short(item.work_type)
            if not is_short:
                self._completed_s.clear()
            if item.gang:  # Its other members are waiting, and a release would break up the gang.
                self._waiting.appendleft(Claimed(item, asked_s, now_s, stretch))
            elif is_short or index < free:
                self._waiting.append(Claimed(item, asked_s, now_s, stretch))
            else:
                surplus.append(item)
        if surplus:
            self._release(surplus)
        if self._timer is None and len(self._waiting) > free:
            self._timer = asyncio.get_running_loop().call_later(WAIT_S_MAX, self._check_age)

    def take(self, count: int) -> list[Claimed]:
        """Remove and return up to ``count`` items."""
        return [self._waiting.popleft() for _ in range(min(count, len(self._waiting)))]

    def release_all(self) -> None:
        """Return every prefetched item to the queue, and stop prefetching until items complete quickly again."""
        self._completed_s.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._waiting:
            self._release([claimed.item for claimed in self.take(len(self._waiting))])

    def _check_age(self) -> None:
        loop, self._timer = asyncio.get_running_loop(), None
        if self._waiting:
            due_s = min(claimed.granted_s for claimed in self._waiting) + WAIT_S_MAX
            if due_s <= loop.time():
                self.release_all()
            else:
                self._timer = loop.call_at(due_s, self._check_age)
