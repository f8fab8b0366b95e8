"""A circuit breaker for one address. Callers pass the time, in seconds of any monotonic clock."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

FAILURES_MAX: Final = 3
"""Consecutive failures that open a circuit. One lost packet or one restart is not enough."""

OPEN_S: Final = 1.0
OPEN_MAX_S: Final = 30.0
"""Initial and maximum time that a circuit stays open. The time doubles with each failed probe."""

PROBE_S: Final = 5.0
"""A probe without a reported outcome counts as lost after this time."""


class Circuit(StrEnum):
    """A circuit's state. In ``half_open``, one probe decides the next state."""

    CLOSED = "closed"
    OPEN = "open"
    HALF_OPEN = "half_open"


class Breaker:
    """Opens after three consecutive failures, then allows one probe at a time. Any success closes it.

    The breaker is advisory. An attempt made while it is open is reported like any other.
    """

    __slots__ = ("_failures", "_open_s", "_probe_until_s", "_until_s")

    def __init__(self) -> None:
        self._failures = 0
        self._open_s = 0.0
        self._until_s = 0.0
        self._probe_until_s = 0.0

    def circuit(self, now_s: float) -> Circuit:
        """Return the circuit's state, without side effects."""
        if not self._open_s:
            return Circuit.CLOSED
        return Circuit.OPEN if now_s < self._until_s else Circuit.HALF_OPEN

    def would_admit(self, now_s: float) -> bool:
        """Return True if an attempt should be made now, without reserving the single probe of a half-open circuit."""
        circuit = self.circuit(now_s)
        return circuit is Circuit.CLOSED or (circuit is Circuit.HALF_OPEN and now_s >= self._probe_until_s)

    def admits(self, now_s: float) -> bool:
        """Return True if an attempt should be made now. In a half-open circuit the first caller gets the probe."""
        found = self.would_admit(now_s)
        if found and self._open_s:
            self._probe_until_s = now_s + PROBE_S
        return found

    def succeeded(self) -> None:
        """Record a success."""
        self._failures = 0
        self._open_s = 0.0
        self._probe_until_s = 0.0

    def failed(self, now_s: float, draw: float) -> None:
        """Record a failure. ``draw`` is a random number from 0 to 1, for jitter."""
        assert 0.0 <= draw <= 1.0
        match self.circuit(now_s):
            case Circuit.CLOSED:
                self._failures += 1
                if self._failures < FAILURES_MAX:
                    return
                self._open_s = OPEN_S
            case Circuit.OPEN:
                return  # The time of the next probe does not change.
            case Circuit.HALF_OPEN:
                self._open_s = min(OPEN_MAX_S, self._open_s * 2)
        self._until_s = now_s + self._open_s * (1 + draw) / 2
        self._probe_until_s = 0.0
