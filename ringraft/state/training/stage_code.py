"""Tells whether a stage's code differs between two versions of its game.

A stage that names its ``files`` has a hash of its own (``games/stage_hashes.py``). Any other has its bundle's.
"""

from __future__ import annotations

from functools import lru_cache

from ringraft.state.model import NewItem
from ringraft.state.training.declaration import decode
from ringraft.state.training.games import versions_of
from ringraft.state.training.records import GameRecord, TrainingTables

STAGE_HASHES_SINCE = 13


def code_of_stage(tables: TrainingTables, game: GameRecord, work_type: str) -> bytes:
    """Return a value that is equal for the versions in which the stage of this work type is the same."""
    if tables.version < STAGE_HASHES_SINCE:
        return game.bundle
    return _stage_hash(game.description, work_type) or game.bundle


def code_of_item(tables: TrainingTables, new: NewItem) -> bytes:
    """Return ``code_of_stage`` for an item's version; no bytes if it is of no registered game."""
    if new.game is None:
        return b""
    game = _version_of(tables, new)
    return new.game[2] if game is None else code_of_stage(tables, game, new.work_type)


def params_of_item(tables: TrainingTables, new: NewItem) -> tuple[str, ...] | None:
    """Return the parameters that an item's stage uses. None if it may use any."""
    game = _version_of(tables, new)
    return None if game is None else _stage_params(game.description, new.work_type)


def _version_of(tables: TrainingTables, new: NewItem) -> GameRecord | None:
    if new.game is None:
        return None
    name, _, bundle = new.game
    return next((game for game in reversed(versions_of(tables, name)) if game.bundle == bundle), None)


def is_stage_unchanged(tables: TrainingTables, name: str, work_type: str, old: int, new: int) -> bool:
    """Return whether two versions of a game are known to have the same stage."""
    games = (game for game in versions_of(tables, name) if game.version in (old, new))
    codes = [code_of_stage(tables, game, work_type) for game in games]
    return old == new or (len(codes) == 2 and codes[0] == codes[1])


@lru_cache(maxsize=1024)
def _stage_hash(description: bytes, work_type: str) -> bytes:
    return decode(description).stage_hashes.get(work_type, "").encode()


@lru_cache(maxsize=1024)
def _stage_params(description: bytes, work_type: str) -> tuple[str, ...] | None:
    return decode(description).params_of(work_type)
