"""Schedules a node's next step (a pass over its timers and pending work): soon after an event, or at a deadline.

There is no thread and no fixed tick. Events that arrive together share one step, and an idle node wakes only for its
deadlines.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable

from ringraft.base.clock import Clock
from ringraft.base.timeslice import ROUNDS

TIMER_SLACK_S = 0.0005
"""Deadlines this close together share one wakeup."""


class StepTimer:
    """Schedules calls of ``step``.

    It passes the number of seconds by which its timer fired late, and whether new proposals are the only cause.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, clock: Clock, step: Callable[[float, bool], None]) -> None:
        self._loop = loop
        self._clock = clock
        self._do_step = step
        self._is_stopped = False
        self._is_step_due = False
        self._is_for_proposals = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = math.inf
        """The time at which the timer will fire, or last fired."""
        self._due_s = math.inf
        """The deadline as of the last step. The timer may be set earlier."""

    def soon(self, *, for_proposals: bool = False) -> None:
        """Schedule a call of ``step`` after the event loop's callbacks that are ready now."""
        self._is_for_proposals = for_proposals and (self._is_for_proposals or not self._is_step_due)
        if not self._is_step_due and not self._is_stopped:
            self._is_step_due = True
            self._loop.call_soon(self._step)

    def later(self) -> None:
        """Schedule a call of ``step`` after pending I/O and timers have run. Used when the last call took long."""
        self._is_for_proposals = False
        if not self._is_step_due and not self._is_stopped:
            self._is_step_due = True
            self._wait(ROUNDS)

    def _wait(self, rounds: int) -> None:
        if rounds:
            self._loop.call_soon(self._wait, rounds - 1)
        else:
            self._step()

    def wake_at(self, due_s: float) -> None:
        """Schedule a call of ``step`` at monotonic time ``due_s``.

        An earlier timer is kept, as moving it costs more.
        """
        if self._is_stopped:
            return
        self._due_s = due_s
        if self._timer is not None:
            if self._timer_s <= due_s + TIMER_SLACK_S:
                return
            self._timer.cancel()
        # PySyncObj's timeouts fire only strictly after their deadline.
        self._timer_s = max(due_s, self._clock.monotonic_s()) + TIMER_SLACK_S
        self._timer = self._loop.call_later(self._timer_s - self._clock.monotonic_s(), self._on_timer)

    def wake_by(self, due_s: float) -> None:
        """Like ``wake_at``, but keep an earlier deadline."""
        if due_s < self._due_s:
            self.wake_at(due_s)

    def stop(self) -> None:
        """Cancel all further calls of ``step``."""
        self._is_stopped = True
        self._disarm()

    def _disarm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timer(self) -> None:
        self._timer, self._is_for_proposals = None, False
        # A step that is already scheduled covers this timer.
        if self._is_step_due:
            return
        if self._clock.monotonic_s() < self._due_s < math.inf:
            # The deadline has moved to a later time since this timer was set.
            self.wake_at(self._due_s)
        else:
            self._step()

    def _step(self) -> None:
        self._is_step_due = False
        if self._is_stopped:
            return
        now_s = self._clock.monotonic_s()
        late_s = max(0.0, now_s - self._timer_s)
        if late_s > TIMER_SLACK_S:
            # Report the lateness only once. The step sets a new timer when it ends.
            self._disarm()
        self._do_step(late_s, self._is_for_proposals and now_s < min(self._due_s, self._timer_s))
