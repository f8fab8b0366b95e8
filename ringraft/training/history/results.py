"""Reads a voter's game results (``result_table``), and computes and caches their ratings."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

from ringraft.archive.store import Archive
from ringraft.config import use_one_blas_thread
from ringraft.state.records import ResultSelection
from ringraft.state.tables import Tables
from ringraft.state.training.result_exclusions import ResultFilter
from ringraft.training.history import result_table
from ringraft.training.history.deleted import hidden_models
from ringraft.training.history.repeats import LoopSeeds, Repeats
from ringraft.training.history.workers import RecentResults
from ringraft.training.ratings.elo import ANCHORS, Rating, Ratings
from ringraft.training.ratings.results import GameResult
from ringraft.training.ratings.sums import ResultSums

if TYPE_CHECKING:
    from ringraft.training.ratings.fit import Fitted

log = logging.getLogger(__name__)

T = TypeVar("T")

ROWS_AT_ONCE: Final = 5000
"""Results that one read adds up, so that it does not hold up the archive's other work."""
ROWS_SEARCHED: Final = 1000
"""One page of a run's history is chosen from this many results of its variant."""
CACHED_CONFIGS_MAX: Final = 64
"""Number of variants whose ratings are cached."""
WAITED_AGENTS_MAX: Final = 1500
"""A fit of more agents can take seconds, so ``recent_ratings`` does not wait for it."""


class Covered(NamedTuple):
    results: int = 0
    games: int = 0


@dataclass(slots=True)
class _Rated:
    """The ratings of a variant, and what they were computed from."""

    version: tuple[int, int] = (0, 0)
    anchors: Mapping[str, float] = field(default_factory=dict)
    set_aside: Mapping[str, int] = field(default_factory=dict)
    excluded: Sequence[ResultSelection] = ()
    seeds: LoopSeeds = field(default_factory=LoopSeeds)
    repeats: Repeats = field(default_factory=Repeats)
    sums: ResultSums = field(default_factory=ResultSums)
    last_row: int = 0
    """The rowid of the last result in the sums."""
    batches: dict[bytes, Fitted] = field(default_factory=dict)
    ratings: Ratings = field(default_factory=Ratings)


@dataclass(slots=True)
class _LargeFit:
    """The last ratings of a variant with more than ``WAITED_AGENTS_MAX`` agents. Times are monotonic."""

    ratings: Ratings
    current_s: float
    """When they last included every result."""
    next_s: float
    """No fit starts in the background before this, so that fits take at most half of the time."""


class Results:
    """Reads results for the API, and computes and caches ratings."""

    def __init__(
        self,
        archive: Archive,
        anchor_of: Callable[[str], str | None] = lambda config: None,
        set_aside: Callable[[], Mapping[str, int]] = dict,
        excluded: Callable[[str], Sequence[ResultSelection]] = lambda config: (),
        repeating: Callable[[str], Mapping[str, str]] = lambda config: {},
    ) -> None:
        """``anchor_of`` returns the agent whose rating is fixed in a variant, or None to use the agent ``random``.

        ``set_aside`` returns the lower-case ids of the workers whose results do not count, and the time from which.
        ``excluded`` returns the selections of a variant's results that do not count either.
        ``repeating`` returns the loops whose results may be ``Repeats`` because a run's name was used again.
        """
        self._anchor_of, self._set_aside, self._excluded = anchor_of, set_aside, excluded
        self._repeating = repeating
        self._archive = archive
        # Computing ratings from many games takes seconds, so it runs on one separate thread.
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="ringraft-ratings")
        # More threads gain nothing on the fit's small blocks, and they spin on the cores that Raft needs.
        use_one_blas_thread()
        self._lock = asyncio.Lock()
        self._known: dict[str, _Rated] = {}
        self._large: dict[str, _LargeFit] = {}
        self._computing: dict[str, asyncio.Task[Ratings]] = {}
        """Running computations by variant. Callers share one, and it continues if they disconnect."""
        self.recent = RecentResults(archive, self._on_thread)

    def close(self) -> None:
        """Cancel the rating computations and release their thread without waiting for it."""
        for task in self._computing.values():
            task.cancel()
        self._thread.shutdown(wait=False, cancel_futures=True)

    async def buckets(self) -> dict[int, result_table.Bucket]:
        """Return the count and digest of each non-empty hash bucket of game results. Raises ArchiveBusy."""
        return await self._archive.read_present(result_table.buckets)

    async def page(self, bucket: int, after: str, limit: int) -> list[GameResult]:
        """Return a hash bucket's game results after the key ``after``, in key order. Raises ArchiveBusy."""
        return await self._archive.read_present(lambda connection: result_table.page(connection, bucket, after, limit))

    async def add(self, results: Sequence[GameResult]) -> int:
        """Insert results from another voter and return the number of new ones. Raises ArchiveBusy, sqlite3.Error."""
        return await self._archive.write(lambda connection: result_table.add(connection, results))

    async def find(self, key: str) -> GameResult | None:
        """The game result with this key, or None. Raises ArchiveBusy."""
        return await self._archive.read(lambda connection: result_table.find(connection, key))

    async def work_ids(self, config: str, keys: Sequence[str]) -> dict[str, str]:
        """The ``work_id`` of each of these results that a variant has, by key. Raises ArchiveBusy."""
        return await self._archive.read(partial(result_table.work_ids, config=config, keys=keys))

    async def recorded_agents(self, config: str) -> set[str]:
        """The agents of a variant's games that were played elsewhere. Raises ArchiveBusy."""
        return await self._archive.read(partial(result_table.recorded_agents, config=config))

    async def history(
        self, config: str | None, cursor: str | None, limit: int, is_wanted: Callable[[GameResult], bool] | None = None
    ) -> tuple[list[GameResult], str | None]:
        """Results, the newest first, and the cursor of the next page. Raises ArchiveBusy, BadCursor.

        With ``is_wanted``, a page may be short although more follow.
        """
        count = limit if is_wanted is None else max(limit, ROWS_SEARCHED)
        rows = await self._archive.read(lambda connection: result_table.newest(connection, config, cursor, count + 1))
        page: list[GameResult] = []
        for number, result in enumerate(rows, 1):
            if is_wanted is None or is_wanted(result):
                page.append(result)
            if number < len(rows) and (len(page) == limit or number == count):
                return page, f"{result.at_wall_ms}~{result.key}"
        return page, None

    async def hidden_models(self, tables: Tables, config: str) -> set[str]:
        """Return the models of a variant that only deleted runs have had. Raises ArchiveBusy."""
        return await hidden_models(self._archive, tables, config)

    async def configs(self) -> list[str]:
        """The variants (such as ``hex8_2p``) that have rated game results. Raises ArchiveBusy."""
        return await self._archive.read(result_table.configs)

    async def played_by(self, node_id: str, since_wall_ms: int) -> tuple[int, int]:
        """Count the rated results of one worker since a time, and their games. Raises ArchiveBusy."""
        read = partial(result_table.played_by, node_id=node_id, since_wall_ms=since_wall_ms)
        parts = _parts(0, await self._archive.read(result_table.last_row))
        found = [await self._archive.read(partial(read, rows=rows)) for rows in parts]
        return sum(results for results, _ in found), sum(games for _, games in found)

    async def covered(self, config: str, selections: Iterable[Sequence[ResultSelection]]) -> list[Covered]:
        """Count a variant's results that each list of selections covers. Raises ArchiveBusy."""
        filters = [ResultFilter(some) for some in selections]
        counts, read = [Covered()] * len(filters), partial(result_table.covered, config=config, filters=filters)
        for rows in _parts(0, await self._archive.read(result_table.last_row)):
            found = zip(counts, await self._archive.read(partial(read, rows=rows)), strict=True)
            counts = [Covered(one.results + len(more), one.games + sum(more.values())) for one, more in found]
        return counts

    async def void_by_worker(self, config: str | None) -> list[result_table.VoidGames]:
        """The void games of each worker's recent matches, in one variant or in all. Raises ArchiveBusy."""
        return await self._archive.read(partial(result_table.void_by_worker, config=config))

    async def repeated_matches(self) -> list[result_table.RepeatedMatch]:
        """The recent matches whose items have all ended alike, oldest first. Raises ArchiveBusy."""
        return await self._archive.read(result_table.repeated_matches)

    async def _on_thread(self, work: Callable[[], T]) -> T:
        """Run ``work`` on the thread of the ratings, which takes one job at a time."""
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    async def first_seen(self, config: str) -> Mapping[str, int]:
        """Return the wall-clock time of each agent's first rated result. Raises ArchiveBusy."""
        return (await self.ratings(config)).first_seen

    async def leaderboard(self, config: str) -> list[Rating]:
        """Return the ratings of one variant, strongest first. Raises ArchiveBusy."""
        return (await self.ratings(config)).rows

    async def ratings(self, config: str) -> Ratings:
        """Return the ratings from all of a variant's results so far. Raises ArchiveBusy."""
        if earlier := self._computing.get(config):
            # That computation may predate the newest result, so the version is read after it ends.
            await asyncio.shield(earlier)
        current = await self._current(config)
        return await asyncio.shield(self._start(config)) if current is None else current

    async def recent_ratings(self, config: str) -> tuple[Ratings, float]:
        """Return ratings, and the seconds since they were current. Raises ArchiveBusy.

        A large variant gets its last ratings at once, and new ones are computed in the background.
        """
        last = self._large.get(config)
        if last is None:
            return await self.ratings(config), 0.0
        if (current := await self._current(config)) is not None:
            last.current_s = time.monotonic()
            return current, 0.0
        if time.monotonic() >= last.next_s:
            self._start(config)
        return last.ratings, time.monotonic() - last.current_s

    async def _current(self, config: str) -> Ratings | None:
        """The ratings, unless they have to be computed."""
        version = await self._archive.read(partial(result_table.version, config=config))
        known = self._known.get(config)
        inputs = (version, self._anchors_of(config), self._set_aside(), self._excluded(config))
        if known is not None and (known.version, known.anchors, known.set_aside, known.excluded) == inputs:
            return known.ratings if known.repeats.reused_names == self._repeating(config) else None
        return Ratings() if version[0] == 0 else None

    def _start(self, config: str) -> asyncio.Task[Ratings]:
        task = self._computing.get(config)
        if task is None:
            task = self._computing[config] = asyncio.create_task(self._compute(config), name="elo-ratings")
            task.add_done_callback(lambda done: self._computed(config, done))
        return task

    def _anchors_of(self, config: str) -> Mapping[str, float]:
        anchor = self._anchor_of(config)
        return ANCHORS if anchor is None else {anchor: ANCHORS["random"]}

    def _computed(self, config: str, task: asyncio.Task[Ratings]) -> None:
        del self._computing[config]
        if not task.cancelled() and task.exception() is not None:
            log.info("computing ratings failed action=elo_not_computed config=%s fault=%r", config, task.exception())

    async def _compute(self, config: str) -> Ratings:
        """Add the new results to the variant's sums, and rate them. Start over if earlier ones count differently."""
        async with self._lock:
            began_s = time.monotonic()
            version = await self._archive.read(partial(result_table.version, config=config))
            # Partly updated sums are invalid, so they return to the cache only when they are complete.
            rated, set_aside, excluded = self._known.pop(config, _Rated()), self._set_aside(), self._excluded(config)
            newest = await self._archive.read(result_table.last_row)
            for rows in _parts(rated.last_row, newest):
                await self._archive.read(partial(result_table.read_seeds, config=config, rows=rows, seeds=rated.seeds))
            repeats = Repeats(self._repeating(config), rated.seeds.shared())
            inputs = (version[1], set_aside, excluded, repeats)
            if (rated.version[1], rated.set_aside, rated.excluded, rated.repeats) != inputs:
                rated = _Rated(excluded=excluded, seeds=rated.seeds, repeats=repeats, batches=rated.batches)
            rated.version, rated.anchors, rated.set_aside = version, self._anchors_of(config), set_aside
            read = partial(result_table.summed, config=config, set_aside=set_aside, excluded=ResultFilter(excluded))
            for rows in _parts(rated.last_row, newest):
                sums = await self._archive.read(partial(read, rows=rows, repeats=rated.repeats))
                await self._on_thread(partial(rated.sums.add_sums, sums))
            rated.last_row = newest
            rated.ratings = await self._on_thread(partial(_rate, rated))
            if len(self._known) >= CACHED_CONFIGS_MAX:
                oldest = next(iter(self._known))
                del self._known[oldest]
                self._large.pop(oldest, None)
            if len(rated.ratings.rows) > WAITED_AGENTS_MAX:
                self._large[config] = _LargeFit(rated.ratings, began_s, 2 * time.monotonic() - began_s)
            else:
                self._large.pop(config, None)
            self._known[config] = rated
            return rated.ratings


def _parts(after: int, last: int) -> Iterator[range]:
    return (range(first, min(first + ROWS_AT_ONCE, last + 1)) for first in range(after + 1, last + 1, ROWS_AT_ONCE))


def _rate(known: _Rated) -> Ratings:
    # Imported here, so that a node that rates nothing does not load NumPy.
    from ringraft.training.ratings.fit import rate_sums

    return rate_sums(known.sums, known.anchors, known.batches)
