"""Spreads the closing of many connections over iterations of the event loop.

A fleet that loses its network, or a proxy that restarts, closes thousands of connections at once. Ending them all in
one iteration would keep Raft waiting for about an election timeout.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

STEPS_MAX: Final = 128
"""The steps in one iteration. Together they take about as long as the requests that start in one."""


class Closing:
    """Runs a step at once while there are few, and otherwise in a later iteration, in the order of arrival."""

    def __init__(self) -> None:
        self._waiting: deque[Callable[[], None]] = deque()
        """At most two steps of each open connection."""
        self._steps = 0

    def run(self, step: Callable[[], None]) -> None:
        if self._waiting or self._steps >= STEPS_MAX:
            self._waiting.append(step)
        else:
            self._take(step)

    def _take(self, step: Callable[[], None]) -> None:
        if not self._steps:
            asyncio.get_running_loop().call_soon(self._next_iteration)
        self._steps += 1
        step()

    def _next_iteration(self) -> None:
        self._steps = 0
        while self._waiting and self._steps < STEPS_MAX:
            self._take(self._waiting.popleft())
