"""How many games an item and a generation have, for a program that plays many games at once.

Such an engine fills its GPU only while it has ``parallel_games`` running. Each item ends with a few long games alone,
and begins with the engine's start. Both cost the same in an item of any size, so the item must be large.

``declaration_of`` stores each stage's size with the game. Loops and gauntlets read it from their ``Standing``, and
campaigns in ``campaign_claim``. ``training/controller/sizes.py`` warns of a loop's settings that do not fit it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from ringraft.games.arguments import GAMES_MAX, GAMES_PER_ITEM
from ringraft.games.loop_settings import LoopSettings
from ringraft.state.training.declaration import Declaration

BATCHES_PER_ITEM: Final = 12
"""An item has this many times ``parallel_games``. With 8, the small network of ``bench.engine`` loses a tenth."""
ITEMS_PER_GENERATION: Final = 8
"""A generation has this many full items by default. Its matches then take under 5% of the time."""


def item_games(parallel_games: int | None, *, is_continuous: bool = False) -> int:
    """Return the games of a full item of a stage that plays so many at once. None stands for an undeclared number.

    A continuous stage goes on from one item to the next, so its items need not be large.
    """
    if parallel_games is None:
        return GAMES_PER_ITEM
    batches = 1 if is_continuous else BATCHES_PER_ITEM
    return max(GAMES_PER_ITEM, parallel_games, min(GAMES_MAX, batches * parallel_games))


def default_generation(game: Declaration, request: Mapping[str, Any]) -> dict[str, int]:
    """Return the ``num_games`` that a new loop's request lacks; empty unless the game's items call for another default.

    It stays within a lead or a window that the user has chosen.
    """
    if "num_games" in request or not game.plays_in_batches("selfplay"):
        return {}
    settings = LoopSettings.of(request)
    games = ITEMS_PER_GENERATION * (settings.games_per_item or game.item_games["selfplay"])
    if game.is_continuous:
        games = ITEMS_PER_GENERATION * item_games(game.parallel_games["selfplay"])
    games = min(games, settings.lead_games or games, settings.window_games or games)
    return {"num_games": games} if games > settings.num_games else {}
