"""The fields of a match's result beyond its wins, draws and losses: ``shared``, ``void``, ``pairs`` and ``distinct``.

A campaign's tally is counted by these rules, so a change to them needs a command version.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import zip_longest
from typing import Any, Final

from ringraft.payloads.games import MatchResult
from ringraft.run_key import RunKey

MATCH_DETAILS_SINCE: Final = 10
"""The command version from which the state keeps shares, void games and the record of a rejected model."""
PLAYERS_MAX: Final = 8
VOID_MAX: Final = 1_000_000
"""The most void games that count for one item."""
COUNTS: Final = ("wins", "draws", "losses")
SHARERS: Final = range(2, PLAYERS_MAX + 1)
"""The numbers of seats that can share a first place."""

Shared = tuple[int, ...]
"""How many draws were shared by two seats, by three, and so on. It has no zeros at its end."""
POINT: Final = 840
"""The units of one point. Any number of seats can share it in whole units."""
Rotations = tuple[tuple[int, int], ...]
"""Each score of a *rotation* in those units, lowest first, and how often it occurred.

A rotation is one opening that the candidate has played from every seat. Users call it a pair, as it is for two players.
"""
ROUNDING: Final = 0.01
"""A program may write a third of a point as 0.33."""
CRASHES_SINCE: Final = 15
"""The command version since which a campaign counts crashed attempts, and the items of tests are timed."""
_NOT_IN_A_GAME: Final = re.compile(
    r"(a copy: )?(the bundle's setup failed|the build \S+ failed|bench |(match: )?cannot start "
    r"|FileMissing|an artifact cannot be stored)"
)
"""How a worker's errors begin if the match had not started, or had ended well."""


def sum_shared(parts: Iterable[Sequence[int]]) -> Shared:
    totals = [sum(counts) for counts in zip_longest(*parts, fillvalue=0)]
    while totals and not totals[-1]:
        totals.pop()
    return tuple(totals)


def read_shared(field: object, draws: int, players: int = PLAYERS_MAX) -> Shared | None:
    """Parse a field such as ``{"2": 3}``, or return None if it is invalid. Draws among all players are left out."""
    if field is None:
        return ()
    names = [str(seats) for seats in SHARERS if seats <= players]
    if not isinstance(field, Mapping) or not field.keys() <= set(names):
        return None
    counts = [field.get(name, 0) for name in names]
    if not all(type(count) is int and count >= 0 for count in counts) or sum(counts) > draws:
        return None
    return sum_shared([counts[:-1]])


def shared_field(shared: Shared) -> dict[str, int]:
    return {str(seats): count for seats, count in zip(SHARERS, shared, strict=False) if count}


@lru_cache(maxsize=1024)  # The ratings need it for each result.
def players_in(variant: str) -> int:
    """Return the players of a variant. A campaign's test of a work type without a game is between two."""
    return RunKey.of(variant).players or 2


def sum_rotations(parts: Iterable[Iterable[Sequence[int]]]) -> Rotations:
    counts: Counter[int] = Counter()
    for part in parts:
        for score, count in part:
            counts[score] += count
    return tuple(sorted((score, count) for score, count in counts.items() if count))


def read_rotations(result: Mapping[str, Any], players: int) -> Rotations | None:
    """Parse ``pairs``, the candidate's points from each opening. Return None if they contradict the result's counts."""
    field, counts = MatchResult.of(result).pairs, [result.get(name) for name in COUNTS]
    if field is None:
        return ()
    whole = [count for count in counts if type(count) is int]
    if not 2 <= players <= PLAYERS_MAX or not isinstance(field, list) or len(whole) != len(COUNTS):
        return None
    if not all(type(points) in (int, float) and 0 <= points <= players for points in field):
        return None
    wins, draws, _ = whole
    unpaired, slack = sum(whole) - players * len(field), ROUNDING * len(field)
    if unpaired < 0 or not wins + draws / players - unpaired - slack <= sum(field) <= wins + draws / 2 + slack:
        return None
    unit = POINT // math.lcm(*range(1, players + 1))
    return sum_rotations([[(unit * round(points * POINT / unit), 1) for points in field]])


def pairs_field(places: Sequence[float | None], first_game: int, players: int) -> dict[str, list[float]]:
    """Return ``pairs``, from the candidate's share of each game's first place. Only whole rotations count."""
    starts = range(-first_game % players, len(places), players)
    finished = ([share for share in places[start : start + players] if share is not None] for start in starts)
    pairs = [round(sum(shares), 4) for shares in finished if len(shares) == players]
    return MatchResult.fields(pairs=pairs) if pairs else {}


def distinct_of(result: Mapping[str, Any], games: int) -> int | None:
    """Return how many of a result's ``games`` differ in their moves or seats, or None if it has no valid count."""
    distinct: Any = MatchResult.of(result).distinct
    is_valid = type(distinct) in (int, float) and 1 <= distinct <= games and distinct == int(distinct)
    return int(distinct) if is_valid else None


def void_games(result: Mapping[str, Any], finished: int, asked: object) -> int:
    """Return how many games of a completed item have no result. ``asked`` is its ``num_games``.

    A result that does not say so lacks those that were asked for and not finished.
    """
    most = min(max(0, asked), VOID_MAX) if type(asked) is int else VOID_MAX
    for name in ("errors", "void"):
        count = result.get(name)
        if type(count) is int and count >= 0:
            return min(count, most)
    return max(0, most - finished) if type(asked) is int else 0


def is_crash(outcome: str, reason: str | None) -> bool:
    """Return whether an attempt at a match may have been ended by one of its games.

    The next attempt plays in its place, so the finished games lack those in which a side crashes or hangs. Each such
    attempt therefore adds one void game for each seat. That is enough if openings are independent, as all tests assume:
    the attempt's earlier games are like the finished ones, so leaving them out only raises the share of void games.
    """
    return outcome in ("failed", "timeout") and not _NOT_IN_A_GAME.match(reason or "")


def count_places(places: Sequence[float | None], players: int) -> dict[str, Any]:
    """Return a match's result, from the candidate's share of each game's first place. None is a void game."""
    finished = [share for share in places if share is not None]
    sharers = [round(1 / share) for share in finished if 0 < share < 1]
    result = MatchResult.fields(
        games=len(finished), wins=finished.count(1), draws=len(sharers), losses=finished.count(0)
    )
    if shared := shared_field(tuple(sharers.count(seats) for seats in range(2, players))):
        result |= MatchResult.fields(shared=shared)
    if None in places:
        result |= MatchResult.fields(void=len(places) - len(finished))
    return result
