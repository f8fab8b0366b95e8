"""Reads what a dataset's items show of its training: how its games are used, and how many of them repeat."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from ringraft.responses.training import GamesUsed, UseRatios
from ringraft.state.training.datasets import TOTAL_MAX
from ringraft.state.training.records import DatasetRecord, Health, Use

HEALTH_SINCE = 8
NEW_GAMES_SINCE = 10
"""The command version since which the games that precede a run's first training are new to it."""
HEALTHY = Health()


class GamesUse(NamedTuple):
    """What some trainings did with a dataset's games."""

    unused: int = 0
    """Games that left the window without being trained on."""
    used: int = 0
    """Games that were trained on for the first time."""
    trained: int = 0
    """The games of each window, times the passes over it."""

    @classmethod
    def of(cls, parts: Iterable[Use]) -> GamesUse:
        return cls(*(min(TOTAL_MAX, sum(column)) for column in zip(*parts, strict=True)))

    @property
    def unused_share(self) -> float:
        return self.unused / max(1, self.unused + self.used)

    @property
    def times_trained(self) -> float | None:
        """How often a game that is used at all is trained on. Its later trainings count once the window moves."""
        return self.trained / self.used if self.used else None


def health_of(dataset: DatasetRecord | None) -> Health:
    return (dataset and dataset.health) or HEALTHY


def is_untrained(dataset: DatasetRecord) -> bool:
    """Whether no training has had any of a dataset's games. A fork or an export brings the window of those that had."""
    decided = health_of(dataset).decided
    return not dataset.games_from and (dataset.window is None if decided is None else decided == 0)


def use_view(dataset: DatasetRecord | None) -> GamesUsed | None:
    """The use of a dataset's games as the API shows it; None before the first training or repeated game."""
    health = health_of(dataset)
    if not health.decided and not health.recent_use and not health.repeated_games:
        return None

    def ratios(use: GamesUse) -> UseRatios:
        times = use.times_trained
        return {"unused_share": round(use.unused_share, 4), "times_trained": times and round(times, 2)}

    total = GamesUse(*health.total_use)
    return {
        "used_games": total.used,
        "unused_games": total.unused,
        **ratios(total),
        "recent": {"trainings": len(health.recent_use), **ratios(GamesUse.of(health.recent_use))},
        "repeated_games": health.repeated_games,
    }
