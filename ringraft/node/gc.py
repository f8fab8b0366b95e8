"""Garbage collection policy that keeps pauses short on a voter with a large state.

The state is millions of long-lived objects without reference cycles, so reference counting frees them
(``tests/node/test_gc.py``). A full collection still visits them all, and the 120,000 objects of the code too. Those
alone take 100 ms of CPU time, which on a busy machine is longer than an election timeout. So:

- The two young generations are collected as usual, at ``YOUNG`` objects and at ten times that.
- The old generation is collected every few seconds. Once that takes ``OLD_CPU_S_MAX``, its objects are frozen with
  ``gc.freeze`` in constant time.
- A frozen cycle is not freed, so requests, connections and a worker's attempts break their cycles when they end.
- For the remaining cycles, everything is collected about once a day, but only on a node whose pause delays no other.

A node without a voter has no large state and no elections. It freezes only what its start has created.
"""

from __future__ import annotations

import gc
import logging
import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ringraft.base.clock import Clock

log = logging.getLogger(__name__)

YOUNG = 2_000
"""Net allocations between two collections of the youngest generation."""
YOUNG_COLLECTIONS = 10
NEVER = 1_000_000_000
LOOK_S = 5.0
OLD_CPU_S_MAX = 0.005
FULL_PERIOD_S = 86_400.0
"""Each period is up to a tenth longer, so that followers that started together do not pause together."""
FULL_ITEMS_MAX = 70_000
"""A larger state is never collected. This covers an hour's items of 50 busy machines."""


class GcPolicy:
    """Applies the garbage collection policy to this process. ``items`` returns the number of work items in memory."""

    def __init__(self, *, clock: Clock, items: Callable[[], int], may_pause: Callable[[], bool]) -> None:
        self._clock = clock
        self._items = items
        self._may_pause = may_pause
        self._schedule_full()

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
        if self._clock.monotonic_s() >= self._full_due_s and self._items() <= FULL_ITEMS_MAX and self._may_pause():
            self._collect_all()
            return
        # Each collection of the middle generation has moved up to 20,000 objects to the old one.
        is_large, began_s = gc.get_count()[2] > 0, time.thread_time()
        gc.collect(1 if is_large else 2)
        if is_large or time.thread_time() - began_s > OLD_CPU_S_MAX:
            gc.freeze()

    def _schedule_full(self) -> None:
        self._full_due_s = self._clock.monotonic_s() + FULL_PERIOD_S * random.uniform(1.0, 1.1)

    def _collect_all(self) -> None:
        began_s = self._clock.monotonic_s()
        gc.unfreeze()
        found = gc.collect()
        gc.freeze()
        self._schedule_full()
        took_ms = round((self._clock.monotonic_s() - began_s) * 1000, 1)
        log.debug("full garbage collection action=memory_full found=%d took_ms=%s", found, took_ms)
