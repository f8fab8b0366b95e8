"""What an endless loop runs. It has no planner of its own: two campaigns create its items, and gauntlets judge them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ringraft.training.planners.loop import Loop


@dataclass(frozen=True, slots=True)
class Endless:
    """The pattern of an endless loop's items."""

    play: Mapping[str, Any]
    train: Mapping[str, Any]
    gate: Mapping[str, Any]
    """The config of the gauntlet that follows each training, without its candidate."""
    opening: Mapping[str, Mapping[str, Any]]
    """By work type: the fields that differ until the first model is judged."""

    @classmethod
    def of(cls, loop: Loop) -> Endless:
        """The loop's standing must have the best model at its start."""
        settings = loop.settings
        gate = loop.gauntlet_fields | {
            "threshold": settings.threshold,
            "num_games": settings.judge_games,
            "games_per_round": settings.judge_games,
            "games_per_item": loop.games_per_item,
        }
        if settings.simulations is not None:
            gate["simulations"] = settings.simulations
        if loop.game.trainer_plays:
            gate["played"] = settings.num_games  # The rating games are a share of these, which no campaign counts.
        start: dict[str, Any] = {}
        model = loop.judge.standing.best
        if "model" in settings.given:
            start["model"] = model = settings.model
        first_games = dict(start)
        if model is None and settings.first_simulations is not None:
            first_games["simulations"] = settings.first_simulations
        return cls(
            loop.game.item("play", "play", "selfplay", {"simulations": settings.simulations, "num_games": 1}),
            loop.game.item("train", "train", "training", {"epochs": settings.epochs}),
            gate,
            {"selfplay": first_games, "training": start},
        )
