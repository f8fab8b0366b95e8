"""The ``shared`` and ``void`` fields of a match's result, which say more than its wins, draws and losses.

A campaign's tally is counted by these rules, so a change to them needs a command version.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import zip_longest
from typing import Any, Final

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


def count_places(places: Sequence[float | None], players: int) -> dict[str, Any]:
    """Return a match's result, from the candidate's share of each game's first place. None is a void game."""
    finished = [share for share in places if share is not None]
    sharers = [round(1 / share) for share in finished if 0 < share < 1]
    result: dict[str, Any] = {
        "games": len(finished),
        "wins": finished.count(1),
        "draws": len(sharers),
        "losses": finished.count(0),
    }
    if shared := shared_field(tuple(sharers.count(seats) for seats in range(2, players))):
        result["shared"] = shared
    if None in places:
        result["void"] = len(places) - len(finished)
    return result
