"""The variants of the built-in games: their names, and how OpenSpiel loads them."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from ringraft.base.schema import ID, nearest, shown
from ringraft.items.endings import ArgumentError
from ringraft.payloads.games import GameConfig
from ringraft.run_key import RunKey
from ringraft.training.builtin import openspiel

VARIANT_CHARS_MAX: Final = 60
"""A game's name with its parameters may be this long. In a longer name, a hash replaces the parameters."""
_is_id = ID.predicate()


@dataclass(frozen=True, slots=True)
class Board:
    """A game and its number of players."""

    name: str
    players: int
    game: str
    """The name of the game with its parameters, as OpenSpiel loads it."""
    suffix: str = ""
    """The parameters that differ from their defaults, such as ``.board_size-9``."""

    @property
    def rules(self) -> str:
        """The name of the game with its parameters."""
        return self.name + self.suffix

    @property
    def variant(self) -> str:
        """The name of the game with its parameters and player count, such as ``hex8_2p``."""
        return RunKey.join_players(self.rules, self.players)


BOARDS: Final = {
    "hex5": Board("hex5", 2, "hex(board_size=5)"),
    "hex8": Board("hex8", 2, "hex(board_size=8)"),
    "hex11": Board("hex11", 2, "hex(board_size=11)"),
    "connect_four": Board("connect_four", 2, "connect_four"),
    "maedn3": Board("maedn3", 3, "maedn(players=3)"),
    "maedn4": Board("maedn4", 4, "maedn(players=4)"),
}


def board(board_type: str, num_players: int | None, params: Mapping[str, Any] | None = None) -> Board | str:
    """Return the built-in game, or an error message."""
    preset = BOARDS.get(board_type)
    if preset is not None and num_players not in (None, preset.players):
        return f"board_type {board_type} is for {preset.players} players, not {num_players}"
    if preset is not None and not params:
        return preset
    game = openspiel.catalog().get(board_type)
    if game is None and preset is not None:
        return f"params: board_type {board_type} has no parameters; use board_type {preset.game.partition('(')[0]}"
    if game is None:
        near = nearest(board_type.lower(), [*BOARDS, *openspiel.playable()])
        return f"board_type {shown(board_type)} is not a built-in game" + (f"; did you mean {near!r}?" if near else "")
    if isinstance(game, str):
        return f"board_type {board_type}: the built-in search cannot play this OpenSpiel game, because {game}"
    players = game.players[0] if num_players is None else num_players
    if players not in game.players:
        return f"board_type {board_type} is for {' or '.join(map(str, game.players))} players, not {players}"
    fault = next(filter(None, (_param_fault(board_type, game, *each) for each in (params or {}).items())), None)
    return fault or _variant(board_type, game, players, params or {})


def _param_fault(board_type: str, game: openspiel.Playable, name: str, value: Any) -> str | None:
    if name not in game.params:
        near = nearest(name, game.params)
        hint = f"did you mean {near!r}?" if near else f"it has {', '.join(game.params) or 'none'}"
        return f"params: {board_type} has no parameter {shown(name)}; {hint}"
    default = game.params[name]
    if type(value) is not type(default) and (type(default), type(value)) != (float, int):
        return f"params.{name} is {shown(value)}; give a value of the type of its default, {default!r}"
    if isinstance(value, str) and not set(value).isdisjoint("(),="):
        return f"params.{name} is {shown(value)}; OpenSpiel does not allow ( ) , or = in a parameter"
    return None


def _variant(board_type: str, game: openspiel.Playable, players: int, params: Mapping[str, Any]) -> Board:
    typed = {name: type(game.params[name])(value) for name, value in sorted(params.items())}
    changed = {name: value for name, value in typed.items() if value != game.params[name]}
    if not changed and board_type == "maedn" and f"maedn{players}" in BOARDS:
        return BOARDS[f"maedn{players}"]
    suffix = "".join(f".{name}-{value}" for name, value in changed.items())
    if len(board_type + suffix) > VARIANT_CHARS_MAX or not _is_id(board_type + suffix):
        suffix = "." + hashlib.sha256(suffix.encode("utf-8", "replace")).hexdigest()[:12]
    fields = changed | ({openspiel.PLAYERS_PARAMETER: players} if game.takes_players else {})
    listed = ",".join(f"{name}={value}" for name, value in fields.items())
    return Board(board_type, players, f"{board_type}({listed})" if listed else board_type, suffix)


def board_of(config: Mapping[str, Any]) -> Board:
    """Return the built-in game that an item's validated config names. Raises ArgumentError."""
    game = GameConfig.of(config)
    found = board(game.board_type, game.num_players, game.params)
    if isinstance(found, str):
        raise ArgumentError(found)
    return found
