"""Warns of a loop's settings that do not fit the large items of a game with ``parallel_games``."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

from ringraft.games.item_sizes import ITEMS_PER_GENERATION
from ringraft.games.loop_settings import LoopSettings
from ringraft.state.training.declaration import Declaration

SMALL_ITEM_SHARE: Final = 0.5
"""Items below this share of a full one lose enough time for a warning."""


def size_warnings(settings: LoopSettings, game: Declaration, items_at_once: int) -> Iterator[str]:
    """Yield each setting that leaves machines idle or games unused, with a value that does not.

    ``items_at_once`` is the number of self-play items that the workers can run, or 0 if that is unknown.
    """
    if not game.plays_in_batches("selfplay") or settings.games_from:
        return
    full_games = game.item_games["selfplay"]
    item_games = settings.games_per_item or full_games
    if item_games < SMALL_ITEM_SHARE * full_games:
        yield (
            f"games_per_item is {item_games}, but self-play plays {game.parallel_games['selfplay']} games at once, "
            f"so such items leave a GPU partly idle; give games_per_item={full_games}"
        )
    plays_in_rounds = not settings.endless or settings.max_lag == 0
    generation_items = math.ceil(settings.num_games / item_games)
    if plays_in_rounds and generation_items < items_at_once:
        yield _idle_warning("num_games", settings.num_games, item_games, items_at_once)
    elif settings.num_games < item_games:
        yield (
            f"num_games is {settings.num_games}, less than an item of {item_games} games, so matches take much of "
            f"the machines' time; give num_games={ITEMS_PER_GENERATION * item_games}"
        )
    playing_items = 0 if plays_in_rounds else items_at_once
    if settings.lead_games and (lead_items := math.ceil(settings.lead_games / item_games)) < playing_items:
        yield _idle_warning("lead_games", settings.lead_games, item_games, items_at_once)
        playing_items = lead_items
    # All items that play at once may end before one training.
    new_items = max(generation_items, playing_items)
    unused = f"but a training can have {new_items} new items of {item_games} games, so some games are never used"
    if settings.window_games is not None and math.ceil(settings.window_games / item_games) < new_items:
        yield f"window_games is {settings.window_games}, {unused}; give at least window_games={new_items * item_games}"
    elif settings.window_games is None and settings.window is not None and settings.window < new_items:
        yield f"window is {settings.window}, {unused}; give at least window_games={new_items * item_games}"


def _idle_warning(name: str, games: int, item_games: int, items_at_once: int) -> str:
    return (
        f"{name} is {games}, which keeps {math.ceil(games / item_games)} of {items_at_once} places for self-play busy "
        f"with items of up to {item_games} games; give at least {name}={items_at_once * item_games}"
    )
