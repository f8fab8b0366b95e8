"""An injectable clock, so that tests can control time."""

from __future__ import annotations

import time
from typing import Protocol


class Clock(Protocol):
    """Monotonic time and wall-clock time."""

    def monotonic_s(self) -> float:
        """Return monotonic seconds. Timeouts and the timestamps of Raft log entries use this clock."""
        ...

    def monotonic_ms(self) -> int:
        """Return monotonic time in whole milliseconds."""
        ...

    def wall_ms(self) -> int:
        """Return Unix time in milliseconds. This clock can jump, so no lease depends on it."""
        ...


class SystemClock:
    """The clocks of this machine."""

    def monotonic_s(self) -> float:
        return time.monotonic()

    def monotonic_ms(self) -> int:
        return time.monotonic_ns() // 1_000_000

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000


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
