"""A game as planners see it. Built-in games, registered games and games of declared executors look alike here."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from ringraft.games.work_types import STAGE_NAMES
from ringraft.training.boards import BOARDS, board, class_key, is_built_in, players_of
from ringraft.worker.task import ArgumentError

BUNDLE, EXECUTOR = "bundle", "executor"
"""``source`` in a plan's config: the game is registered, or workers declare executors for it. Absent: built in."""
GAME_KEYS: Final = ("board_type", "num_players", "params", "source", "baselines", "requirements", "stage_requirements")
"""The members of a plan's config that describe its game."""
BASELINES: Final = ("random", "mcts-16", "mcts-64")
"""The usual opponents in a built-in game."""
PRIORITY: Final = 60
"""Of a plan's items: ahead of the usual 50, since the next step waits for them."""


@dataclass(frozen=True, slots=True)
class Game:
    """The description of a game that every item of a plan gets."""

    board_type: str
    players: int
    params: Mapping[str, Any]
    is_built_in: bool
    is_registered: bool
    baselines: tuple[str, ...]
    """Opponents that are not models. The first anchors the ratings."""
    requirements: Mapping[str, Any]
    stage_requirements: Mapping[str, Mapping[str, Any]]

    @classmethod
    def of(cls, config: Mapping[str, Any], default: str | None = None) -> Game:
        """From a plan's config. Raises ArgumentError."""
        name, source = config.get("board_type", default), config.get("source")
        key = class_key({**config, "board_type": name}, is_registered=source == BUNDLE)
        if not key:
            raise ArgumentError(f"board_type {name!r} with num_players {config.get('num_players')!r} names no game")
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
        """An option of the built-in search or trainer. Declared executors get it only on request; bundles never."""
        value: int | None = config.get(name, default if self.is_built_in else None)
        return None if self.is_registered else value

    def item(self, work_id: str, group: str, work_type: str, config: Mapping[str, Any]) -> dict[str, Any]:
        """An item of one of the game's stages. Members of ``config`` that are None are left out."""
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
