"""An injectable clock, so that tests can control time, and a wall clock that ignores brief jumps."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, Protocol

STEP_S: Final = 2.0
"""A smaller change of the system's clock is followed at once."""
STEP_LASTS_S: Final = 300.0


class Clock(Protocol):
    """Monotonic time and wall-clock time."""

    def monotonic_s(self) -> float:
        """Return monotonic seconds. Timeouts and the timestamps of Raft log entries use this clock."""
        ...

    def monotonic_ms(self) -> int:
        """Return monotonic time in whole milliseconds."""
        ...

    def wall_ms(self) -> int:
        """Return Unix time in milliseconds. This clock can be set, so no lease depends on it."""
        ...


class SteadyTime:
    """The system's wall clock, without the steps that are undone within ``STEP_LASTS_S``.

    A clock that is a day ahead for a moment would expire tokens and files, charge a day's rent and move schedules.
    """

    def __init__(self, system_s: Callable[[], float], uptime_s: Callable[[], float]) -> None:
        self._system_s = system_s
        self._uptime_s = uptime_s
        self._offset_s = system_s() - uptime_s()
        self._step: tuple[float, float] | None = None
        """The offset that is being ignored, and the uptime since which it is."""

    def now_s(self) -> float:
        system_s, uptime_s = self._system_s(), self._uptime_s()
        offset_s, step = system_s - uptime_s, self._step
        if abs(offset_s - self._offset_s) > STEP_S:
            if step is None or abs(offset_s - step[0]) > STEP_S:
                step = self._step = offset_s, uptime_s
            if uptime_s - step[1] < STEP_LASTS_S:
                return uptime_s + self._offset_s
        self._offset_s, self._step = offset_s, None
        return system_s

    def correct(self, error_s: float) -> None:
        """Move this clock by ``error_s``. The system's clock then counts as one that has just jumped."""
        self._offset_s, self._step = self._offset_s + error_s, None

    def ignored_s(self) -> float:
        """How far the system's clock is ahead of this one."""
        self.now_s()
        step = self._step
        return 0.0 if step is None else step[0] - self._offset_s


def _uptime_s() -> float:
    """Unlike ``time.monotonic`` on Linux, it goes on while the machine is suspended, so waking up is no step."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


STEADY: Final = SteadyTime(time.time, _uptime_s)
wall_s: Final = STEADY.now_s
"""Unix time, for whatever ages or expires."""


class SystemClock:
    """The clocks of this machine."""

    # Raft reads this clock dozens of times for each entry, so there is no call in between.
    monotonic_s = staticmethod(time.monotonic)

    def monotonic_ms(self) -> int:
        return time.monotonic_ns() // 1_000_000

    def wall_ms(self) -> int:
        return int(wall_s() * 1000)


class ManualClock:
    """A clock for tests that moves only when it is advanced."""

    def __init__(self, *, monotonic_s: float = 0.0, wall_ms: int = 1_700_000_000_000) -> None:
        self._monotonic_s = monotonic_s
        self._wall_ms = wall_ms

    def monotonic_s(self) -> float:
        return self._monotonic_s

    def monotonic_ms(self) -> int:
        return round(self._monotonic_s * 1000)

    def wall_ms(self) -> int:
        return self._wall_ms

    def advance_ms(self, ms: float) -> None:
        """Advance both the monotonic and the wall clock by ``ms`` milliseconds."""
        assert ms >= 0, f"cannot advance the clock by a negative time: {ms} ms"
        self._monotonic_s += ms / 1000
        self._wall_ms += round(ms)

    def set_wall_ms(self, wall_ms: int) -> None:
        """Let the wall clock jump, forward or back."""
        self._wall_ms = wall_ms
