"""Sends writes at a steady rate, to measure how long the cluster acknowledges none."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from itertools import pairwise
from typing import TYPE_CHECKING

from ringraft.client import ClientError
from ringraft.client.items import Items

if TYPE_CHECKING:
    from ringraft.client import Client

PROBES_PER_S = 50
PROBE_TIMEOUT_S = 10.0
IN_FLIGHT_MAX = 25
"""The most unanswered probe writes. Their retries measure an outage, which hundreds would prolong on a busy machine."""
PROBE_TYPE = "probe"
"""The work type of the probe items. No worker runs it, so probes do not compete with the games."""
SETTLE_S = 1.0


class Prober:
    """Adds a tiny item every 20 ms without waiting for the previous answer, and records each acknowledgement.

    The client retries a write that a failover interrupts with the same idempotency key, as any client would.
    """

    def __init__(self, client: Client, group: str) -> None:
        self.client = client
        self.group = group
        self.acknowledged_s: list[float] = []
        """Monotonic times of the acknowledgements, in order."""
        self.failed = 0
        self._in_flight: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        """Add tiny test items at a steady rate until cancelled. Unanswered requests are then abandoned."""
        due_s = time.monotonic()
        try:
            while True:
                if len(self._in_flight) < IN_FLIGHT_MAX:
                    task = asyncio.create_task(self._probe())
                    self._in_flight.add(task)
                    task.add_done_callback(self._in_flight.discard)
                due_s = max(due_s + 1 / PROBES_PER_S, time.monotonic() - 1)
                await asyncio.sleep(max(0.0, due_s - time.monotonic()))
        finally:
            for task in self._in_flight:
                task.cancel()
            await asyncio.gather(*self._in_flight, return_exceptions=True)

    async def _probe(self) -> None:
        body = {"work_type": PROBE_TYPE, "group": self.group, "priority": 0}
        try:
            await Items(self.client, deadline_s=PROBE_TIMEOUT_S).add(body)
            self.acknowledged_s.append(time.monotonic())
        except ClientError:
            self.failed += 1

    def gap_s(self, from_s: float, to_s: float) -> float | None:
        """The longest gap between acknowledged writes that overlaps ``from_s`` to ``to_s``. None if unmeasured."""
        return longest_gap_s(self.acknowledged_s, from_s, to_s)


def longest_gap_s(times_s: Sequence[float], from_s: float, to_s: float) -> float | None:
    """Return the longest gap between consecutive ``times_s`` that overlaps the interval ``from_s`` to ``to_s``."""
    return max((b - a for a, b in pairwise(times_s) if b >= from_s and a <= to_s), default=None)
