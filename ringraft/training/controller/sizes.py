"""Warns of a loop's settings that do not fit the large items of a game with ``parallel_games``."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import Any, Final

from ringraft.games.item_sizes import ITEMS_PER_GENERATION
from ringraft.games.loop_settings import GENERATION_GAMES_MAX, LoopSettings
from ringraft.state.training.declaration import Declaration

SMALL_ITEM_SHARE: Final = 0.5
"""Items below this share of a full one lose enough time for a warning."""
SIZES: Final = ("games_per_item", "num_games", "lead_games", "window", "window_games")


def size_warnings(
    settings: LoopSettings, game: Declaration, items_at_once: int, origins: Mapping[str, str] | None = None
) -> Iterator[str]:
    """Yield each setting that leaves machines idle or games unused, with a value that does not.

    Each value fits those advised before it, so a loop that takes them all gets no further warning.
    ``items_at_once`` is the number of self-play items that the workers can run, or 0 if that is unknown.
    ``origins`` says where each value that the request lacks came from.
    """
    if not game.plays_in_batches("selfplay") or settings.games_from:
        return
    origins = origins or {}
    for name, fault in _faults(settings, game, items_at_once, is_generation_given="num_games" not in origins):
        origin = f" ({origins[name]})" if name in origins else ""
        yield f"{name} is {settings.value_of(name)}{origin}, {fault}"


def default_origins(settings: LoopSettings, defaults: Mapping[str, Any], request: Mapping[str, Any]) -> dict[str, str]:
    """Return where each size that a new loop's request lacks came from. ``defaults`` are those of its game."""
    origins = {name: "from loop in game.yaml" if name in defaults else "the default" for name in SIZES}
    for limit in ("lead_games", "window_games"):
        if settings.value_of(limit) != settings.num_games:
            continue
        if "num_games" not in request and "num_games" not in defaults:
            origins["num_games"] = f"the default, limited by {limit}"
        elif defaults.get(limit, settings.num_games) < settings.num_games:
            origins[limit] += ", raised to num_games"
    return {name: origin for name, origin in origins.items() if name not in request}


def _faults(
    settings: LoopSettings, game: Declaration, items_at_once: int, *, is_generation_given: bool
) -> Iterator[tuple[str, str]]:
    """Yield the name of each setting that does not fit, and its fault with the advice."""
    full_games = game.item_games["selfplay"]
    item_games = settings.games_per_item or full_games
    has_small_items = item_games < SMALL_ITEM_SHARE * full_games
    if has_small_items:
        item_games = full_games
        batch = f"but self-play plays {game.parallel_games['selfplay']} games at once"
        yield "games_per_item", f"{batch}, so such items leave a GPU partly idle; give games_per_item={full_games}"

    plays_in_rounds = not settings.endless or settings.max_lag == 0
    games = settings.num_games
    # A round's last item has the rest of its games. A small rest leaves its worker idle for most of the round.
    busy_places = max(1, math.floor(games / item_games + 1 - SMALL_ITEM_SHARE))
    # A default generation would grow with the advised items, so the advice states it.
    least_items = ITEMS_PER_GENERATION if has_small_items and not is_generation_given else 1
    if plays_in_rounds and busy_places < items_at_once and games < GENERATION_GAMES_MAX:
        games = min(GENERATION_GAMES_MAX, items_at_once * item_games)
        yield "num_games", f"{_idle_text(busy_places, items_at_once, item_games)}; give num_games={games}"
    elif games < least_items * item_games:
        games = ITEMS_PER_GENERATION * item_games
        too_few = f"too few for items of {item_games} games"
        yield "num_games", f"{too_few}, so matches take much of the machines' time; give num_games={games}"

    playing_items = 0 if plays_in_rounds else items_at_once
    lead_items = math.ceil(settings.lead_games / item_games)
    advised_lead = f"give lead_games={max(games, playing_items * item_games)}"
    if 0 < lead_items < playing_items:
        yield "lead_games", f"{_idle_text(lead_items, items_at_once, item_games)}; {advised_lead}"
    elif 0 < settings.lead_games < games:
        yield "lead_games", f"but it must be at least num_games; {advised_lead}"

    # All items that play at once may end before one training.
    new_items = max(math.ceil(games / item_games), playing_items)
    unused = (
        f"but a training can have {new_items} new items of {item_games} games, so some games are never used; "
        f"give at least window_games={new_items * item_games}"
    )
    if settings.window_games is not None and math.ceil(settings.window_games / item_games) < new_items:
        yield "window_games", unused
    elif settings.window_games is None and settings.window is not None and settings.window < new_items:
        yield "window", unused


def _idle_text(busy_places: int, items_at_once: int, item_games: int) -> str:
    return f"which keeps {busy_places} of {items_at_once} places for self-play busy with items of {item_games} games"
