"""Keeps the newest results that workers played, and searches them for outliers. Only the leader does."""

from __future__ import annotations

import sqlite3
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from ringraft.archive.row import item_of
from ringraft.archive.store import Archive
from ringraft.payloads.games import MatchConfig
from ringraft.state.legacy import ids
from ringraft.state.payloads import unpacked_map
from ringraft.state.records import ItemSpec
from ringraft.state.training.loops import origin_of
from ringraft.training.history import result_table
from ringraft.training.ratings.results import GameResult

RESULTS_KEPT: Final = 20_000
"""With 50 workers and items of 20 games, each worker has 8,000 games among them."""
RESULTS_AT_ONCE: Final = 500
"""Older versions of SQLite allow 999 parameters in a statement."""
HOUR_MS: Final = 3_600_000

Row = tuple[int, int, str, int, int, int, int, float, int]
"""The columns of ``outliers.Items``."""


class Suspect(NamedTuple):
    """A worker whose results differ from the others'. Ids are in lower case."""

    node_id: str
    since_wall_ms: int
    cause: str
    rival: str | None
    """None for an outlier. Otherwise the only worker that it differs from."""


def match_of(result: GameResult, spec: ItemSpec | None = None) -> tuple[object, ...] | None:
    """Name the items whose outcomes must have the same distribution. None for an item that stands alone.

    The same agents may play with other ``params`` in another group, and with newer code later in a campaign. ``spec``
    is the result's item, unless that has left the archive.
    """
    # An item that does not give each seat as often favours the seat that it begins with.
    uneven = sum(result.counts or ()) % result.players
    hour = result.at_wall_ms // HOUR_MS
    if spec is None:
        if campaign := ids.campaign_in(result.work_id):
            return campaign, result.agents, hour
        plan, first_game = ids.match_in(result.work_id)
        return (plan, result.agents, uneven, uneven and first_game % result.players) if plan else None
    if (source := spec.campaign) is not None:
        return source.name, source.born, result.agents, hour
    if spec.new.group is None and spec.parent is None:
        return None
    config = MatchConfig.of(unpacked_map(spec.new.config))
    first = config.first_game
    first_seat = first % result.players if uneven and type(first) is int else 0
    settings = repr([config.params, config.simulations, spec.new.game, origin_of(spec)])
    return spec.new.group or spec.parent, settings, result.agents, uneven, first_seat


def row_of(result: GameResult, spec: ItemSpec | None = None) -> Row | None:
    if result.counts is not None and not any(result.counts):
        return None
    if result.node is None or not result.is_rated or (match := match_of(result, spec)) is None:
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
    flagged = []
    for evidence, rival in search(Items._make((*whole, counts, np.array(shares), np.array(players, np.float64)))):
        name, others = names[evidence.worker], "the other workers" if rival is None else names[rival]
        if evidence.is_of_draws:
            cause = f"{evidence.own:.0%} of {evidence.games:,} games on {name} were draws"
        else:
            cause = f"candidates scored {evidence.own:.0%} in {evidence.games:,} games on {name}"
        cause += f", against {evidence.others:.0%} in the same matches on {others}"
        flagged.append(Suspect(name, evidence.since_wall_ms, cause, None if rival is None else others))
    return flagged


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
            results = [result for result, _ in found]
            bodies = await self._archive.read(partial(_items_of, results=results))
            self._rows += await self._on_thread(partial(_rows_of, results, bodies))
            self._last_row = found[-1][1]
        if (inputs := (self._last_row, counted)) != self._searched:
            self.suspects = await self._on_thread(partial(_search, tuple(self._rows), counted))
            self._searched = inputs
        return self.suspects


def _items_of(connection: sqlite3.Connection, results: Sequence[GameResult]) -> dict[tuple[str, int], bytes]:
    """Return the archived items of the results, by lower-case id and finish time."""
    keys = [result.work_id.lower() for result in results]
    sql = f"SELECT key, finished_wall_ms, body FROM item WHERE key IN ({', '.join('?' * len(keys))})"
    return {(key, wall_ms): body for key, wall_ms, body in connection.execute(sql, keys)}


def _rows_of(results: Sequence[GameResult], bodies: Mapping[tuple[str, int], bytes]) -> list[Row]:
    rows = []
    for result in results:
        body = bodies.get((result.work_id.lower(), result.at_wall_ms))
        row = row_of(result, item_of(body).spec if body else None)
        if row is not None:
            rows.append(row)
    return rows


def _search(rows: Sequence[Row], counted: Mapping[str, range]) -> list[Suspect]:
    kept = [row for row in rows if row[2] not in counted or row[3] in counted[row[2]]]
    return suspects(kept) if len({row[2] for row in kept}) > 1 else []
