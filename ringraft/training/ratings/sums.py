"""Sums the results of one game into contests, which are all that the likelihood depends on.

The sums do not depend on the order of the results, so a voter adds new results to those that it has already read. It
keeps them for as long as it runs, so they are in flat arrays: Python's objects would take five times the memory.
"""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator
from dataclasses import replace
from itertools import combinations
from typing import Final, NamedTuple

from ringraft.games.points import NO_POINTS, PointSums
from ringraft.state.training.equal_results import EqualResults
from ringraft.state.training.match_counts import Shared, players_in, sum_shared
from ringraft.training.ratings.elo import Pairing
from ringraft.training.ratings.results import GameResult
from ringraft.training.ratings.statistics import Tally

TALLY_CELLS, CONTEST_CELLS = 5, 3
"""The numbers that are kept of a match: the first fields of its tally, and the points and dispersion that follow."""
EQUAL_CELLS: Final = len(EqualResults._fields)
AGENTS_MAX: Final = 1 << 28
"""The factor by which two agents' numbers are packed into one."""


class Summed(NamedTuple):
    """Results that differ only in their time and in their counts, whose sum is the same in each."""

    config: str
    agents: tuple[str, ...]
    is_gate: bool
    first_wall_ms: int
    results: int
    counts: tuple[int, int, int] | None
    """Of all of them together."""
    points: tuple[float, ...] | None
    """Of each, like ``distinct``."""
    distinct: int | None
    shared: Shared = ()
    """Of each."""
    void: int = 0
    """Of all of them together."""
    is_of_milestone: bool = False
    point_sums: PointSums = NO_POINTS
    """Of all of them together."""
    equal: EqualResults = EqualResults()
    """Empty unless they are items of a match. Other results have no seeds."""

    @classmethod
    def of(cls, result: GameResult) -> Summed:
        played = result.counts, result.points, result.distinct, result.shared, result.void
        equal = EqualResults.of(result.counts) if result.source == "evaluation" and result.counts else EqualResults()
        details = result.is_of_milestone, result.point_sums, equal
        return cls(result.config, result.agents, result.is_gate, result.at_wall_ms, 1, *played, *details)

    def tally(self, counts: tuple[int, int, int]) -> Tally:
        """Return the sum of these results, given their counts from the side of the first agent."""
        each = Tally.of(sum(counts) // self.results, 0, 0, self.distinct)
        shared = tuple(self.results * count for count in self.shared)
        repeats = self.results * each.pairs, self.results * each.equal_pairs
        return Tally(*counts, *repeats, shared, self.void, self.point_sums)


class Contest(NamedTuple):
    """All games in which the same agents competed for one point each."""

    agents: tuple[str, ...]
    points: tuple[float, ...]
    is_gate: bool = False
    copies: int = 1
    """The number of seats of the last agent."""
    dispersion: float = 1.0
    """The variance of the score, as a share of what it would be without draws."""
    void_share: float = 0.0
    """The share of the games that had no result."""


class ResultSums:
    """The rated results of one variant."""

    def __init__(self, results: Iterable[GameResult] = ()) -> None:
        self.config = ""
        self._numbers: dict[str, int] = {}
        self._names: list[str] = []
        self._counts = array("q")
        """Each agent's wins, draws and losses."""
        self._arrivals = array("q")
        """Twice the time of each agent's first result, plus 1 if it had the first seat there."""
        self._matches: dict[int, int] = {}
        """By the agents' numbers and the purpose: the row of each match in the next three arrays."""
        self._tallies = array("d")
        self._contests = array("d")
        self._equal = array("i")
        self._repeated: set[int] = set()
        """The rows whose items count as one."""
        self._shared: dict[int, Shared] = {}
        """By row, for the matches that have such draws."""
        self._points: dict[int, PointSums] = {}
        """By row, in a game for points."""
        self._void: Counter[tuple[tuple[str, ...], bool]] = Counter()
        """By the agents and the purpose. Agents whose games were all void have no number."""
        self._places: dict[tuple[str, ...], list[float]] = {}
        self._ranked: dict[tuple[str, str], Tally] = {}
        """For two agents in games among several: how often the first finished ahead, level and behind."""
        self.against_itself = Tally()
        """The sum of all matches that an agent played against itself."""
        self.milestones: dict[str, dict[str, Tally]] = {}
        """The games of milestones, by candidate and opponent. They are in the contests too."""
        self.points: dict[tuple[str, ...], PointSums] = {}
        """In a game for points: those of the rating games, by candidate and opponent."""
        self.add(results)

    def add(self, results: Iterable[GameResult]) -> None:
        self.add_sums(Summed.of(one) for one in results if one.is_rated or one.is_control)

    def add_sums(self, sums: Iterable[Summed]) -> None:
        changed: set[int] = set()
        for part in sums:
            assert self.config in ("", part.config), f"a result of {part.config} is not one of {self.config}"
            self.config = part.config
            if part.counts is not None and len(set(part.agents)) == 1:
                self.against_itself += part.tally(part.counts)
                continue
            if part.is_of_milestone and part.counts is not None and not part.is_gate:
                candidate, opponent = part.agents
                tallies = self.milestones.setdefault(candidate, {})
                tallies[opponent] = tallies.get(opponent, Tally()) + part.tally(part.counts)
            if part.point_sums.rounds and not part.is_gate:
                self.points[part.agents] = part.point_sums + self.points.get(part.agents, NO_POINTS)
            if part.void:
                self._void[self._sides(part.agents), part.is_gate] += part.void
            if part.counts is not None and not any(part.counts):
                continue
            seats = [self._enter(agent, 2 * part.first_wall_ms + (not seat)) for seat, agent in enumerate(part.agents)]
            if part.counts is not None:
                changed.add(self._add_match(part, seats, part.counts))
            elif part.points is not None and len(part.points) == 2:
                first, second = part.points
                games = part.results
                counts = games * (first > second), games * (first == second), games * (first < second)
                changed.add(self._add_match(part, seats, counts))
            else:
                self._add_ranking(dict(zip(seats, part.points or (), strict=True)), part.results)
        for row in changed:
            wins, draws, losses, pairs, equal_pairs = self._tallies[TALLY_CELLS * row : TALLY_CELLS * (row + 1)]
            tally = Tally(int(wins), int(draws), int(losses), int(pairs), equal_pairs, self._shared.get(row, ()))
            if row in self._points:
                tally = replace(tally, points=self._points[row]).by_points
            counted = tally.count_once(_equal_in(self._equal, row), self.players)
            if counted == tally:
                self._repeated.discard(row)
            else:
                self._repeated.add(row)
            self._contests[CONTEST_CELLS * row : CONTEST_CELLS * (row + 1)] = array("d", self._contest(counted))

    @property
    def players(self) -> int:
        return players_in(self.config)

    def _sides(self, agents: tuple[str, ...]) -> tuple[str, ...]:
        """Return a match's agents in the order of its contest. It does not matter if each has one seat."""
        return tuple(sorted(agents)) if len(agents) == self.players else agents

    def _enter(self, agent: str, arrival: int) -> int:
        """Return the agent's number."""
        number = self._numbers.setdefault(agent, len(self._names))
        if number == len(self._names):
            self._names.append(agent)
            self._counts.extend((0, 0, 0))
            self._arrivals.append(arrival)
        self._arrivals[number] = min(self._arrivals[number], arrival)
        return number

    def _add_match(self, summed: Summed, seats: list[int], counts: tuple[int, int, int]) -> int:
        """Return the match's row."""
        first, second = seats
        for outcome, count in enumerate(counts):
            self._counts[3 * first + outcome] += count
            self._counts[3 * second + 2 - outcome] += count
        tally, equal = summed.tally(counts), summed.equal
        if self._sides(summed.agents) != summed.agents:
            first, second, tally, equal = second, first, tally.turned, equal.turned
        row = self._matches.setdefault(_match_key(first, second, is_gate=summed.is_gate), len(self._matches))
        if TALLY_CELLS * row == len(self._tallies):
            self._tallies.extend([0] * TALLY_CELLS)
            self._contests.extend([0] * CONTEST_CELLS)
            self._equal.extend([0] * EQUAL_CELLS)
        self._equal[EQUAL_CELLS * row : EQUAL_CELLS * (row + 1)] = array("i", _equal_in(self._equal, row).join(equal))
        for cell, value in enumerate((tally.wins, tally.draws, tally.losses, tally.pairs, tally.equal_pairs)):
            self._tallies[TALLY_CELLS * row + cell] += value
        if tally.shared:
            self._shared[row] = sum_shared((self._shared.get(row, ()), tally.shared))
        if tally.points.rounds:
            self._points[row] = tally.points + self._points.get(row, NO_POINTS)
        return row

    def _add_ranking(self, by_number: dict[int, float], times: int) -> None:
        """Split a ranking as the Plackett-Luce model does: into a contest for each place, among those still left.

        Agents that tie share the point. A tie for the last place is skipped: many games name only their winner.
        """
        best = max(by_number.values())
        is_shared = list(by_number.values()).count(best) > 1
        for number, each in by_number.items():
            self._counts[3 * number + (2 if each < best else is_shared)] += times
        points = {self._names[number]: each for number, each in by_number.items()}
        places = sorted(set(points.values()), reverse=True)
        for place in places[:-1] or places:
            left = tuple(sorted(agent for agent, each in points.items() if each <= place))
            winners = [seat for seat, agent in enumerate(left) if points[agent] == place]
            won = self._places.setdefault(left, [0.0] * len(left))
            for seat in winners:
                won[seat] += times / len(winners)
        for pair in combinations(sorted(points), 2):
            first, second = (points[agent] for agent in pair)
            if max(first, second) > places[-1] or len(places) == 1:
                tally = Tally(times * (first > second), times * (first == second), times * (first < second))
                self._ranked[pair] = self._ranked.get(pair, Tally()) + tally

    def counts(self, agent: str) -> tuple[int, int, int]:
        """Return an agent's wins, draws and losses."""
        at = 3 * self._numbers[agent]
        return self._counts[at], self._counts[at + 1], self._counts[at + 2]

    def count_void(self) -> Counter[str]:
        """Return each agent's games without a result."""
        by_agent: Counter[str] = Counter()
        for (agents, _), games in self._void.items():
            by_agent.update(dict.fromkeys(agents, games))
        return by_agent

    def list_agents_with_repeats(self) -> set[str]:
        """Return the agents of the matches whose items count as one."""
        keys = (key for key, row in self._matches.items() if row in self._repeated)
        return {self._names[number] for key in keys for number in divmod(key // 2, AGENTS_MAX)}

    def first_seen(self) -> dict[str, int]:
        """Return the time of each agent's first result, oldest first. A candidate is newer than its opponent."""
        return {agent: arrival // 2 for arrival, agent in sorted(zip(self._arrivals, self._names, strict=True))}

    def contests(self) -> Iterator[Contest]:
        names, cells = self._names, iter(self._contests)
        for (key, row), won, lost, dispersion in zip(self._matches.items(), cells, cells, cells, strict=True):
            first, second = divmod(key // 2, AGENTS_MAX)
            sides, is_gate, void_share = (names[first], names[second]), bool(key % 2), 0.0
            if void := self._void.get((sides, is_gate)):
                void_share = void / (void + sum(self._tallies[TALLY_CELLS * row : TALLY_CELLS * row + 3]))
            yield Contest(sides, (won, lost), is_gate, self.players - 1, dispersion, void_share)
        for agents, points in self._places.items():
            void = self._void[agents, False] if len(agents) == self.players else 0
            yield Contest(agents, tuple(points), void_share=void / (void + sum(points)))

    def copy_milestones(self) -> dict[str, dict[str, Tally]]:
        """Return the games of milestones, in which repeated items count once."""
        return {
            candidate: {
                opponent: tally.count_once(self._equal_between(candidate, opponent), self.players)
                for opponent, tally in tallies.items()
            }
            for candidate, tallies in self.milestones.items()
        }

    def _equal_between(self, candidate: str, opponent: str) -> EqualResults:
        if candidate not in self._numbers or opponent not in self._numbers:
            return EqualResults()
        first, second = (self._numbers[agent] for agent in self._sides((candidate, opponent)))
        row = self._matches.get(_match_key(first, second, is_gate=False))
        return EqualResults() if row is None else _equal_in(self._equal, row)

    def copy_pairings(self) -> Callable[[Container[str] | None], Iterator[Pairing]]:
        """Return a function that lists the head-to-head results so far. It may run while more results are added."""
        names, keys, tallies = self._names[:], array("q", self._matches), self._tallies[:]
        shared, void, ranked, players = dict(self._shared), self._void.copy(), dict(self._ranked), self.players
        points, equal = dict(self._points), self._equal[:]

        def pairings(among: Container[str] | None = None) -> Iterator[Pairing]:
            for row, key in enumerate(keys):
                first, second = divmod(key // 2, AGENTS_MAX)
                sides = names[first], names[second]
                if among is not None and not (sides[0] in among and sides[1] in among):
                    continue
                *counts, equal_pairs = tallies[TALLY_CELLS * row : TALLY_CELLS * (row + 1)]
                wins, draws, losses, pairs = map(int, counts)
                details = shared.get(row, ()), void[sides, bool(key % 2)], points.get(row, NO_POINTS)
                tally = Tally(wins, draws, losses, pairs, equal_pairs, *details).count_once(
                    _equal_in(equal, row), players
                )
                yield Pairing(*sides, tally, players, is_gate=bool(key % 2))
            for (agent, opponent), tally in ranked.items():
                if among is None or (agent in among and opponent in among):
                    yield Pairing(agent, opponent, tally, players=2)

        return pairings

    def _contest(self, tally: Tally) -> tuple[float, float, float]:
        """Return the points of both sides, and the dispersion."""
        games = tally.games * tally.weight
        score = tally.score_among(self.players)
        return games * score, games * (1 - score), tally.dispersion(self.players)


def _match_key(first: int, second: int, *, is_gate: bool) -> int:
    return 2 * (first * AGENTS_MAX + second) + is_gate


def _equal_in(cells: array[int], row: int) -> EqualResults:
    return EqualResults(*cells[EQUAL_CELLS * row : EQUAL_CELLS * (row + 1)])
