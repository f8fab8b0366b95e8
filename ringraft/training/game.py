"""The planners' view of a game, whether it is built in, from a game.yaml, or run by ``worker.executors``."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from ringraft.games.work_types import STAGE_NAMES
from ringraft.training.boards import BOARDS, board, class_key, is_built_in, players_of
from ringraft.worker.task import ArgumentError

BUNDLE, EXECUTOR = "bundle", "executor"
"""Values of ``source`` in a plan's config: a registered game, or one that workers declare executors for.

A built-in game has no ``source``.
"""
GAME_KEYS: Final = ("board_type", "num_players", "params", "source", "baselines", "requirements", "stage_requirements")
"""The fields of a plan's config that describe its game."""
BASELINES: Final = ("random", "mcts-16", "mcts-64")
"""The default opponents in a built-in game."""
PRIORITY: Final = 60
"""Priority of the items that a plan adds. It is above the default of 50, because the next step waits for them."""


@dataclass(frozen=True, slots=True)
class Game:
    """The settings of a game that a planner copies into each item that it adds."""

    board_type: str
    players: int
    params: Mapping[str, Any]
    is_built_in: bool
    is_registered: bool
    baselines: tuple[str, ...]
    """Opponents that are not models. The first has the fixed rating that anchors the scale."""
    requirements: Mapping[str, Any]
    stage_requirements: Mapping[str, Mapping[str, Any]]

    @classmethod
    def of(cls, config: Mapping[str, Any], default: str | None = None) -> Game:
        """Read the game from the config of a planner's item. Raises ArgumentError."""
        name, source = config.get("board_type", default), config.get("source")
        key = class_key({**config, "board_type": name}, is_registered=source == BUNDLE)
        if not key:
            raise ArgumentError(
                f"board_type {name!r} with num_players {config.get('num_players')!r} is not a valid game"
            )
        if name in BOARDS and isinstance(why := board(name, config.get("num_players"), config.get("params")), str):
            raise ArgumentError(why)
        built_in = source is None and is_built_in(name)
        return cls(
            name,
            players_of(key),
            config.get("params") or {},
            built_in,
            source == BUNDLE,
            tuple(config.get("baselines") or (BASELINES if built_in else BASELINES[:1])),
            config.get("requirements") or {},
            config.get("stage_requirements") or {},
        )

    def option(self, config: Mapping[str, Any], name: str, default: int) -> int | None:
        """Return an option of the built-in search or trainer, or None if the game's items do not get it.

        The default applies only to built-in games. Programs in ``worker.executors`` get the option if the config sets
        it. Games with a game.yaml never get it.
        """
        value: int | None = config.get(name, default if self.is_built_in else None)
        return None if self.is_registered else value

    def item(self, work_id: str, group: str, work_type: str, config: Mapping[str, Any]) -> dict[str, Any]:
        """Build a work item for one of the game's stages. Fields of ``config`` that are None are left out."""
        fields = {"board_type": self.board_type, "num_players": self.players, "params": self.params or None, **config}
        item = {
            "work_id": work_id,
            "work_type": work_type,
            "config": {name: value for name, value in fields.items() if value is not None},
            "group": group,
            "priority": PRIORITY,
        }
        requirements = {**self.requirements, **self.stage_requirements.get(STAGE_NAMES[work_type], {})}
        return item | ({"requirements": requirements} if requirements else {})
