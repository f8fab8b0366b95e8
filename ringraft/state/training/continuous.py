"""Continuous self-play, whose program (the *engine*) outlives its items.

An engine always runs under a lease. When an item has its games, the worker asks for the next one, the *successor*,
which takes over the slot and the resources in one entry (``decide/successor.py``). Without a successor the worker stops
the engine, and its last files count for the item that it still holds. ``ringraft.scheduling.engines`` decides which.

A campaign's item is a *report*: it has the games of ``report_s``, whatever its ``num_games``. Any other item lasts
until it has its ``num_games``, unless it is of a loop's round and gives way to other work.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from ringraft.state.model import NewItem
from ringraft.state.payloads import sha256_of, unpacked_map
from ringraft.state.queue.records import Item
from ringraft.state.training import generations
from ringraft.state.training.boards import game_of_variant
from ringraft.state.training.datasets import key_of
from ringraft.state.training.records import GameRecord, TrainingTables
from ringraft.state.training.results import PLAYED_BY, UNPLAYED_GAMES, games_played, stored_artifacts
from ringraft.state.training.stage_code import code_of_item

CONTINUOUS_SINCE = 12
SELFPLAY = "selfplay"
PARTS_MAX = 64
"""The most models whose games one item keeps apart."""
_OF_ONE_ITEM = ("model", "num_games", "seed")


class Part(NamedTuple):
    """The games of one model in an item."""

    model: bytes
    result: Mapping[str, Any]
    """Their ``games``, ``rows`` and ``stats``."""
    artifacts: list[Mapping[str, Any]]


def plays_continuously(tables: TrainingTables, work_type: str, variant: str) -> bool:
    """Return whether new items of this type and variant are filled from an engine."""
    game = game_of_variant(tables, variant) if work_type == SELFPLAY and tables.games else None
    return game is not None and game.is_continuous


def is_continuous(tables: TrainingTables, item: Item) -> bool:
    game = _version_of(tables, item.spec.new) if item.spec.new.work_type == SELFPLAY else None
    return game is not None and game.is_continuous


def is_report(tables: TrainingTables, item: Item) -> bool:
    return item.spec.campaign is not None and is_continuous(tables, item)


def running_engines(tables: TrainingTables, name: str) -> list[Item]:
    """Return the items that the engines of a registered game are filling."""
    leased = (tables.items[work_id] for work_ids in tables.indexes.leases.values() for work_id in work_ids)
    of_game = (item for item in leased if item.spec.new.game is not None and item.spec.new.game[0] == name)
    return [item for item in of_game if not item.has_exited and is_continuous(tables, item)]


def _version_of(tables: TrainingTables, new: NewItem) -> GameRecord | None:
    """Return the version of the game that an item runs, or the current one if that is no longer kept."""
    if new.game is None:
        return None
    name, version, _ = new.game
    history = tables.game_histories.get(name)
    kept = (game for game in (history.kept if history else ()) if game.version == version)
    return next(kept, tables.games.get(name))


def why_other_engine(tables: TrainingTables, item: Item, following: NewItem) -> str | None:
    """Return why the engine of a running item cannot play ``following``, or None if it can."""
    own = item.spec.new
    if following.work_type != SELFPLAY or following.gang_size or key_of(following) != key_of(own):
        return "the next item is of other work"
    if own.game is None or code_of_item(tables, following) != code_of_item(tables, own):
        return "its game has other code"
    if following.requirements != own.requirements or _settings(tables, following) != _settings(tables, own):
        return "its run has other parameters"
    rollbacks = generations.ancestry_of(tables, key_of(own)).rollbacks
    if rollbacks and item.grant is not None and rollbacks[-1].wall_ms >= item.spec.created_wall_ms:
        return "its run was rolled back"
    return None


def _settings(tables: TrainingTables, new: NewItem) -> dict[str, Any]:
    """Return what an item's config says about its engine. Parameters that self-play does not use are left out."""
    config = {name: value for name, value in unpacked_map(new.config).items() if name not in _OF_ONE_ITEM}
    game, params = _version_of(tables, new), config.get("params")
    used = None if game is None else game.declaration.play_params
    if used is not None:
        config["params"] = {name: params[name] for name in used if isinstance(params, dict) and name in params}
    return config


def parts_of(result: Any, artifacts: Any) -> list[Part]:
    """Split a continuous item's games by the models that played them. Empty if its result does not say.

    Together the parts have no more games and rows than the result, which the leader has bounded.
    """
    listed = result.get(PLAYED_BY) if isinstance(result, dict) else None
    if not isinstance(listed, list) or not 0 < len(listed) <= PARTS_MAX:
        return []
    if not all(isinstance(given, dict) for given in listed):
        return []
    left = {name: _count(result.get(name)) for name in ("games", "rows")}
    parts = []
    for number, given in enumerate(listed):
        counts = {name: min(left[name], _count(given.get(name))) for name in left}
        left = {name: left[name] - counts[name] for name in left}
        own = [entry for entry, _ in stored_artifacts(artifacts) if entry.get(PLAYED_BY, 0) == number]
        parts.append(Part(sha256_of(given.get("model")) or b"", counts | {"stats": given.get("stats")}, own))
    return parts


def _count(value: object) -> int:
    return value if type(value) is int and value > 0 else 0


def planned_games(item: Item) -> int:
    return int(unpacked_map(item.spec.new.config).get("num_games", 0))


def games_counted(tables: TrainingTables, item: Item) -> int | None:
    """Return the games of a completed self-play item that need not have its ``num_games``. None for any other item.

    That is a continuous item, or one that was stopped early.
    """
    if tables.version < CONTINUOUS_SINCE or item.spec.new.work_type != SELFPLAY or item.end is None:
        return None
    result = unpacked_map(item.end.result)
    if UNPLAYED_GAMES not in result and not is_continuous(tables, item):
        return None
    return games_played(result, None)
