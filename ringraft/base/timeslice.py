"""Time slicing, so that long computations do not block the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from ringraft.base.clock import Clock

ROUNDS = 3
"""A task whose sleep has ended needs three iterations of the event loop: to see its timer, fire it and run."""


async def yield_to_others() -> None:
    """Yield until every task that is due has run. A single ``sleep(0)`` is not enough for tasks that were sleeping."""
    for _ in range(ROUNDS):
        await asyncio.sleep(0)


async def in_slices(steps: Iterator[None], clock: Clock, slice_ms: float) -> None:
    """Run the steps, yielding to other tasks after every ``slice_ms``."""
    until_s = clock.monotonic_s() + slice_ms / 1000
    for _ in steps:
        if clock.monotonic_s() >= until_s:
            await yield_to_others()
            until_s = clock.monotonic_s() + slice_ms / 1000
