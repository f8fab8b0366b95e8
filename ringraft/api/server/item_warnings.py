"""Warnings for an item that is valid but will probably not do what was meant. ``strict`` turns them into refusals.

Workers may come later, and may have executors of which the cluster knows nothing, so none of this refuses by default.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache, lru_cache
from typing import Any, Final

from ringraft.api.server import game_catalog
from ringraft.api.server.bodies import WORK_TYPE_ALIASES
from ringraft.base.schema import Checker, Fault, nearest
from ringraft.state.scheduling.games import OPEN_SPIEL, offered_types, offers_of, takes_any_game
from ringraft.state.tables import Tables
from ringraft.training.game import BUNDLE, EXECUTOR
from ringraft.training.resolve import NO_GAMES, NO_MODEL
from ringraft.training.stages import STAGES

BUILT_IN_TYPES: Final = frozenset({*STAGES, *WORK_TYPE_ALIASES, "sync", "plan"})
LIKENESS: Final = 0.75
"""How much a work type must resemble a known one to be taken for a typing error."""
WARNINGS_MAX: Final = 5
BOARD_TYPE: Final = "/config/board_type"
TYPE_OF_STAGE: Final = {"train": "training", "match": "evaluation", "tune": "cmaes"}
"""The work types that people mean when they add a stage of game.yaml by its name."""
PLAYERS_FIELD: Final = {"evaluation": "candidate", "tournament": "seats"}
"""The config field with which an item names its players instead of using the newest models."""


def advise(tables: Tables, work_type: str, config: Mapping[str, Any], *, waits: bool = False) -> list[Fault]:
    """The probable mistakes in an item. ``waits``: the item runs later, when more games and models may exist."""
    work_type = WORK_TYPE_ALIASES.get(work_type, work_type)
    if work_type not in BUILT_IN_TYPES:
        return _of_type(tables, work_type)
    name = config.get("board_type")
    if work_type not in STAGES:
        return []
    if type(name) is not str:
        return _without_game(tables, work_type, config)
    game = game_catalog.find(tables, name, (work_type,))
    if game is None:
        return [Fault(BOARD_TYPE, game_catalog.why_unknown(tables, name), "unsatisfiable")]
    is_registered = game.source == BUNDLE
    if game.source == EXECUTOR or (not is_registered and takes_any_game(tables, work_type)):
        return []
    checker = _checker(work_type, is_registered)
    if not checker.accepts(config):
        return checker.faults(config, "/config")[:WARNINGS_MAX]
    faults = game_catalog.faults_of(game, config, (work_type,), "/config")[:WARNINGS_MAX]
    if not faults and (hint := missing_extra_hint(tables, work_type, name)):
        faults = [Fault("/config/board_type", hint, "unsatisfiable")]
    if faults or waits or work_type == "selfplay":
        return faults
    return _missing_inputs(tables, work_type, config, game_catalog.with_players(tables, dict(config))[1])


def missing_extra_hint(tables: Tables, work_type: str, name: str) -> str | None:
    """Names the extra that a built-in game needs, if workers are registered and none of them plays it."""
    offers = offers_of(tables)
    names = offers.names.get(work_type, frozenset())
    if not offers.work_types or names is None or name in names or OPEN_SPIEL + name in names:
        return None
    if name in tables.games or name not in game_catalog.built_in():
        return None
    return f"{name} is a built-in game, which needs a worker with the extra ringraft[selfplay]"


def sentence(fault: Fault) -> str:
    """A fault as a warning."""
    return f"{fault.pointer} {fault.message}" if fault.code != "unsatisfiable" else fault.message


def _without_game(tables: Tables, work_type: str, config: Mapping[str, Any]) -> list[Fault]:
    """An item without a ``board_type`` fails, unless a worker has an executor of its own for the type."""
    if work_type not in (offered_types(tables) or ()) or takes_any_game(tables, work_type):
        return []
    return [fault for fault in _checker(work_type, False).faults(config, "/config") if fault.pointer == BOARD_TYPE]


def _of_type(tables: Tables, work_type: str) -> list[Fault]:
    offered = offered_types(tables)
    if offered is None or work_type in offered:
        return []
    near = TYPE_OF_STAGE.get(work_type) or _nearest_type(work_type, offered)
    message = f"no worker offers the work type {work_type!r}; did you mean {near!r}?"
    return [Fault("/work_type", message, "unsatisfiable")] if near else []


@lru_cache(maxsize=1024)
def _nearest_type(work_type: str, offered: frozenset[str]) -> str | None:
    return nearest(work_type.lower(), sorted(BUILT_IN_TYPES | offered), likeness=LIKENESS)


@cache
def _checker(work_type: str, is_registered: bool) -> Checker:
    stage = STAGES[work_type]
    return Checker(stage.bundle_arguments if is_registered else stage.arguments)


def _missing_inputs(tables: Tables, work_type: str, config: Mapping[str, Any], key: str) -> list[Fault]:
    """An item that names no files or players needs games or models of its config."""
    known = tables.configs.get(key)
    if work_type == "training" and "files" not in config and not (known and known.files):
        return [Fault("/config", NO_GAMES.format(key), "unsatisfiable")]
    has_model = key in tables.lineages or bool(known and known.model)
    if work_type in PLAYERS_FIELD and PLAYERS_FIELD[work_type] not in config and not has_model:
        return [Fault("/config", NO_MODEL.format(key), "unsatisfiable")]
    return []
