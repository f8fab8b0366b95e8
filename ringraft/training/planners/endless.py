"""What an endless loop runs. It has no planner of its own: two campaigns create its items, and gauntlets judge them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from ringraft.games.arguments import JUDGING_FIELDS
from ringraft.games.loop_fields import THRESHOLD
from ringraft.training.planners.game import GAME_KEYS
from ringraft.training.planners.loop import Loop

UNUSED: Final = ("generations", "final_games", "seed")
"""The fields of a loop that have no effect on an endless one."""
OWN: Final = ("lead_games",)
"""Those that have no effect on a loop with an end."""
OF_SELFPLAY: Final = ("lead_games", "first_simulations")
"""Those that have no effect with ``games_from``."""


@dataclass(frozen=True, slots=True)
class Endless:
    """The pattern of an endless loop's items."""

    loop: Loop
    play: Mapping[str, Any]
    train: Mapping[str, Any]
    gate: Mapping[str, Any]
    """The config of the gauntlet that follows each training, without its candidate."""
    opening: Mapping[str, Mapping[str, Any]]
    """By work type: the fields that differ until the first model is judged."""

    @classmethod
    def of(cls, config: Mapping[str, Any]) -> Endless:
        """Parse a validated request, whose ``promoted`` is the best model at the start. Raises ArgumentError."""
        loop = Loop.of(config)
        gate = {key: config[key] for key in (*GAME_KEYS, *JUDGING_FIELDS) if key in config} | {
            "planner": "gauntlet",
            "opponents": [],
            "promote": True,
            "threshold": config.get("threshold", THRESHOLD),
            "num_games": loop.judge_games,
            "games_per_round": loop.judge_games,
            "games_per_item": loop.games_per_item,
            **({} if loop.simulations is None else {"simulations": loop.simulations}),
        }
        start = {"model": config["model"]} if "model" in config else {}
        has_model = config.get("model", config.get("promoted")) is not None
        first = {} if has_model or loop.first_simulations is None else {"simulations": loop.first_simulations}
        return cls(
            loop,
            loop.game.item("play", "play", "selfplay", {"simulations": loop.simulations, "num_games": 1}),
            loop.game.item("train", "train", "training", {"epochs": loop.epochs}),
            gate,
            {"selfplay": start | first, "training": start},
        )
