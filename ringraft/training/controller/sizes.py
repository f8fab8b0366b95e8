"""Fits a loop's sizes to the large items of ``parallel_games`` and to the share of matches, or warns of them."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

from ringraft.games.item_sizes import ITEMS_PER_GENERATION, default_generation
from ringraft.games.loop_settings import GENERATION_GAMES_MAX, LoopSettings
from ringraft.state.training.declaration import Declaration, as_played
from ringraft.training.planners import budget, milestones
from ringraft.training.planners.judging import CONTROL_EVERY

SMALL_ITEM_SHARE: Final = 0.5
"""Items below this share of a full one lose enough time for a warning."""
SIZES: Final = ("games_per_item", "num_games", "lead_games", "window", "window_games")
LIMITS: Final = ("lead_games", "window_games")
"""A generation must fit into these."""
ROUND_NUMBERS: Final = [digit * 10**power for power in range(2, 7) for digit in range(1, 10)]
ENDLESS_GENERATIONS: Final = 30
"""An endless loop's matches are estimated for so many generations. Their share falls afterwards."""
TRIAL_GAMES: Final = 400
"""Matches with fewer games in each generation get no warning, whatever their share. Such a loop is a trial."""


def size_warnings(
    settings: LoopSettings, game: Declaration, items_at_once: int, origins: Mapping[str, str] | None = None
) -> Iterator[str]:
    """Yield each setting that leaves machines idle or games unused, with a value that does not.

    Each value fits those advised before it, so a loop that takes them all gets no further warning.
    ``items_at_once`` is the number of self-play items that the workers can run, or 0 if that is unknown.
    ``origins`` says where each value that the request lacks came from.
    """
    if not game.plays_in_batches("selfplay") or settings.games_from or game.is_continuous:
        return
    origins = origins or {}
    for name, fault in _faults(settings, game, items_at_once, is_generation_given="num_games" not in origins):
        origin = f" ({origins[name]})" if name in origins else ""
        yield f"{name} is {settings.value_of(name)}{origin}, {fault}"


def default_sizes(game: Declaration, request: Mapping[str, Any]) -> dict[str, int]:
    """Return the ``num_games`` that a new loop's request lacks; empty if the usual default fits.

    A gate of fewer rounds could tell nothing. So long rounds keep to their share by more self-play.
    """
    game, sizes = as_played(game), default_generation(game, request)
    if "num_games" in request or game.round_games == 1 or game.trainer_plays:
        return sizes
    settings = LoopSettings.of({**request, **sizes})
    if not any(match_warnings(settings, game)) or (games := _fitting_generation(settings, game)) is None:
        return sizes
    games = min(games, *(settings.value_of(limit) or games for limit in LIMITS))
    return {"num_games": games} if games > settings.num_games else sizes


def match_warnings(settings: LoopSettings, game: Declaration) -> Iterator[str]:
    """Say what a loop's matches will cost, unless they keep to their share."""
    game, generations = as_played(game), _generations(settings)
    games, share = estimate_match_games(settings, game), _match_share(settings, game)
    if share <= budget.MATCH_SHARE or games <= TRIAL_GAMES * generations:
        return
    played = "that num_games stands for" if game.trainer_plays else "of self-play"
    cause, lower = "", ["judge_games", "rating_share", *(() if settings.endless else ("final_games",))]
    if game.round_games > 1:
        cause, lower = f", because a round has {game.round_games:,} games", [*lower, "match.deals_per_round"]
    fix = f"lower {', '.join(lower[:-1])} and {lower[-1]}"
    if game.trainer_plays:  # Without self-play, a larger num_games only adds rating games.
        fix = f"set num_games to the games that a training plays, or {fix}"
    elif (fitting := _fitting_generation(settings, game)) is not None:
        names = ["num_games", *(limit for limit in LIMITS if 0 < (settings.value_of(limit) or 0) < fitting)]
        fix = f"give {' '.join(f'{name}={fitting}' for name in names)}, or {fix}"
    yield (
        f"in {generations:,} generations, matches will play about {games:,} games for the "
        f"{generations * settings.num_games:,} {played}, which is {share:.0%} of all{cause}; "
        f"to keep them to {budget.MATCH_SHARE:.0%}, {fix}"
    )


def _generations(settings: LoopSettings) -> int:
    return ENDLESS_GENERATIONS if settings.endless else settings.generations


def _match_share(settings: LoopSettings, game: Declaration) -> float:
    games = estimate_match_games(settings, game)
    return games / (games + _generations(settings) * settings.num_games)


def _fitting_generation(settings: LoopSettings, game: Declaration) -> int | None:
    """Return the next round ``num_games`` with which the matches keep to their share; None if there is none."""
    larger = (games for games in ROUND_NUMBERS if settings.num_games < games <= GENERATION_GAMES_MAX)
    fitting = (
        games for games in larger if _match_share(replace(settings, num_games=games), game) <= budget.MATCH_SHARE
    )
    return next(fitting, None)


def estimate_match_games(settings: LoopSettings, game: Declaration) -> int:
    """Return the games that the matches of a new run really play, if all its models pass their gates."""
    generations = _generations(settings)
    has_gate = game.gate if settings.gate is None else settings.gate
    gate_size = settings.judge_games if has_gate else settings.num_players or 2
    size = budget.generation_size(settings.num_games, gate_size, game.round_games)
    total = settings.judge_games + (generations - 1) * (gate_size + budget.rating_size(size, settings.rating_share))
    if settings.rating_share and not game.seats and "agents" not in game.match_placeholders:
        controls = min(generations, CONTROL_EVERY).bit_length() + max(0, generations // CONTROL_EVERY - 1)
        total += controls * budget.control_size(size, settings.rating_share)
    last, due = 0, milestones.FIRST_GENERATIONS
    while due < generations:
        total += milestones.count_games(size, due - last, budget.least_milestone(game.round_games, 0))
        last, due = due, math.ceil(milestones.GROWTH * due)
    if not settings.endless and generations > 1:
        at_least = budget.least_milestone(game.round_games, settings.final_games)
        # The final match takes the place of the quarter against the first model.
        total += settings.final_games + 0.75 * milestones.count_games(size, generations - last, at_least)
    return round(total * game.round_games)


def default_origins(settings: LoopSettings, defaults: Mapping[str, Any], request: Mapping[str, Any]) -> dict[str, str]:
    """Return where each size that a new loop's request lacks came from. ``defaults`` are those of its game."""
    origins = {name: "from loop in game.yaml" if name in defaults else "the default" for name in SIZES}
    for limit in LIMITS:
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

    plays_in_rounds = not settings.endless or settings.is_in_lockstep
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
