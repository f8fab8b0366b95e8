"""Garbage collection policy that keeps pauses short on a voter with a large state.

The state is millions of long-lived objects without reference cycles, so reference counting frees them
(``tests/node/test_gc.py``). A full collection still visits them all, and at a million items that takes longer than an
election timeout. Cycles come from small, short-lived objects: requests, connections and exceptions. So:

- The two young generations are collected as usual, at ``YOUNG`` objects and at ten times that. This takes 1 to 5 ms.
- The old generation is collected every few seconds while it is small. When it is large it consists mostly of new items,
  and is frozen with ``gc.freeze`` in constant time.
- Everything, frozen objects included, is collected every ``FULL_PERIOD_S`` if the estimated pause is at most
  ``FULL_MS_MAX``, and once a day if it is at most ``DAILY_MS_MAX``, which covers an hour's items of 50 busy machines.
  With a larger state this never happens. Each connection that was open during a freeze then leaks about 20 KiB.
"""

from __future__ import annotations

import gc
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ringraft.base.clock import Clock

log = logging.getLogger(__name__)

YOUNG = 2_000
"""Net allocations between two collections of the youngest generation."""
YOUNG_COLLECTIONS = 10
NEVER = 1_000_000_000
LOOK_S = 5.0
OLD_MAX = 20_000
"""The most objects with which the old generation is still collected. That takes 8 ms, at 0.4 µs per object."""
FULL_PERIOD_S = 600.0
FULL_MS_MAX = 25.0
DAILY_PERIOD_S = 86_400.0
DAILY_MS_MAX = 100.0
"""A third of the shortest election timeout."""
FULL_US_PER_ITEM = 1.2
FULL_MS_BASE = 15.0
"""Estimated duration of a full collection without any items."""


class GcPolicy:
    """Applies the garbage collection policy to this process. ``items`` returns the number of work items in memory."""

    def __init__(self, *, clock: Clock, items: Callable[[], int]) -> None:
        self._clock = clock
        self._items = items
        self._old = 0
        """Upper bound of the objects that entered the old generation since the last freeze."""
        self._full_s = clock.monotonic_s()

    @contextmanager
    def restoring(self) -> Iterator[None]:
        """Disable collection while the state is restored, then freeze the result. This saves a tenth of the time."""
        gc.set_threshold(YOUNG, YOUNG_COLLECTIONS, NEVER)
        gc.disable()
        try:
            yield
        finally:
            gc.enable()
        gc.freeze()

    def settle(self) -> None:
        """Collect the garbage of start-up and freeze the rest."""
        gc.collect()
        gc.freeze()

    async def look(self) -> None:
        """Garbage-collect Python's oldest generation of objects, or freeze it if large. Call this every ``LOOK_S``."""
        young_collections = gc.get_count()[2]
        self._old += young_collections * YOUNG_COLLECTIONS * YOUNG
        if self._is_full_due():
            self._collect_all()
        elif self._old > OLD_MAX:
            gc.freeze()
            self._old = 0
        elif young_collections:
            gc.collect()

    def _is_full_due(self) -> bool:
        takes_ms = FULL_MS_BASE + self._items() * FULL_US_PER_ITEM / 1000
        period_s = FULL_PERIOD_S if takes_ms <= FULL_MS_MAX else DAILY_PERIOD_S
        return takes_ms <= DAILY_MS_MAX and self._clock.monotonic_s() - self._full_s >= period_s

    def _collect_all(self) -> None:
        self._full_s = began_s = self._clock.monotonic_s()
        gc.unfreeze()
        found = gc.collect()
        gc.freeze()
        self._old = 0
        took_ms = round((self._clock.monotonic_s() - began_s) * 1000, 1)
        log.debug("full garbage collection action=memory_full found=%d took_ms=%s", found, took_ms)
