"""Keeps the games of a gate by worker, and says which more it needs before it may decide.

The games of a worker that is set aside, doubted (``ratings.agreement``) or alone in losing them all do not count, and
as many are played on other workers. If two workers disagree, or one alone reports a rout, another worker plays too.

The games of an item that failed or was cancelled are void, like those that its program reports as such. An item
that completed after a crash adds void games too. Items that all end alike count as one (``equal_results``).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple, NotRequired, TypedDict

from ringraft.bounds import AVOIDED_NODES_MAX
from ringraft.games.points import PointSums
from ringraft.state.training.equal_results import EqualResults
from ringraft.state.training.match_counts import sum_rotations
from ringraft.training.planners.judging import Judge, MinScore
from ringraft.training.planners.steps import FinishedItem
from ringraft.training.ratings.agreement import Checked, Share, checked
from ringraft.training.ratings.results import model_of
from ringraft.training.ratings.statistics import Decision, Sprt, Tally, between_two

SHARES_MAX: Final = 300
"""The most pairs of opponent and worker, so that the config stays small. Further ones' games count unchecked."""
SCORES_MAX: Final = 2000
"""The same for the scores of rotations in all shares, of which a game of many players has dozens."""
EXTRA_FACTOR: Final = 3
"""A gate adds at most this many times its own games."""
CHECKS_MAX: Final = 2
"""One for a worker that played alone, and one more if the second worker disagrees."""
ROUT_GAMES, ROUT_SHARE = 20, 0.15
"""A rout has at least this many games, of which one side scores at most this share."""
ALL_LOST_CHANCE: Final = 0.005
"""An even model loses all of 8 games this rarely, or of 19 with four players."""
UNEVEN_GAMES_MIN: Final = 10
"""Smaller items are compared only if they give each seat as often. Otherwise their scores differ by the seats."""


class ExtraGames(NamedTuple):
    """More games against some opponents, preferably not on the ``avoided`` workers."""

    opponents: Sequence[str]
    games: int
    avoided: Sequence[str]
    is_regular: bool = False
    """Whether the test just goes on, so that its games may stream."""


class StoredLedger(TypedDict):
    """A ``Ledger`` in a plan's config. Each row begins with an opponent's index, and a worker or None for all."""

    shares: list[list[Any]]
    extra: int
    checks: int
    details: NotRequired[list[list[Any]]]
    points: NotRequired[list[list[Any]]]
    rotations: NotRequired[list[list[Any]]]
    equal: NotRequired[list[list[int]]]
    """Its rows have no worker, and then the fields of ``EqualResults``."""


def stored_counts(tally: Tally) -> list[float]:
    """Return a tally as the list that a plan's config stores."""
    counts: list[float] = [tally.wins, tally.draws, tally.losses]
    return [*counts, tally.pairs, tally.equal_pairs] if tally.pairs else counts


class Ledger:
    """The games of one candidate against its opponents."""

    def __init__(self, judge: Judge, stored: StoredLedger | None, totals: Mapping[str, Tally]) -> None:
        """``stored`` is from the last step's ledger. ``totals`` has the earlier games by opponent, in a fixed order."""
        stored, opponents = stored or StoredLedger(shares=[], extra=0, checks=0), list(totals)
        self._judge, self._standing = judge, judge.standing
        self.totals = dict(totals)
        """All games, including those that do not count."""
        self.extra_games = stored["extra"]
        self._checks = stored["checks"]
        self._shares: dict[str, dict[str, Share]] = {opponent: {} for opponent in opponents}
        for index, node, last_ms, *tally in stored["shares"]:
            self._shares[opponents[index]][node] = Share(Tally(*tally), last_ms)
        for index, node, void, *shared in stored.get("details", ()):
            self._restore(opponents[index], node, shared=tuple(shared), void=void)
        for index, node, rounds, *sums in stored.get("points", ()):
            self._restore(opponents[index], node, points=PointSums.read(sums, rounds))
        for index, node, *counts in stored.get("rotations", ()):
            self._restore(opponents[index], node, rotations=sum_rotations([counts]))
        self._equal = dict.fromkeys(opponents, EqualResults())
        for index, *fields in stored.get("equal", ()):
            self._equal[opponents[index]] = EqualResults(*fields)

    def _restore(self, opponent: str, node: str | None, **fields: Any) -> None:
        """Set fields of a worker's tally, or of the total."""
        if node is None:
            self.totals[opponent] = replace(self.totals[opponent], **fields)
        else:
            tally, last_ms = self._shares[opponent][node]
            self._shares[opponent][node] = Share(replace(tally, **fields), last_ms)

    def add(self, opponent: str, item: FinishedItem) -> None:
        if (tally := item.tally) is None:
            # No worker is blamed, or the games would leave the count with those of that worker.
            self.totals[opponent] += Tally(void=item.void)
            return
        self.totals[opponent] += replace(tally, void=item.void)
        self._equal[opponent] = self._equal[opponent].join(EqualResults.of((tally.wins, tally.draws, tally.losses)))
        shares = self._shares[opponent]
        if item.node in shares or (item.node and sum(map(len, self._shares.values())) < SHARES_MAX):
            before = shares.get(item.node, Share(Tally(), 0))
            shares[item.node] = Share(before.tally + tally, max(before.last_wall_ms, item.finished_wall_ms))

    def stored(self) -> StoredLedger | None:
        """Return the next step's ``by_worker``, or None if it is empty. The planner carries the ``totals`` itself."""
        self._drop_smallest_shares()
        shares = [
            [index, node, one.last_wall_ms, *stored_counts(one.tally)]
            for index, of_opponent in enumerate(self._shares.values())
            for node, one in of_opponent.items()
        ]
        tallies = [
            (index, node, tally)
            for index, (opponent, total) in enumerate(self.totals.items())
            for node, tally in ((None, total), *((node, one.tally) for node, one in self._shares[opponent].items()))
        ]
        details = [
            [index, node, tally.void, *tally.shared] for index, node, tally in tallies if tally.void or tally.shared
        ]
        points = [
            [index, node, tally.points.rounds, *tally.points.stored()]
            for index, node, tally in tallies
            if tally.points.rounds
        ]
        stored = StoredLedger(shares=shares, extra=self.extra_games, checks=self._checks)
        if details:
            stored["details"] = details
        if points:
            stored["points"] = points
        if rotations := [
            [index, node, *map(list, tally.rotations)] for index, node, tally in tallies if tally.rotations
        ]:
            stored["rotations"] = rotations
        if equal := [[index, *results] for index, results in enumerate(self._equal.values()) if results.games]:
            stored["equal"] = equal
        return stored if shares or details or points or rotations or equal else None

    def _drop_smallest_shares(self) -> None:
        shares = [(share.tally, node, own) for own in self._shares.values() for node, share in own.items()]
        scores = 0
        for tally, node, own in sorted(shares, key=lambda entry: -entry[0].games):
            if (scores := scores + len(tally.rotations)) > SCORES_MAX:
                del own[node]

    def replace_set_aside(self) -> None:
        """Count the games that are set aside as asked for again. A test whose games stream plays on anyway."""
        lost = max(match.games_set_aside for match in self.checked().values())
        self.extra_games = max(self.extra_games, min(lost, EXTRA_FACTOR * self._judge.gate.games))

    def void_by_worker(self) -> dict[str, int]:
        """Return the void games that each worker has reported, for those that have any."""
        void: Counter[str] = Counter()
        for shares in self._shares.values():
            void += {node: one.tally.void for node, one in shares.items()}
        return dict(sorted(void.items()))

    def checked(self) -> dict[str, Checked]:
        """Return the games that count, by opponent. Those set aside are void until others have been asked for."""
        gate, size, players = self._judge.gate, self._judge.games_per_item, self._judge.game.players
        compare = not gate.is_open and (size >= UNEVEN_GAMES_MIN or not size % players)
        matches = {}
        for opponent, total in self.totals.items():
            set_aside = {**self._standing.set_aside, **dict.fromkeys(self._lone_losers(opponent) if compare else (), 0)}
            match = checked(total, self._shares[opponent], set_aside, compare=compare)
            unreplaced = max(0, match.games_set_aside - self.extra_games)
            match = match._replace(tally=match.tally + Tally(void=unreplaced))
            can_play_on = isinstance(gate.test, Sprt) and total.games + total.void < gate.games
            matches[opponent] = match.with_equal_results(self._equal[opponent], players, can_play_on=can_play_on)
        return matches

    def _lone_losers(self, opponent: str) -> Iterator[str]:
        """Yield the workers that lost every game of a gate in which the candidate holds its own on the others.

        A gate of a fixed size has too few games for ``ratings.agreement`` to doubt them, above all with four players.
        """
        players = self._judge.game.players
        for name, (own, _) in self._shares[opponent].items() if isinstance(self._judge.gate.test, MinScore) else ():
            others = self.totals[opponent] - own
            is_unlikely = own.losses == own.games and (1 - 1 / players) ** own.distinct <= ALL_LOST_CHANCE
            # If the others won every game, the fault is as likely theirs.
            if is_unlikely and others.wins < others.games and others.score_among(players) >= 1 / players:
                yield name

    def avoided(self, found: Iterable[Checked]) -> list[str]:
        """Return the workers that should get no more of these games."""
        names = sorted({name for one in found for name in one.set_aside})
        return names[:AVOIDED_NODES_MAX] if self._standing.workers is not None else []

    def take_extra(self, matches: Mapping[str, Checked], games_max: int, *, is_ending: bool) -> ExtraGames | None:
        """Return the games that must be played now, at most ``games_max``, and count them as asked for."""
        gate = self._judge.gate
        lost = {opponent: each.games_set_aside for opponent, each in matches.items()}
        games = min(min(max(lost.values()), EXTRA_FACTOR * gate.games) - self.extra_games, games_max)
        opponents, avoided = [opponent for opponent in lost if lost[opponent]], self.avoided(matches.values())
        if games <= 0:
            unsure = {
                opponent: one.workers
                for opponent, one in matches.items()
                if one.is_disputed or self._is_lone_rout(opponent, one)
                if len(one.workers) < (self._standing.workers or 0)
            }
            if not (unsure and is_ending and self._checks < CHECKS_MAX):
                return self._take_deciding_games(matches, games_max) if is_ending else None
            self._checks += 1
            games, opponents = min(self._judge.games_per_item, games_max), list(unsure)
            avoided = sorted({*avoided, *(name for names in unsure.values() for name in names)})[:AVOIDED_NODES_MAX]
        self.extra_games += games
        return ExtraGames(opponents, games, avoided)

    def _take_deciding_games(self, matches: Mapping[str, Checked], games_max: int) -> ExtraGames | None:
        """Lengthen a match of a fixed size while its void games could tip it."""
        gate = self._judge.gate
        tipping = [opponent for opponent, one in matches.items() if gate.decide(one.tally) is Decision.UNDECIDED]
        games = min(games_max, EXTRA_FACTOR * gate.games - self.extra_games)
        if not isinstance(gate.test, MinScore) or not tipping or games <= 0:
            return None
        self.extra_games += games
        return ExtraGames(tipping, games, self.avoided(matches.values()))

    def _is_lone_rout(self, opponent: str, found: Checked) -> bool:
        """Return whether one worker alone reports a rout. Routing an agent such as ``random`` is expected."""
        if len(found.workers) != 1 or found.tally.distinct < ROUT_GAMES or self._judge.gate.is_open:
            return False
        score = between_two(found.tally.score_among(self._judge.game.players), self._judge.game.players)
        return score <= ROUT_SHARE or (score >= 1 - ROUT_SHARE and model_of(opponent)[0] is not None)
