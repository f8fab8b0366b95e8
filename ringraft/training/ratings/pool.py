"""Sums the results of one game into contests, which are all that the likelihood depends on.

The sums do not depend on the order of the results, so a voter adds new results to those that it has already read.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from ringraft.training.ratings.results import GameResult
from ringraft.training.ratings.statistics import Tally


class Contest(NamedTuple):
    """All games in which the same agents competed for one point each."""

    agents: tuple[str, ...]
    points: tuple[float, ...]
    is_gate: bool = False
    copies: int = 1
    """The number of seats of the last agent."""
    dispersion: float = 1.0
    """The variance of the score, as a share of what it would be without draws."""


class Pool:
    """The rated results of one variant."""

    def __init__(self, results: Iterable[GameResult] = ()) -> None:
        self.config = ""
        self.counts: dict[str, list[int]] = defaultdict(lambda: [0, 0, 0])
        """Each agent's wins, draws and losses."""
        self._arrivals: dict[str, tuple[int, bool]] = {}
        self._matches: dict[tuple[str, str, bool], Tally] = defaultdict(Tally)
        self._contests: dict[tuple[str, str, bool], Contest] = {}
        """The contest of each match, unless it has got games since."""
        self._places: dict[tuple[str, ...], list[float]] = {}
        self.add(results)

    def add(self, results: Iterable[GameResult]) -> None:
        for result in results:
            if not result.is_rated:
                continue
            assert self.config in ("", result.config), f"{result.key} is a result of another game"
            self.config = result.config
            for seat, agent in enumerate(result.agents):
                arrival = result.at_wall_ms, seat == 0
                self._arrivals[agent] = min(self._arrivals.get(agent, arrival), arrival)
            if counts := result.pair or result.counts:
                self._add_match(result, counts)
            else:
                self._add_ranking(dict(zip(result.agents, result.points or (), strict=True)))

    def _add_match(self, result: GameResult, counts: tuple[int, int, int]) -> None:
        (first, second), tally = result.agents, Tally.of(*counts, result.distinct)
        for outcome, count in enumerate(counts):
            self.counts[first][outcome] += count
            self.counts[second][2 - outcome] += count
        if result.players == 2 and second < first:
            first, second, tally = second, first, tally.reversed()
        self._matches[first, second, result.is_gate] += tally
        self._contests.pop((first, second, result.is_gate), None)

    def _add_ranking(self, points: dict[str, float]) -> None:
        """Split a ranking as the Plackett-Luce model does: into a contest for each place, among those still left.

        Agents that tie share the point. A tie for the last place is skipped: many games name only their winner.
        """
        best = max(points.values())
        is_shared = list(points.values()).count(best) > 1
        for agent, each in points.items():
            self.counts[agent][2 if each < best else int(is_shared)] += 1
        places = sorted(set(points.values()), reverse=True)
        for place in places[:-1] or places:
            left = tuple(sorted(agent for agent, each in points.items() if each <= place))
            winners = [seat for seat, agent in enumerate(left) if points[agent] == place]
            won = self._places.setdefault(left, [0.0] * len(left))
            for seat in winners:
                won[seat] += 1 / len(winners)

    def first_seen(self) -> dict[str, int]:
        """Return the time of each agent's first result, oldest first. A candidate is newer than its opponent."""
        return {agent: at for (at, _), agent in sorted((at, agent) for agent, at in self._arrivals.items())}

    def contests(self) -> Iterator[Contest]:
        for match, tally in self._matches.items():
            if (contest := self._contests.get(match)) is None:
                contest = self._contests[match] = self._contest(*match, tally)
            yield contest
        for agents, points in self._places.items():
            yield Contest(agents, tuple(points))

    def _contest(self, first: str, second: str, gate: bool, tally: Tally) -> Contest:
        players = int(self.config[-2])
        games = tally.games * tally.weight
        score = tally.score_among(players)
        # A virtual win and a virtual loss keep the variance of a match of draws above zero.
        mean = (games * score + 1) / (games + 2)
        square = (tally.weight * (tally.wins + tally.draws / players**2) + 1) / (games + 2)
        dispersion = (square - mean**2) / (mean * (1 - mean)) if tally.draws else 1.0
        return Contest((first, second), (games * score, games * (1 - score)), gate, players - 1, dispersion)
