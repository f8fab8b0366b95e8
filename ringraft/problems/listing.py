"""Collects the problems from their sources, and remembers since when each has been there."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import replace
from typing import Final

from ringraft.base.clock import Clock
from ringraft.base.problem_kinds import Kind
from ringraft.base.timeslice import yield_to_others
from ringraft.problems.problem import WARNING, Problem, Severity
from ringraft.state.queue.decide.item import shortened
from ringraft.state.tables import Tables

log = logging.getLogger(__name__)

LOOK_S: Final = 5.0
"""The leader collects the list this often if nobody reads it, which dates the problems."""
LOOKS_PER_PACE: Final = 2
REUSE_FACTOR: Final = 50
"""A list is reused for this many times as long as it took to collect, so that many readers cost little."""
REUSE_MAX_S: Final = 1.0
CAUSE_CHARS_MAX: Final = 1500
RANKS: Final = {severity: rank for rank, severity in enumerate(Severity)}

Source = Callable[[Tables], Iterable[Problem]]
Recheck = Callable[[Tables, Sequence[Problem]], Iterable[Problem]]


class ProblemList:
    """Every voter has one. It is empty unless the voter leads."""

    def __init__(
        self,
        clock: Clock,
        leads: Callable[[], bool],
        tables: Callable[[], Tables],
        pace_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """``pace_s`` returns the interval of the workers' reports, which grows with the cluster."""
        self._clock, self._leads, self._tables, self._pace_s = clock, leads, tables, pace_s
        self._sources: dict[str, Source] = {}
        self._polled: list[Sequence[Problem]] = []
        self._rechecks: list[Recheck] = []
        self._failing: set[str] = set()
        self._first_seen_ms: dict[tuple[str, str, str], int] = {}
        self._last: Sequence[Problem] = ()
        self._reused_until_s = 0.0

    def include(self, **sources: Source) -> None:
        """Add sources that are called whenever the list is collected. They read memory, in bounded time."""
        self._sources |= sources

    def polled(
        self, source: Callable[[], Awaitable[Iterable[Problem]]], recheck: Recheck = lambda _, found: found
    ) -> Callable[[], Awaitable[None]]:
        """Add a source that has to wait, and return the body of a background loop that refreshes it on the leader.

        The list has the source's last answer, also while the source raises. ``recheck`` drops what is outdated since.
        """
        place = len(self._polled)
        self._polled.append(())
        self._rechecks.append(recheck)

        async def refresh() -> None:
            self._polled[place] = tuple(await source()) if self._leads() else ()

        return refresh

    async def look(self) -> None:
        """Collect the list. Other tasks run between the sources of a costly one."""
        if not self._is_costly() or not self._leads():
            self.current()
        elif self._clock.monotonic_s() >= self._reused_until_s:
            found = []
            for name in self._sources:
                await yield_to_others()
                found += self._read(name)
            self._last = self._listed(found)
            self._reused_until_s = self._clock.monotonic_s() + self._pace_s() / LOOKS_PER_PACE

    def _is_costly(self) -> bool:
        """Whether readers get the list of the last ``look``. With 1,000 workers, a new one stalls Raft for 0.15 s."""
        return self._pace_s() / LOOKS_PER_PACE > LOOK_S

    def current(self, subject: str | None = None) -> Sequence[Problem]:
        """All problems or those of one subject, the worst first."""
        started_s = self._clock.monotonic_s()
        if not self._leads():
            self._last, self._first_seen_ms, self._reused_until_s = (), {}, 0.0
        elif started_s >= self._reused_until_s and not self._is_costly():
            self._last = self._listed([one for name in self._sources for one in self._read(name)])
            ended_s = self._clock.monotonic_s()
            self._reused_until_s = ended_s + min(REUSE_FACTOR * (ended_s - started_s), REUSE_MAX_S)
        return self._last if subject is None else [one for one in self._last if one.subject == subject]

    def _listed(self, found: list[Problem]) -> list[Problem]:
        for answer, recheck in zip(self._polled, self._rechecks, strict=True):
            found += recheck(self._tables(), answer) if answer else ()
        before, now_ms = self._first_seen_ms, self._clock.wall_ms()
        self._first_seen_ms = {(key := (one.kind, one.subject, one.case)): before.get(key, now_ms) for one in found}
        return [self._completed(one) for one in sorted(found, key=lambda one: RANKS[one.severity])]

    def _completed(self, one: Problem) -> Problem:
        first_seen_ms = self._first_seen_ms[one.kind, one.subject, one.case]
        since_ms = first_seen_ms if one.since_wall_ms is None else one.since_wall_ms
        return replace(one, cause=shortened(one.cause, CAUSE_CHARS_MAX), since_wall_ms=since_ms)

    def _read(self, name: str) -> list[Problem]:
        """A source that raises becomes a problem, and hides no other."""
        try:
            found = list(self._sources[name](self._tables()))
        except Exception as fault:
            if name not in self._failing:
                log.exception("a check for problems failed action=check_failed check=%s", name)
            self._failing.add(name)
            cause = f"the leader's check of {name} fails: {fault!r}"
            return [Problem(Kind.CHECK_FAILED, name, WARNING, cause, "report it with ringraft debug bundle", "cluster")]
        self._failing.discard(name)
        return found
