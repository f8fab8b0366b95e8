"""Measures the durations of syncs, commits, applies and snapshots for the metrics."""

from __future__ import annotations

from collections import deque
from typing import Protocol

from ringraft.base.clock import Clock


class Timings(Protocol):
    """Receives durations. The methods are called on the event loop and must neither block nor raise."""

    def synced(self, seconds: float) -> None:
        """Record the duration of one write and sync of the write-ahead log."""
        ...

    def committed(self, seconds: float) -> None:
        """Record the time from an entry's append on the leader to its commit."""
        ...

    def took_apply(self, seconds: float) -> None:
        """Record the time that applying one entry took."""
        ...

    def took_snapshot(self, seconds: float) -> None:
        """Record the time that creating one snapshot took."""
        ...


class Meter:
    """Measures how long commits, applies and snapshots take. Does nothing until ``report_to`` is called."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._timings: Timings | None = None
        self._appended: deque[tuple[int, float]] = deque()
        """(index, time) of each uncommitted entry that this node appended as the leader."""

    def report_to(self, timings: Timings) -> None:
        self._timings = timings

    def now_s(self) -> float:
        return self._clock.monotonic_s()

    def appended(self, index: int) -> None:
        """Record that the leader has appended an entry."""
        if self._timings is not None:
            self._appended.append((index, self.now_s()))

    def committed(self, index: int) -> None:
        """Report the entries up to ``index`` as committed."""
        while self._appended and self._appended[0][0] <= index:
            _, since_s = self._appended.popleft()
            if self._timings is not None:
                self._timings.committed(self.now_s() - since_s)

    def forget_uncommitted(self) -> None:
        """Forget uncommitted entries, because this node is no longer the leader."""
        self._appended.clear()

    def synced(self, seconds: float) -> None:
        if self._timings is not None:
            self._timings.synced(seconds)

    def applied(self, since_s: float) -> None:
        """Report an apply that started at ``since_s``."""
        if self._timings is not None:
            self._timings.took_apply(self.now_s() - since_s)

    def snapshot_created(self, since_s: float) -> None:
        """Report a snapshot that started at ``since_s`` and is now durable."""
        if self._timings is not None:
            self._timings.took_snapshot(self.now_s() - since_s)
