"""The settings of a training loop. ``rounds`` makes items from them, and ``endless`` the pattern of items."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from ringraft.base.schema import ID, INTEGER_MAX, Anything, Field, Integer, Map, Nullable, Object
from ringraft.games.arguments import (
    CONTENT,
    GAMES_MAX,
    GAMES_PER_ITEM,
    GENERATION,
    NAMED_MODEL,
    PARAMS,
    PLAYERS,
    TRAINING,
)
from ringraft.games.loop_fields import (
    FINAL_GAMES,
    GATE_GAMES,
    GENERATION_GAMES,
    GENERATIONS,
    LOOP_FIELDS,
    THRESHOLD,
    WINDOW,
)
from ringraft.state.legacy import file_lists
from ringraft.training.catalog import BOARD
from ringraft.training.planners.game import Game
from ringraft.training.planners.judging import Gate, Judge, MinScore
from ringraft.training.planners.steps import STEPS_MAX, check_step
from ringraft.training.seeds import derived_seed
from ringraft.worker.task import ArgumentError

PLAY_ITEMS: Final = STEPS_MAX // 2
"""By default a generation has at most so many self-play items, which leaves room in its step for the rating games."""
WINDOW_MAX: Final = file_lists.FILES_MAX
"""The most files that a loop lists itself, as it does while nodes of release 0.2 remain."""

BODY: Final = Object(
    {
        "board_type": BOARD,
        "num_players": PLAYERS,
        "params": replace(PARAMS, always_valid=Map(Anything(), 0)),
        "name": Field(
            ID, "The name of the run, which has its own games, state and models. Starting it again continues it."
        ),
        "from": Field(GENERATION, "Fork: start a new run with the model, state and games of this generation."),
        "games_from": Field(
            Nullable(TRAINING),
            "Play no games, and train on those of this run; `-` is the run without a name. "
            "Without it, a run that did so takes over: it keeps those games, and plays the next ones.",
        ),
        "model": Field(
            Nullable(NAMED_MODEL),
            "The model to start from, or null for none. "
            "Default: the best model, but a built-in game's loop with an end and no name starts without one.",
            refers=True,
            always_valid=Nullable(CONTENT),
        ),
        **LOOP_FIELDS,
        "seed": Field(Integer(0, INTEGER_MAX), "Random seed of the games. Default: derived from the loop's id."),
    }
)
"""The body of ``/loop/start``."""


@dataclass(frozen=True, slots=True)
class Loop:
    """A loop's parameters, with defaults filled in."""

    game: Game
    generations: int
    games: int
    games_per_item: int
    simulations: int | None
    first_simulations: int | None
    epochs: int | None
    window: Mapping[str, int]
    """The window's size, as in an item's ``game_dataset``."""
    judge_games: int
    final_games: int
    judge: Judge
    seed: int

    @classmethod
    def of(cls, config: Mapping[str, Any], name: str = "") -> Loop:
        """Parse a validated request body. The default seed is derived from ``name``. Raises ArgumentError."""
        game, judge_games = Game.of(config), config.get("judge_games", GATE_GAMES)
        games = config.get("num_games", GENERATION_GAMES)
        least = 0 if config.get("endless") else -(-games // PLAY_ITEMS)
        games_per_item = config.get("games_per_item", max(GAMES_PER_ITEM, least))
        simulations = game.description.option(config, "simulations", stage="selfplay")
        gate = Gate.of(config, game, MinScore(config.get("threshold", THRESHOLD), game.players), judge_games)
        loop = cls(
            game,
            config.get("generations", GENERATIONS),
            games,
            games_per_item,
            simulations,
            game.description.option(config, "first_simulations", stage="selfplay"),
            game.description.option(config, "epochs", stage="train"),
            _window_of(config),
            judge_games,
            config.get("final_games", FINAL_GAMES),
            Judge.of(config, game, gate, games_per_item, simulations),
            config.get("seed", derived_seed(name, "loop")),
        )
        if 0 < config.get("lead_games", 0) < games:
            raise ArgumentError(
                f"/lead_games: is {config['lead_games']}, but a training waits for {games} new games (num_games); "
                f"give at least {games}, or 0 for no limit"
            )
        # A training is added in the same step as a generation's games.
        most = 0 if config.get("endless") else max(loop.games + loop.games_per_item, loop.final_games)
        check_step(1, max(most, loop.judge_games), loop.games_per_item)
        return loop


def _window_of(config: Mapping[str, Any]) -> dict[str, int]:
    for name in ("window_games", "window"):
        if name in config:
            return {name: config[name]}
    return {"window": WINDOW, "window_games": config.get("num_games", GENERATION_GAMES)}


def changed(config: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Apply the changes of ``loop set`` to a loop's config. None removes a field."""
    return {name: value for name, value in {**config, **changes}.items() if value is not None or name not in changes}


def needs_dataset(config: Mapping[str, Any]) -> bool:
    """Whether a loop has a name, or asks for a window that it could not list itself."""
    is_large = config.get("window", 0) > WINDOW_MAX or config.get("num_games", 0) > GAMES_MAX
    return is_large or any(name in config for name in ("name", "window_games", "from", "games_from"))
