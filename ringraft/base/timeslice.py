"""Turns of the event loop, for whatever takes long on it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from ringraft.base.clock import Clock

ROUNDS = 3
"""A task whose sleep is over runs in the third round from now: its timer is seen in the first, fires in the second."""


async def others_first() -> None:
    """Let all that is due by now run. After a single ``sleep(0)`` a task that slept still waits for two more pieces
    of work like the one before it."""
    for _ in range(ROUNDS):
        await asyncio.sleep(0)


async def in_slices(steps: Iterator[None], clock: Clock, slice_ms: float) -> None:
    """Take small steps, and let all others run after each ``slice_ms`` of them."""
    until_s = clock.monotonic_s() + slice_ms / 1000
    for _ in steps:
        if clock.monotonic_s() >= until_s:
            await others_first()
            until_s = clock.monotonic_s() + slice_ms / 1000
