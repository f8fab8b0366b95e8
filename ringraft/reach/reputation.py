"""An address's score, from 0 (never responds) to 1 (responds at once), which decays over time."""

from __future__ import annotations

from typing import Final

NEUTRAL: Final = 0.5
"""The score of an unknown address, and the value that all scores decay to."""

ALPHA: Final = 0.2
"""Weight of the newest attempt in the moving average. About the last ten attempts affect the score."""

HALF_LIFE_S: Final = 300.0
"""Half-life of a score's distance from neutral."""

SLOW_S: Final = 1.0
SLOW_LOSS: Final = 0.3
"""A response that takes ``SLOW_S`` or longer scores this much less than an instant one."""


class Reputation:
    """An exponential moving average of request outcomes that decays to a neutral score. Callers pass the time."""

    __slots__ = ("_at_s", "_score")

    def __init__(self, now_s: float) -> None:
        self._score = NEUTRAL
        self._at_s = now_s

    def score(self, now_s: float) -> float:
        """Return the score at ``now_s``, from 0 to 1."""
        kept: float = 0.5 ** (max(0.0, now_s - self._at_s) / HALF_LIFE_S)
        return NEUTRAL + (self._score - NEUTRAL) * kept

    def note(self, sample: float, now_s: float) -> None:
        """Record one attempt: 0 for a failure, or the ``quality`` of a response."""
        assert 0.0 <= sample <= 1.0
        self._score = (1 - ALPHA) * self.score(now_s) + ALPHA * sample
        self._at_s = now_s


def quality(took_s: float) -> float:
    """Return the score of a response that took ``took_s`` seconds."""
    return 1.0 - SLOW_LOSS * min(1.0, max(0.0, took_s) / SLOW_S)
