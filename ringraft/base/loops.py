"""Supervises a node's background loops, and reports their health.

A periodic loop calls its body repeatedly, each time with a timeout. A continuous loop runs its body until it is
cancelled. After an exception the body is restarted with exponential back-off, and ``/status`` and ``/health`` show the
error until the loop recovers. If a vital loop fails, the node stops.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from ringraft.base.clock import Clock
from ringraft.base.timeslice import yield_to_others

log = logging.getLogger(__name__)

STOP_S = 2.0
"""Time that cancelled loops get to end."""

DEADLINE_S = 60.0
"""Default timeout of one run of a periodic loop."""

BACKOFF_BASE_S = 1.0
BACKOFF_CAP_S = 300.0
"""Range of the exponential back-off after a failure."""

STEADY_S = 60.0
"""A continuous loop counts as recovered after running this long without a failure."""


@dataclass(slots=True)
class LoopStats:
    """The status of one loop. Only the loop's own task updates it."""

    name: str
    every_s: float | None
    deadline_s: float | None
    vital: bool
    at_least_s: Callable[[], float] = lambda: 0.0
    state: str = "running"
    """``running``, ``waiting`` (in back-off), ``failed`` (a vital loop), ``ended`` or ``stopped``."""
    runs: int = 0
    last_started_s: float | None = None
    last_duration_s: float | None = None
    longest_s: float = 0.0
    failures: int = 0
    """Consecutive failures."""
    fault: str | None = None
    """The last error. Cleared on recovery."""
    retry_at_s: float | None = None

    def mark_recovered(self) -> None:
        self.failures, self.fault = 0, None


class Loops:
    """All background loops of a node."""

    def __init__(self, clock: Clock, on_vital_fault: Callable[[str], None]) -> None:
        self._clock = clock
        self._on_vital_fault = on_vital_fault
        self._turn = asyncio.Lock()
        self._stats: dict[str, LoopStats] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}

    def every(
        self,
        name: str,
        every_s: float,
        body: Callable[[], Awaitable[None]],
        *,
        deadline_s: float = DEADLINE_S,
        vital: bool = False,
        at_least_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """Call ``body`` now, and again ``every_s`` seconds after each run. Exceeding ``deadline_s`` is a failure.

        ``at_least_s`` can lengthen the pause, as for a body that reads reports which arrive more rarely.
        """
        self._start(LoopStats(name, every_s, deadline_s, vital, at_least_s), body)

    def continuous(self, name: str, body: Callable[[], Awaitable[None]], *, vital: bool = False) -> None:
        """Run ``body`` until the node stops."""
        self._start(LoopStats(name, None, None, vital), body)

    async def stop(self, name: str | None = None) -> None:
        """Cancel one loop or all, and wait at most ``STOP_S`` seconds for them."""
        names = list(self._tasks) if name is None else [name] if name in self._tasks else []
        tasks = [self._tasks.pop(each) for each in names]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks, timeout=STOP_S)

    def stats(self) -> dict[str, dict[str, Any]]:
        """Return the status of each loop by name, for ``/status``."""
        now_s = self._clock.monotonic_s()
        return {
            stats.name: {
                "state": stats.state,
                "every_s": stats.every_s,
                "deadline_s": stats.deadline_s,
                "runs": stats.runs,
                "last_run_s": None if stats.last_started_s is None else round(now_s - stats.last_started_s, 3),
                "last_duration_s": stats.last_duration_s,
                "longest_s": stats.longest_s,
                "failures": stats.failures,
                "fault": stats.fault,
                "retry_in_s": None if stats.retry_at_s is None else round(max(0.0, stats.retry_at_s - now_s), 3),
            }
            for stats in map(self._clear_if_recovered, self._stats.values())
        }

    def faults(self) -> list[str]:
        """Return one message for each failing loop."""
        return [
            f"loop {stats.name} failed {stats.failures} times in a row: {stats.fault}"
            if stats.failures > 1
            else f"loop {stats.name} failed: {stats.fault}"
            for stats in map(self._clear_if_recovered, self._stats.values())
            if stats.fault
        ]

    def _clear_if_recovered(self, stats: LoopStats) -> LoopStats:
        """Clear the failures of a continuous loop that has run for ``STEADY_S``."""
        if stats.every_s is None and stats.state == "running" and stats.last_started_s is not None:
            if self._clock.monotonic_s() - stats.last_started_s >= STEADY_S:
                stats.mark_recovered()
        return stats

    def _start(self, stats: LoopStats, body: Callable[[], Awaitable[None]]) -> None:
        assert stats.name not in self._tasks, f"loop {stats.name} is already running"
        self._stats[stats.name] = stats
        self._tasks[stats.name] = asyncio.create_task(self._run(stats, body), name=stats.name)

    async def _run(self, stats: LoopStats, body: Callable[[], Awaitable[None]]) -> None:
        try:
            while True:
                fault = await self._run_once(stats, body)
                if fault is None and stats.every_s is None:
                    stats.state = "ended"
                    return
                if fault is not None and stats.vital:
                    stats.state = "failed"
                    self._on_vital_fault(f"loop {stats.name} failed: {stats.fault}")
                    return
                if fault is None:
                    await asyncio.sleep(max(stats.every_s or 0.0, stats.at_least_s()))
                    await self._take_turn()
                else:
                    await self._back_off(stats)
        except asyncio.CancelledError:
            stats.state = "stopped"
            raise

    async def _take_turn(self) -> None:
        """Start one body at a time, with other work in between. Those of one period would add up to a long stall."""
        async with self._turn:
            await yield_to_others()

    async def _run_once(self, stats: LoopStats, body: Callable[[], Awaitable[None]]) -> Exception | None:
        """Run the body once. Return its exception, if any."""
        started_s = self._clock.monotonic_s()
        stats.last_started_s = started_s
        try:
            async with asyncio.timeout(stats.deadline_s) as deadline:
                await body()
        except Exception as fault:
            self._clear_if_recovered(stats)
            is_late = isinstance(fault, TimeoutError) and deadline.expired()
            stats.failures += 1
            stats.fault = f"took longer than {stats.deadline_s:g} s" if is_late else f"{type(fault).__name__}: {fault}"
            log.exception("loop failed action=loop_failed loop=%s vital=%s", stats.name, stats.vital)
            return fault
        stats.mark_recovered()
        stats.runs += 1
        stats.last_duration_s = round(self._clock.monotonic_s() - started_s, 6)
        stats.longest_s = max(stats.longest_s, stats.last_duration_s)
        return None

    async def _back_off(self, stats: LoopStats) -> None:
        """Wait before the next attempt, at least as long as the loop's interval."""
        delay_s = min(BACKOFF_CAP_S, BACKOFF_BASE_S * 2.0 ** min(stats.failures - 1, 30))
        delay_s = max(delay_s, stats.every_s or 0.0)
        stats.state, stats.retry_at_s = "waiting", self._clock.monotonic_s() + delay_s
        await asyncio.sleep(delay_s)
        stats.state, stats.retry_at_s = "running", None
