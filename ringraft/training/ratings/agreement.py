"""Which games of one undecided match count, given the workers that played them.

A gate may end after two items, long before ``outliers`` has the evidence to accuse a worker. So it acts on mere doubt,
where a mistake costs only a few games. The test is a G-test of a worker's wins, draws and losses against the rest.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from ringraft.games.repeats import SEED_FIX
from ringraft.state.training.equal_results import EqualResults
from ringraft.training.ratings.statistics import Tally

DOUBT: Final = 8.0
"""The log-likelihood ratio from which two sets of games disagree. Honest ones do so once in ``exp(8)``, or 3,000."""
DOUBTED_MAX: Final = 8
"""The most workers that are doubted in one match."""
NAMES_SHOWN: Final = 4


class Share(NamedTuple):
    """One worker's games in a match."""

    tally: Tally
    last_wall_ms: int


class Checked(NamedTuple):
    tally: Tally
    """The games that count."""
    workers: tuple[str, ...]
    """Those that played them, as far as they are known."""
    set_aside: Mapping[str, Tally]
    is_disputed: bool = False
    """The two ``workers`` disagree, and there is no third to tell which is right."""
    repeats: EqualResults | None = None
    """The items that count as one."""
    may_repeat: bool = False
    """All items have ended alike so far, and a sequential test must wait for more."""

    def with_equal_results(self, equal: EqualResults, players: int, *, can_play_on: bool) -> Checked:
        if equal.are_repeats(players):
            return self._replace(tally=self.tally.count_once(equal, players), repeats=equal)
        return self._replace(may_repeat=can_play_on and equal.may_be_repeats(players))

    @property
    def games_set_aside(self) -> int:
        return sum(tally.games + tally.void for tally in self.set_aside.values())


def checked(total: Tally, shares: Mapping[str, Share], set_aside: Mapping[str, int], *, compare: bool) -> Checked:
    """Take the games of some workers out of ``total``, which may also have games that are in none of the ``shares``.

    A worker that is ``set_aside`` from some time on loses all of its games, if one of them is that new.
    """
    out = {name: one.tally for name, one in shares.items() if one.last_wall_ms >= set_aside.get(name, math.inf)}
    left = {name: one.tally for name, one in sorted(shares.items()) if name not in out and one.tally.games}
    is_disputed = False
    for _ in range(DOUBTED_MAX if compare else 0):
        if (doubted := _doubted(left)) is None or (is_disputed := len(left) == 2):
            break
        out[doubted] = left.pop(doubted)
    return Checked(total - sum(out.values(), Tally()), tuple(left), out, is_disputed)


def set_aside_games(found: Iterable[Checked]) -> dict[str, int]:
    """By worker."""
    games: dict[str, int] = {}
    for name, tally in (pair for one in found for pair in one.set_aside.items()):
        games[name] = games.get(name, 0) + tally.games + tally.void
    return dict(sorted(games.items()))


def warning(matches: Sequence[Checked]) -> str | None:
    """Say which games did not count, or which workers disagree."""
    if repeats := next((match.repeats for match in matches if match.repeats is not None), None):
        return f"{repeats.text}; {SEED_FIX}"
    if disputed := next((one.workers for one in matches if one.is_disputed), None):
        return (
            f"the results of {' and '.join(disputed)} disagree, and the games of both count; "
            "compare the output of their items, or add a third worker"
        )
    if not (games := set_aside_games(matches)):
        return None
    names = ", ".join(list(games)[:NAMES_SHOWN]) + (", …" if len(games) > NAMES_SHOWN else "")
    return (
        f"{sum(games.values())} games of {names} do not count: "
        "the worker is distrusted, or its results differ from the other workers'"
    )


def _doubted(tallies: Mapping[str, Tally]) -> str | None:
    if len(tallies) < 2:
        return None
    total = sum(tallies.values(), Tally())
    ratio, name = max((_ratio((one, total - one)), name) for name, one in tallies.items())
    rest = total - tallies[name]
    # Correlated games make all workers differ. Only what the others' scatter surely shows of that is taken off.
    freedom = (len(tallies) - 2) * (sum(map(bool, _counts(rest))) - 1)
    scatter = 2 * _ratio(one for other, one in tallies.items() if other != name)
    dispersion = max(1.0, scatter / (freedom + 2 * math.sqrt(2 * freedom))) if freedom else 1.0
    # The larger share counts, because a faulty worker may lose the same game every time.
    distinct_share = max(one.weight for one in tallies.values())
    return name if ratio * min(distinct_share, 1 / dispersion) >= DOUBT + math.log(len(tallies) - 1) else None


def _counts(tally: Tally) -> tuple[int, int, int]:
    return tally.wins, tally.draws, tally.losses


def _ratio(tallies: Iterable[Tally]) -> float:
    """Return the log-likelihood ratio of each having its own chances against all having the same."""
    known = list(tallies)
    return sum(map(_log_likelihood, known)) - _log_likelihood(sum(known, Tally()))


def _log_likelihood(tally: Tally) -> float:
    return sum(count * math.log(count / tally.games) for count in _counts(tally) if count)
