"""Measures how fast this worker completes items of each work type."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

TYPES_MAX: Final = 64
WEIGHT: Final = 0.2
"""The weight of the newest sample. The mean reflects about the last ten items."""
SHORT_S: Final = 0.05
"""Items that run for less than this on average are claimed ahead and reported in batches."""


class Speeds:
    """An exponential moving average of the run time for each work type that has completed on this worker."""

    def __init__(self) -> None:
        self._mean_s: dict[str, float] = {}

    def note(self, work_type: str, took_s: float) -> None:
        """Record that an item completed in ``took_s`` seconds."""
        before = self._mean_s.pop(work_type, took_s)
        if len(self._mean_s) >= TYPES_MAX:
            del self._mean_s[next(iter(self._mean_s))]
        self._mean_s[work_type] = (1 - WEIGHT) * before + WEIGHT * took_s

    def is_short(self, work_type: str) -> bool:
        """Whether recent items of this type averaged under ``SHORT_S``.

        False for a type that has not completed here.
        """
        return self._mean_s.get(work_type, SHORT_S) < SHORT_S

    def per_hour(self) -> Mapping[str, float]:
        """Items per hour of one slot.

        Rounded to two significant digits, so that noise does not trigger gossip updates.
        """
        return {work_type: float(f"{3600 / max(mean_s, 0.001):.2g}") for work_type, mean_s in self._mean_s.items()}
