"""Counts the items that were added, claimed, completed and so on in the last minute."""

from __future__ import annotations

from collections import Counter, deque

from ringraft.base.clock import Clock
from ringraft.state.model import Applied

WINDOW_S = 60

COUNTED = {
    "WORK_ADDED": "added",
    "WORK_CLAIMED": "claimed",
    "WORK_COMPLETED": "completed",
    "WORK_FAILED": "failed",
    "WORK_EXPIRED": "expired",
}


class Rates:
    """Counts work events in one bucket per second."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._started_s = clock.monotonic_s()
        self._seconds: deque[tuple[int, Counter[str]]] = deque(maxlen=WINDOW_S)

    def applied(self, applied: Applied) -> None:
        """Count the events of one log entry. Called during apply; does not block or raise."""
        if not applied.events:
            return
        second = int(self._clock.monotonic_s())
        if not self._seconds or self._seconds[-1][0] != second:
            self._seconds.append((second, Counter()))
        counts = self._seconds[-1][1]
        for event in applied.events:
            counts[event.type] += 1

    def per_minute(self) -> dict[str, float]:
        """Return ``{added_per_minute, …}`` over the last minute, or since the node started if that is shorter."""
        now_s = self._clock.monotonic_s()
        total: Counter[str] = Counter()
        for second, counts in self._seconds:
            if second > now_s - WINDOW_S:
                total += counts
        span_s = min(WINDOW_S, max(1.0, now_s - self._started_s))
        return {f"{name}_per_minute": round(total[kind] * 60 / span_s, 2) for kind, name in COUNTED.items()}
