"""The fields of a loop for which a game can have defaults of its own, under ``loop`` in game.yaml."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from ringraft.base.schema import Boolean, Choice, Field, Integer, Nullable, Number
from ringraft.games.arguments import GAMES_MAX, GAMES_PER_ITEM, JUDGING_FIELDS, SIMULATIONS_MAX
from ringraft.state.training.datasets import COUNT_MAX, WINDOW_FILES_MAX

GENERATIONS_MAX: Final = 1_000_000
GENERATION_GAMES_MAX: Final = 1_000_000
DOLLARS_MAX: Final = 10_000_000
WINDOWS: Final = ("window", "window_games")

GENERATIONS: Final = 3
GENERATION_GAMES: Final = 200
GATE_GAMES: Final = 40
FINAL_GAMES: Final = 200
THRESHOLD: Final = 0.55
WINDOW: Final = 60
PLAY_SIMULATIONS: Final = 50
FIRST_SIMULATIONS: Final = 8
EPOCHS: Final = 10

SAFEGUARDS: Final[Mapping[str, Field]] = {
    "on_collapse": Field(
        Choice(("warn", "pause", "rollback")),
        "What the loop does when its models fall far below their peak. By default it only warns. `rollback` goes back "
        "to the strongest with its settings and code, and pauses if they fall again before passing it.",
    ),
    "on_plateau": Field(
        Choice(("warn", "pause")), "What the loop does when its models stop improving. By default it only warns."
    ),
    "budget": Field(
        Nullable(Number(0, DOLLARS_MAX, above=True)), "Pause once the loop has cost this many dollars; null for never."
    ),
}
LOOP_FIELDS: Final[Mapping[str, Field]] = {
    "endless": Field(Boolean(), "Run self-play, training and rating side by side until the loop is cancelled."),
    "generations": Field(
        Integer(1, GENERATIONS_MAX), f"Rounds of self-play, training and gate. Default: {GENERATIONS}."
    ),
    "num_games": Field(
        Integer(1, GENERATION_GAMES_MAX), f"Self-play games per generation. Default: {GENERATION_GAMES}."
    ),
    "games_per_item": Field(
        Integer(1, GAMES_MAX),
        f"Games per item. Default: {GAMES_PER_ITEM}, or more if a loop with an end would have too many items.",
        refers=True,
    ),
    "simulations": Field(
        Integer(1, SIMULATIONS_MAX),
        f"Simulations per move with a model. Default in built-in games: {PLAY_SIMULATIONS}.",
    ),
    "first_simulations": Field(
        Integer(1, SIMULATIONS_MAX),
        f"Simulations per move without a model. Default in built-in games: {FIRST_SIMULATIONS}.",
    ),
    "epochs": Field(Integer(1, 1000), f"Epochs per training. Default in built-in games: {EPOCHS}."),
    "window": Field(
        Integer(1, WINDOW_FILES_MAX),
        f"Train on the newest items that hold this many files. Default: {WINDOW}, or all new games if that is more.",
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
        Integer(2, GAMES_MAX), f"Games of the gate, in which a new model plays the best one. Default: {GATE_GAMES}."
    ),
    "final_games": Field(
        Integer(2, GAMES_MAX), f"Games that the loop's last best model plays against its first. Default: {FINAL_GAMES}."
    ),
    "threshold": Field(
        Number(0.5, 1),
        f"The score that passes the gate, where 0.5 is even for any number of players. Default: {THRESHOLD}.",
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
