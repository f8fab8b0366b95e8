"""The interface between the simulated week and a scheduler."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from bench.week.plan import Job, Machine


@dataclass(frozen=True, slots=True, eq=False)
class Grant:
    """The assignment of one item to one machine."""

    item: str
    token: int
    kind: str
    work_type: str
    config: str
    work_s: float
    """The run time on a GPU of speed 1."""
    games: int = 0
    """The number of games, for self-play."""


class Scheduler(Protocol):
    """Assigns items to machines. Times are seconds since the start of the week, and never decrease."""

    name: str

    def join(self, machine: Machine, at_s: float) -> None:
        """Register a machine that has joined without any items."""
        ...

    def leave(self, machine: Machine, held: Sequence[Grant], at_s: float, *, is_graceful: bool) -> None:
        """Remove a machine. ``is_graceful`` means that it released its items first."""
        ...

    def add(self, jobs: Sequence[Job], at_s: float) -> None: ...

    def claim(self, machine: Machine, at_s: float) -> Grant | None:
        """Return the next item for one free GPU of a machine, or None."""
        ...

    def done(self, machine: Machine, grant: Grant, at_s: float) -> None: ...

    def tick(self, held: Sequence[tuple[Machine, Sequence[Grant]]], at_s: float) -> None:
        """Renew leases and recompute weights. Called every ``simulation.TICK_S``."""
        ...
