"""The three sizes in which a loop's match items come, if its match is a warm stage.

Such a program may compile its code, or capture a CUDA graph, for each number of games that it sees. The gate and the
final match have the games that the user has stated, in equal items. All other matches are rounded down to a multiple
of the third size. A program that starts for each item gains nothing from this, and would only start more often.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final, NamedTuple

UNIT_MAX: Final = 100
"""A quarter of the most rating games, so that four opponents can share those."""
OPPONENTS: Final = 4
"""A milestone gives each opponent a quarter of a generation's games, and so many opponents share the rating games."""
SMALLEST_SHARE: Final = 0.25
"""Items are made equal only if they keep this share of their size, and number at most ``EQUAL_ITEMS_MAX``."""
EQUAL_ITEMS_MAX: Final = 100


class MatchSizes(NamedTuple):
    gate: int
    final: int
    unit: int

    @classmethod
    def of(
        cls, gate_games: int, final_games: int, generation_size: float, item_games: int, seats: int, *, is_batched: bool
    ) -> MatchSizes:
        """``item_games`` is the most games of one item. A program that ``is_batched`` meets one opponent at a time."""
        gate, final = (_equal_size(games, item_games, seats) for games in (gate_games, final_games))
        smallest_match = generation_size / OPPONENTS / (1 if is_batched else OPPONENTS)
        most = max(1, min(int(smallest_match), item_games, UNIT_MAX))
        # A unit that divides the others lets a match be spread over many workers.
        common = math.gcd(gate, final) if gate > seats else final
        unit = _equal_size(common, most, seats)
        if unit < SMALLEST_SHARE * most or unit % seats:
            unit = _in_rotations(most, seats)
        return cls(gate, final, unit)

    def shared(self, games_by_opponent: Mapping[str, int]) -> dict[str, int]:
        """Round each opponent's games down to whole units, and pass the rest on. One without any is left out."""
        shares, rest = {}, 0
        for opponent, games in games_by_opponent.items():
            units, rest = divmod(games + rest, self.unit)
            if units:
                shares[opponent] = units * self.unit
        return shares

    def items(self, games: int, wanted: int) -> list[int]:
        """Return the sizes of a match's items: the fewest, and none above ``wanted`` if its games allow that."""

        def with_largest(size: int) -> list[int]:
            full, rest = divmod(games, size)
            units, rest = divmod(rest, self.unit)
            return [size] * full + [self.unit] * units + ([rest] if rest else [])

        def cost(sizes: list[int]) -> tuple[bool, int, int]:
            return sizes[-1] not in self, max(wanted, *sizes), len(sizes)

        return min(map(with_largest, self), key=cost)


def _equal_size(games: int, most: int, seats: int) -> int:
    """Return the size of the fewest equal items of whole rotations, or else the largest size of whole rotations."""
    if games <= most:
        return games
    fewest = math.ceil(games / most)
    for items in range(fewest, min(int(fewest / SMALLEST_SHARE), EQUAL_ITEMS_MAX) + 1):
        if games % (items * seats) == 0:
            return games // items
    return _in_rotations(most, seats)


def _in_rotations(games: int, seats: int) -> int:
    return max(seats, games - games % seats)
