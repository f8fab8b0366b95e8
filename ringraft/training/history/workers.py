"""Keeps the newest results that workers played, and searches them for outliers. Only the leader does."""

from __future__ import annotations

import re
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from ringraft.archive.store import Archive
from ringraft.training.history import result_table
from ringraft.training.ratings.results import GameResult

RESULTS_KEPT: Final = 20_000
"""With 50 workers and items of 20 games, each worker has 8,000 games among them."""
RESULTS_AT_ONCE: Final = 1000
HOUR_MS: Final = 3_600_000
_OF_PLAN: Final = re.compile(r"(.+?)(?:\.m\d+)?\.(\d+)\Z")
"""The id of a plan's item: its match or tournament, and the number of its first game."""
_OF_CAMPAIGN: Final = re.compile(r"(c[0-9a-f]+)-[0-9a-f]+\Z")

Row = tuple[int, int, str, int, int, int, int, float, int]
"""The columns of ``outliers.Items``."""


class Suspect(NamedTuple):
    """A worker whose results differ from the others'. Ids are in lower case."""

    node_id: str
    since_wall_ms: int
    cause: str
    rival: str | None
    """None for an outlier. Otherwise the only worker that it differs from."""


def match_of(result: GameResult) -> tuple[object, ...] | None:
    """Name the items whose outcomes must have the same distribution. None if the id does not tell.

    The same agents may play with other ``params`` in another plan, and with newer code later in a campaign.
    """
    if found := _OF_CAMPAIGN.match(result.work_id):
        return found[1], result.agents, result.at_wall_ms // HOUR_MS
    if not (found := _OF_PLAN.match(result.work_id)):
        return None
    # An item that does not give each seat as often favours the seat that it begins with.
    uneven = sum(result.counts or ()) % result.players
    return found[1], result.agents, uneven, uneven and int(found[2]) % result.players


def row_of(result: GameResult) -> Row | None:
    if result.node is None or not result.is_rated or (match := match_of(result)) is None:
        return None
    points = result.points or (0.0,)
    is_first, is_alone = points[0] == max(points), points.count(points[0]) == 1
    wins, draws, losses = result.counts or (is_first and is_alone, is_first and not is_alone, not is_first)
    share = result.distinct / (wins + draws + losses) if result.distinct else 1.0
    names = hash((result.config, match)), hash(result.config), sys.intern(result.node.lower())
    return *names, result.at_wall_ms, wins, draws, losses, share, result.players


def suspects(rows: Sequence[Row]) -> list[Suspect]:
    # Imported here, so that a node that rates nothing does not load NumPy.
    import numpy as np

    from ringraft.training.ratings.outliers import Items, search

    matches, variants, nodes, times, wins, draws, losses, shares, players = zip(*rows, strict=True)
    names = sorted(set(nodes))
    numbers = {name: number for number, name in enumerate(names)}
    whole = (np.array(column, np.int64) for column in (matches, variants, [numbers[name] for name in nodes], times))
    counts = np.array((wins, draws, losses), np.float64).T
    found = []
    for one, rival in search(Items._make((*whole, counts, np.array(shares), np.array(players, np.float64)))):
        name, others = names[one.worker], "the other workers" if rival is None else names[rival]
        if one.is_of_draws:
            cause = f"{one.own:.0%} of {one.games:,} games on {name} were draws"
        else:
            cause = f"candidates scored {one.own:.0%} in {one.games:,} games on {name}"
        cause += f", against {one.others:.0%} in the same matches on {others}"
        found.append(Suspect(name, one.since_wall_ms, cause, None if rival is None else others))
    return found


class RecentResults:
    """The newest ``RESULTS_KEPT`` results of all variants."""

    def __init__(self, archive: Archive, on_thread: Callable[[Callable[[], Any]], Awaitable[Any]]) -> None:
        self._archive, self._on_thread = archive, on_thread
        self._rows: deque[Row] = deque(maxlen=RESULTS_KEPT)
        self._last_row = 0
        self._searched: object = None
        self.suspects: list[Suspect] = []
        """Those of the last search."""

    async def search(self, counted: Mapping[str, range]) -> list[Suspect]:
        """``counted`` has the times of the results that count, for the workers of which not all do.

        Raises ArchiveBusy.
        """
        last = await self._archive.read(result_table.last_row)
        self._last_row = max(self._last_row, last - RESULTS_KEPT)
        while self._last_row < last:
            found = await self._archive.read(partial(result_table.after, rowid=self._last_row, limit=RESULTS_AT_ONCE))
            self._rows += await self._on_thread(partial(_rows_of, found))
            self._last_row = found[-1][1]
        if (inputs := (self._last_row, counted)) != self._searched:
            self.suspects = await self._on_thread(partial(_search, tuple(self._rows), counted))
            self._searched = inputs
        return self.suspects


def _rows_of(found: Sequence[tuple[GameResult, int]]) -> list[Row]:
    return [row for result, _ in found if (row := row_of(result)) is not None]


def _search(rows: Sequence[Row], counted: Mapping[str, range]) -> list[Suspect]:
    kept = [row for row in rows if row[2] not in counted or row[3] in counted[row[2]]]
    return suspects(kept) if len({row[2] for row in kept}) > 1 else []
