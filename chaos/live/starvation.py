"""Measures CPU starvation, to distinguish a slow cluster from an overloaded machine.

The kernel reports how long a process was runnable without a core (``/proc/PID/schedstat``, for the main thread, which
runs the event loop). Liveness time-outs exclude that time. Safety checks never depend on it.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable
from pathlib import Path

EXTENSION_MAX = 4.0
"""A time-out is extended to at most this multiple of its length."""


def waited_s(pid: int) -> float | None:
    """Return the total time that a process has waited for a core, or None if unknown."""
    try:
        return int(Path(f"/proc/{pid}/schedstat").read_text().split()[1]) / 1e9
    except (OSError, IndexError, ValueError):
        return None


class LoadAwareTimeout:
    """A time-out that excludes the time for which the given processes or this one waited for a core.

    The caller polls ``is_over``. For each interval between polls, the longest wait of any process is excluded.
    """

    def __init__(
        self,
        seconds: float,
        pids: Callable[[], Iterable[int]] = tuple,
        *,
        now_s: Callable[[], float] = time.monotonic,
        waited_s: Callable[[int], float | None] = waited_s,
    ) -> None:
        self.seconds = seconds
        self.starved_s = 0.0
        """The time excluded so far."""
        self._pids = pids
        self._now_s = now_s
        self._waited_s = waited_s
        self._began_s = self._polled_s = now_s()
        self._before = self._waits()

    def is_over(self) -> bool:
        """Return whether the time-out has expired."""
        now_s, waits = self._now_s(), self._waits()
        longest_s = max((wait - self._before[pid] for pid, wait in waits.items() if pid in self._before), default=0.0)
        self.starved_s += min(max(0.0, longest_s), now_s - self._polled_s)
        self._polled_s, self._before = now_s, waits
        took_s = now_s - self._began_s
        return took_s - self.starved_s > self.seconds or took_s > self.seconds * EXTENSION_MAX

    def describe(self) -> str:
        """Describe the time-out and the excluded time."""
        took_s = self._polled_s - self._began_s
        return f"{self.seconds:g} s ({took_s:.1f} s elapsed, including {self.starved_s:.1f} s of waiting for a CPU)"

    def _waits(self) -> dict[int, float]:
        found = {pid: self._waited_s(pid) for pid in {*self._pids(), os.getpid()}}
        return {pid: wait for pid, wait in found.items() if wait is not None}
