"""The leader's duty that reads the ratings of each run in training, and records what its controller needs of them."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final, NamedTuple

from ringraft.archive.store import Archive, ArchiveBusy
from ringraft.duties.duty import Duty, DutyContext
from ringraft.run_key import RunKey
from ringraft.state.commands import NoteStrength
from ringraft.state.model import Done
from ringraft.state.records import AncestryRecord
from ringraft.state.training import generations, protection
from ringraft.training.controller.strength import strength_in
from ringraft.training.history.lines import RATINGS_WAIT_S, read_lines, runs_in_training
from ringraft.training.history.results import Results
from ringraft.training.ratings.elo import Ratings

EVERY_S: Final = 1.0
DEADLINE_S: Final = 600.0
REST_S_PER_AGENT: Final = 0.03
REST_S_MAX: Final = 60.0
"""A fit takes longer with each agent, so a long run's ratings are read less often."""


class _Reading(NamedTuple):
    ratings: Ratings
    ancestry: AncestryRecord
    at_s: float

    @property
    def next_s(self) -> float:
        return self.at_s + min(REST_S_PER_AGENT * len(self.ratings.rows), REST_S_MAX)


class StrengthWatch(Duty):
    def __init__(self, context: DutyContext, archive: Archive, results: Results) -> None:
        super().__init__(context)
        self._archive = archive
        self._results = results
        self._last: dict[str, _Reading] = {}

    async def run(self) -> None:
        variants = {}
        if self.leads():
            variants = {key: RunKey.of(key).variant for key in sorted(runs_in_training(self._tables))}
        self._last = {key: reading for key, reading in self._last.items() if key in variants}
        for key, variant in variants.items():
            is_due = key not in self._last or self._clock.monotonic_s() >= self._last[key].next_s
            if is_due and generations.newest(self._tables, key):
                # The ratings go on being computed, and the next round gets them.
                with suppress(ArchiveBusy, TimeoutError):
                    await self._read(key, variant)

    async def _read(self, key: str, variant: str) -> None:
        async with asyncio.timeout(RATINGS_WAIT_S):
            ratings = await self._results.ratings(variant)
        tables, last = self._tables, self._last.get(key)
        ancestry = generations.ancestry_of(tables, key)
        if not ratings.rows or (last is not None and last.ratings is ratings and last.ancestry is ancestry):
            return
        [line] = await read_lines(self._archive, self._results, tables, variant, [key], tables.wall_ms)
        strength = await asyncio.to_thread(strength_in, tables, key, line)
        if strength is not None and strength != protection.strength_of(tables, key):
            if not isinstance(await self._try(NoteStrength(key, ancestry.choices, strength)), Done):
                return
        self._last[key] = _Reading(line.ratings, ancestry, self._clock.monotonic_s())
