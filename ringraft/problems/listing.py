"""Collects the problems from their sources, and remembers since when each has been there."""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import replace
from typing import Final

from ringraft.base.clock import Clock
from ringraft.base.timeslice import yield_to_others
from ringraft.items.rejections import spell_out_counts
from ringraft.problems.problem import WARNING, Problem, Severity
from ringraft.responses.problem_kinds import Kind
from ringraft.state.commands import NoteProblems
from ringraft.state.error_text import shortened, shortened_error
from ringraft.state.notices.decide import PROBLEM_STARTS_MAX
from ringraft.state.tables import Tables

log = logging.getLogger(__name__)

LOOK_S: Final = 5.0
"""The leader collects the list this often if nobody reads it, which dates the problems."""
LOOKS_PER_PACE: Final = 2
REUSE_FACTOR: Final = 50
"""A list is reused for this many times as long as it took to collect, so that many readers cost little."""
REUSE_MAX_S: Final = 1.0
CAUSE_CHARS_MAX: Final = 1500
LOGGED_AFTER_MS: Final = 30_000
"""A problem's start goes into the log once it has lasted this long, so that passing ones cost no write."""
SEES_ALL_MS: Final = 300_000
"""A new leader has heard from every node and source by then, so a logged problem that it has not seen is over."""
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
        self._first_seen_ms: dict[str, int] = {}
        self._unconfirmed: set[str] | None = None
        """The logged problems that this leader has not seen yet. None until it has collected the list."""
        self._led_since_ms = 0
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
            self._last, self._first_seen_ms, self._reused_until_s, self._unconfirmed = (), {}, 0.0, None
        elif started_s >= self._reused_until_s and not self._is_costly():
            self._last = self._listed([one for name in self._sources for one in self._read(name)])
            ended_s = self._clock.monotonic_s()
            self._reused_until_s = ended_s + min(REUSE_FACTOR * (ended_s - started_s), REUSE_MAX_S)
        return self._last if subject is None else [one for one in self._last if one.subject == subject]

    def _listed(self, problems: list[Problem]) -> list[Problem]:
        for answer, recheck in zip(self._polled, self._rechecks, strict=True):
            problems += recheck(self._tables(), answer) if answer else ()
        before, logged, now_ms = self._first_seen_ms, self._tables().problem_starts, self._clock.wall_ms()
        if self._unconfirmed is None:
            self._unconfirmed, self._led_since_ms = set(logged), now_ms
        self._first_seen_ms, listed = {}, []
        for problem in sorted(problems, key=lambda one: RANKS[one.severity]):
            key = _key_of(problem)
            start_ms = logged[key].wall_ms if key in self._unconfirmed and key in logged else before.get(key, now_ms)
            self._first_seen_ms[key] = start_ms
            since_ms = start_ms if problem.since_wall_ms is None else problem.since_wall_ms
            cause = shortened(spell_out_counts(problem.cause), CAUSE_CHARS_MAX)
            quote = shortened_error(problem.quote, CAUSE_CHARS_MAX)
            listed.append(replace(problem, cause=cause, quote=quote, since_wall_ms=since_ms))
        self._unconfirmed -= self._first_seen_ms.keys()
        if now_ms - self._led_since_ms >= SEES_ALL_MS:
            self._unconfirmed.clear()
        return listed

    def unlogged(self) -> NoteProblems | None:
        """Return the command that brings the log's starts up to date with the last list, if they differ."""
        tables, starts = self._tables(), self._first_seen_ms
        if self._unconfirmed is None:
            return None
        logged, latest_ms = tables.problem_starts, self._clock.wall_ms() - LOGGED_AFTER_MS
        ended = [key for key, one in logged.items() if starts.get(key) != one.wall_ms and key not in self._unconfirmed]
        begun = [(key, start_ms) for key, start_ms in starts.items() if key not in logged and start_ms <= latest_ms]
        del begun[max(0, PROBLEM_STARTS_MAX - len(logged)) :]
        return NoteProblems(tuple(begun), tuple(ended)) if begun or ended else None

    def _read(self, name: str) -> list[Problem]:
        """A source that raises becomes a problem, and hides no other."""
        try:
            problems = list(self._sources[name](self._tables()))
        except Exception as fault:
            if name not in self._failing:
                log.exception("a check for problems failed action=check_failed check=%s", name)
            self._failing.add(name)
            cause = f"the leader's check of {name} fails: {fault!r}"
            return [Problem(Kind.CHECK_FAILED, name, WARNING, cause, "report it with ringraft debug bundle", "cluster")]
        self._failing.discard(name)
        return problems


def _key_of(problem: Problem) -> str:
    """A hash, because a case can be a long sentence."""
    text = f"{problem.kind}\n{problem.subject}\n{problem.case}"
    return hashlib.blake2s(text.encode(errors="replace"), digest_size=8).hexdigest()
