"""A machine's clocks: a monotonic clock with its own rate and origin, and a wall clock that can jump."""

from __future__ import annotations

from typing import Any, Protocol

WALL_EPOCH_MS = 1_700_000_000_000


class TimeSource(Protocol):
    """The source of true simulated time. The simulation's event queue implements it."""

    now_s: float

    def shift(self, owner: Any) -> None: ...


class BlockingLoop(Protocol):
    ahead_s: float
    """The time for which the loop's current callback has blocked."""


class NodeClock:
    """A ``Clock`` driven by simulated time. It includes the time for which ``loop`` has been blocked."""

    def __init__(
        self, queue: TimeSource, *, rate: float = 1.0, began_s: float = 1000.0, wall_ahead_ms: int = 0
    ) -> None:
        self._queue = queue
        self._rate = rate
        self._true_s = queue.now_s
        self._local_s = began_s
        self.wall_ahead_ms = wall_ahead_ms
        """The wall clock's offset. Clock jumps are added to this value."""
        self.loop: BlockingLoop | None = None

    @property
    def rate(self) -> float:
        """The clock's speed, in local seconds per true second."""
        return self._rate

    def set_rate(self, rate: float) -> None:
        """Change the rate from now on, without a jump in time."""
        self._local_s = self._local(self._queue.now_s)
        self._true_s = self._queue.now_s
        self._rate = rate
        if self.loop is not None:
            self._queue.shift(self.loop)

    def monotonic_s(self) -> float:
        local_s = self._local_s + (self._queue.now_s - self._true_s) * self._rate
        return local_s if self.loop is None else local_s + self.loop.ahead_s

    def monotonic_ms(self) -> int:
        return int(self.monotonic_s() * 1000)

    def wall_ms(self) -> int:
        return WALL_EPOCH_MS + int(self._local(self._queue.now_s) * 1000) + self.wall_ahead_ms

    def true_s(self, local_s: float) -> float:
        """Return the true time at which this clock reads ``local_s``."""
        return self._true_s + (local_s - self._local_s) / self._rate

    def _local(self, true_s: float) -> float:
        return self._local_s + (true_s - self._true_s) * self._rate
