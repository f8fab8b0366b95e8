"""Finds the registered game of a variant, also of one that is played on one of the game's boards.

The board ``hex7`` of the game ``discs`` has the name ``discs.hex7``, and its variant for three players is
``discs.hex7_3p``. Other names have dots too, such as those of built-in games with parameters, so a name is a board's
only while the game's current version has that board.
"""

from __future__ import annotations

from ringraft.run_key import RunKey
from ringraft.state.training.records import GameRecord, TrainingTables


def game_named(tables: TrainingTables, name: str) -> GameRecord | None:
    """Return the registered game that has this name, or that has a board of this name."""
    if name in tables.games:
        return tables.games[name]
    own_name, board = RunKey.split_board(name)
    game = tables.games.get(own_name)
    return game if game is not None and board in game.boards else None


def game_of_variant(tables: TrainingTables, key: str) -> GameRecord | None:
    """Return the registered game of a variant or a run."""
    return game_named(tables, RunKey.of(key).board_type)


def registered_name(tables: TrainingTables, key: str) -> str:
    """Return the name under which the game of a variant or a run is registered, or would be."""
    game = game_of_variant(tables, key)
    return RunKey.of(key).board_type if game is None else game.name


def board_of(tables: TrainingTables, key: str) -> str:
    """Return the board of a variant or a run, such as ``hex7``. Empty if it is not played on a board."""
    board_type = RunKey.of(key).board_type
    return "" if board_type == registered_name(tables, key) else RunKey.split_board(board_type)[1]


def share_boards(tables: TrainingTables, key: str, other: str) -> bool:
    """Return whether two variants or runs are of one registered game that has boards."""
    game = game_of_variant(tables, key)
    return game is not None and bool(game.boards) and game is game_of_variant(tables, other)
