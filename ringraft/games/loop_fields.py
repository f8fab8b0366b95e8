"""The fields of a loop for which a game can have defaults of its own, under ``loop`` in game.yaml."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from ringraft.base.schema import Boolean, Choice, Field, Integer, Nullable, Number
from ringraft.games.arguments import GAMES_MAX, JUDGING_FIELDS, SIMULATIONS_MAX
from ringraft.state.training.datasets import COUNT_MAX, WINDOW_FILES_MAX

GENERATIONS_MAX: Final = 1_000_000
GENERATION_GAMES_MAX: Final = 1_000_000
DOLLARS_MAX: Final = 10_000_000
WINDOWS: Final = ("window", "window_games")

SAFEGUARDS: Final[Mapping[str, Field]] = {
    "on_collapse": Field(
        Choice(("warn", "pause", "rollback")),
        "What the loop does when a model falls 300 Elo below its strongest ancestor; `warn` when left out. "
        "`rollback` goes back to that one with its settings and code, and pauses at the next fall.",
    ),
    "on_plateau": Field(Choice(("warn", "pause")), "What it does when its models stop improving; `warn` if left out."),
    "budget": Field(
        Nullable(Number(0, DOLLARS_MAX, above=True)), "Pause once the loop has cost this many dollars; null for never."
    ),
}
LOOP_FIELDS: Final[Mapping[str, Field]] = {
    "endless": Field(Boolean(), "Run self-play, training and rating side by side until the loop is cancelled."),
    "generations": Field(Integer(1, GENERATIONS_MAX), "Rounds of self-play, training and testing; 3 if left out."),
    "num_games": Field(Integer(1, GENERATION_GAMES_MAX), "Self-play games per generation; 200 when left out."),
    "games_per_item": Field(
        Integer(1, GAMES_MAX),
        "Games per work item. When left out 20, or in a loop with an end a 500th of `num_games` if that is more.",
        refers=True,
    ),
    "simulations": Field(Integer(1, SIMULATIONS_MAX), "Simulations per move with a model; 50 when left out."),
    "first_simulations": Field(Integer(1, SIMULATIONS_MAX), "Simulations per move without a model; 8 if left out."),
    "epochs": Field(Integer(1, 1000), "Epochs per training; 10 when left out."),
    "window": Field(
        Integer(1, WINDOW_FILES_MAX),
        "Train on the newest items that hold this many files; by default 60, or all new games if more.",
    ),
    "window_games": Field(
        Integer(1, COUNT_MAX),
        "Train on the newest items that hold this many games, instead of `window`.",
    ),
    "lead_games": Field(
        Integer(0, COUNT_MAX),
        "Endless loops: start no self-play while this many games wait for their first training. "
        "At least `num_games`; 0 or left out for no limit.",
        refers=True,
    ),
    "judge_games": Field(
        Integer(2, GAMES_MAX), "Games that each new model plays against the best one; 40 when left out."
    ),
    "final_games": Field(
        Integer(2, GAMES_MAX), "Games that the loop's last model plays against its first; 200 when left out."
    ),
    "threshold": Field(
        Number(0.5, 1),
        "The score against the best model that a new model needs to replace it; 0.55 if left out. "
        "0.5 is an even score for any number of players.",
    ),
    **JUDGING_FIELDS,
    **SAFEGUARDS,
}


def with_defaults(defaults: Mapping[str, Any], request: Mapping[str, Any]) -> dict[str, Any]:
    """Fill a request with its game's defaults. A default gives way to a requested field that contradicts it."""
    fitting = dict(defaults)
    if "generations" in request:
        fitting.pop("endless", None)
    if not request.keys().isdisjoint(WINDOWS):
        fitting = {name: value for name, value in fitting.items() if name not in WINDOWS}
    for name in ("lead_games", "window_games"):
        if fitting.get(name):
            fitting[name] = max(fitting[name], request.get("num_games", 0))
    return fitting | dict(request)
