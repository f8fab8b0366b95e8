"""The settings of a training loop. ``rounds`` makes items from them, and ``endless`` the pattern of items."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from ringraft.base.schema import ID, INTEGER_MAX, Anything, Boolean, Field, Integer, Map, Nullable, Number, Object
from ringraft.games.arguments import (
    CONTENT,
    GAMES_MAX,
    GENERATION,
    JUDGING_FIELDS,
    NAMED_MODEL,
    PARAMS,
    PLAYERS,
    SIMULATIONS_MAX,
    TRAINING,
)
from ringraft.state.legacy import file_lists
from ringraft.state.training.datasets import COUNT_MAX, WINDOW_FILES_MAX
from ringraft.training.catalog import BOARD
from ringraft.training.planners.game import Game
from ringraft.training.planners.judging import Gate, Judge, MinScore
from ringraft.training.planners.steps import STEPS_MAX, check_step
from ringraft.training.seeds import derived_seed
from ringraft.worker.task import ArgumentError

GENERATIONS_MAX: Final = 1_000_000
GENERATION_GAMES_MAX: Final = 1_000_000
GAMES_PER_ITEM: Final = 20
PLAY_ITEMS: Final = STEPS_MAX // 2
"""By default a generation has at most so many self-play items, which leaves room in its step for the rating games."""
THRESHOLD: Final = 0.55
WINDOW: Final = 60
WINDOW_MAX: Final = file_lists.FILES_MAX
"""The most files that a loop lists itself, as it does while nodes of release 0.2 remain."""

BODY: Final = Object(
    {
        "board_type": BOARD,
        "num_players": PLAYERS,
        "params": replace(PARAMS, always_valid=Map(Anything(), 0)),
        "name": Field(ID, "An experiment, with its own games, state and models. Starting it again continues it."),
        "endless": Field(Boolean(), "Run self-play, training and rating side by side until the loop is cancelled."),
        "from": Field(GENERATION, "Fork: start a new experiment with the model, state and games of this generation."),
        "games_from": Field(
            Nullable(TRAINING),
            "Play no games, and train on those of this experiment; `-` is the training without a name. "
            "Without it, an experiment that did so takes over: it keeps those games, and plays the next ones.",
        ),
        "model": Field(
            Nullable(NAMED_MODEL),
            "The model to start from, or null for none. "
            "When left out, the best model; but a built-in game's loop with an end and no name starts without one.",
            refers=True,
            always_valid=Nullable(CONTENT),
        ),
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
        "seed": Field(Integer(0, INTEGER_MAX), "Random seed of the games; derived from the loop's id when left out."),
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
        game, judge_games = Game.of(config), config.get("judge_games", 40)
        games = config.get("num_games", 200)
        least = 0 if config.get("endless") else -(-games // PLAY_ITEMS)
        games_per_item = config.get("games_per_item", max(GAMES_PER_ITEM, least))
        simulations = game.description.option(config, "simulations", stage="selfplay")
        gate = Gate.of(config, game, MinScore(config.get("threshold", THRESHOLD), game.players), judge_games)
        loop = cls(
            game,
            config.get("generations", 3),
            games,
            games_per_item,
            simulations,
            game.description.option(config, "first_simulations", stage="selfplay"),
            game.description.option(config, "epochs", stage="train"),
            _window_of(config),
            judge_games,
            config.get("final_games", 200),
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
    return {"window": WINDOW, "window_games": config.get("num_games", 200)}


def changed(config: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Apply the changes of ``loop set`` to a loop's config. None removes a field."""
    return {name: value for name, value in {**config, **changes}.items() if value is not None or name not in changes}


def needs_dataset(config: Mapping[str, Any]) -> bool:
    """Whether a loop has a name, or asks for a window that it could not list itself."""
    is_large = config.get("window", 0) > WINDOW_MAX or config.get("num_games", 0) > GAMES_MAX
    return is_large or any(name in config for name in ("name", "window_games", "from", "games_from"))
