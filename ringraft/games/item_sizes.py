"""How many games an item has, for a program that plays many games at once.

Such an engine fills its GPU only while it has ``parallel_games`` running. Each item ends with a few long games alone,
and begins with the engine's start. Both cost the same in an item of any size, so the item must be large.
"""

from __future__ import annotations

from typing import Final

from ringraft.games.arguments import GAMES_MAX, GAMES_PER_ITEM

BATCHES_PER_ITEM: Final = 8
"""An item has this many times ``parallel_games``. Its last games then cost a large network about 2% of its time."""


def item_games(parallel_games: int | None) -> int:
    """Return the games of a full item of a stage that plays so many at once. None stands for an undeclared number."""
    if parallel_games is None:
        return GAMES_PER_ITEM
    return min(GAMES_MAX, max(GAMES_PER_ITEM, BATCHES_PER_ITEM * parallel_games))
