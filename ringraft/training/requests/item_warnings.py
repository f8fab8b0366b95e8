"""Warnings for an item that is valid but probably contains a mistake. With ``strict``, such an item is rejected.

By default the item is accepted, because suitable workers may start later and may have executors that the cluster does
not know.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

from ringraft.base.extras import OPENSPIEL_PYTHON_MAX
from ringraft.base.schema import Checker, Fault, nearest
from ringraft.games.arguments import STAGES
from ringraft.items.item_fields import WORK_TYPE_ALIASES
from ringraft.state.tables import Tables
from ringraft.state.training.datasets import has_games
from ringraft.state.training.games import OPEN_SPIEL, offered_types, offers_of, takes_any_game
from ringraft.training import catalog
from ringraft.training.requests import game_catalog, variants
from ringraft.training.stages.resolve import NO_GAMES, NO_MODEL

BUILT_IN_TYPES: Final = frozenset({*STAGES, *WORK_TYPE_ALIASES, "sync", "plan"})
SIMILARITY_MIN: Final = 0.75
"""The similarity to a known work type, from 0 to 1, above which an unknown type is reported as a typo."""
WARNINGS_MAX: Final = 5
BOARD_TYPE: Final = "/config/board_type"
TYPE_OF_STAGE: Final = {"train": "training", "match": "evaluation", "tune": "cmaes"}
"""The work type for each stage name of game.yaml, suggested when a stage name is submitted as a work type."""
PLAYERS_FIELD: Final = {"evaluation": "candidate", "tournament": "seats"}
"""By work type, the config field that names the players. Without that field the item uses the newest models."""


def find_warnings(tables: Tables, work_type: str, config: Mapping[str, Any], *, waits: bool = False) -> list[Fault]:
    """Return the probable mistakes in an item.

    ``waits`` means that the item runs later, when more games and models may exist.
    """
    work_type = WORK_TYPE_ALIASES.get(work_type, work_type)
    if work_type not in BUILT_IN_TYPES:
        return _work_type_warnings(tables, work_type)
    config = game_catalog.with_board(tables, dict(config))
    name = config.get("board_type")
    if work_type not in STAGES:
        return []
    if type(name) is not str:
        return _without_game(tables, work_type, config)
    game = game_catalog.find(tables, name, (work_type,))
    if game is None:
        of_game = variants.with_game(tables, dict(config), (work_type,))
        if of_game["board_type"] != name:
            return find_warnings(tables, work_type, of_game, waits=waits)
        return [Fault(BOARD_TYPE, game_catalog.why_unknown(tables, name), "unsatisfiable")]
    checker = game.arguments.get(work_type)
    # A worker's own executor for any game also takes the items of a reserved name, and may accept other fields.
    if checker is None or (name in catalog.RESERVED and takes_any_game(tables, work_type)):
        return []
    if not checker.accepts(config):
        return checker.faults(config, "/config")[:WARNINGS_MAX]
    faults = catalog.faults_of(game, config, (work_type,), "/config")[:WARNINGS_MAX]
    if not faults and (hint := missing_extra_hint(tables, work_type, name)):
        faults = [Fault("/config/board_type", hint, "unsatisfiable")]
    if faults or waits or work_type == "selfplay" or (work_type == "training" and game.trainer_plays):
        return faults
    return _missing_inputs(tables, work_type, config, game_catalog.with_players(tables, dict(config))[1])


def missing_extra_hint(tables: Tables, work_type: str, name: str) -> str | None:
    """Return a hint to install the extra that a game needs, if workers are registered and none plays the game."""
    offers = offers_of(tables)
    names = offers.names.get(work_type, frozenset())
    if not offers.work_types or names is None or name in names or OPEN_SPIEL + name in names:
        return None
    game = game_catalog.find(tables, name)
    if game is None or game.extra is None:
        return None
    python = "Python {}.{} or older".format(*OPENSPIEL_PYTHON_MAX)
    return f"{name} is a built-in game, which needs a worker with the extra ringraft[{game.extra}], on {python}"


def as_text(fault: Fault) -> str:
    """Format a validation fault as a warning message."""
    return f"{fault.pointer} {fault.message}" if fault.code != "unsatisfiable" else fault.message


def _without_game(tables: Tables, work_type: str, config: Mapping[str, Any]) -> list[Fault]:
    """Warn about a missing ``board_type``, unless a worker has its own executor for the work type."""
    if work_type not in (offered_types(tables) or ()) or takes_any_game(tables, work_type):
        return []
    faults = Checker(catalog.FUNCTIONS[work_type].schema).faults(config, "/config")
    return [fault for fault in faults if fault.pointer == BOARD_TYPE]


def _work_type_warnings(tables: Tables, work_type: str) -> list[Fault]:
    offered = offered_types(tables)
    if offered is None or work_type in offered:
        return []
    near = TYPE_OF_STAGE.get(work_type) or _nearest_type(work_type, offered)
    message = f"no worker offers the work type {work_type!r}; did you mean {near!r}?"
    return [Fault("/work_type", message, "unsatisfiable")] if near else []


@lru_cache(maxsize=1024)
def _nearest_type(work_type: str, offered: frozenset[str]) -> str | None:
    return nearest(work_type.lower(), sorted(BUILT_IN_TYPES | offered), likeness=SIMILARITY_MIN)


def _missing_inputs(tables: Tables, work_type: str, config: Mapping[str, Any], key: str) -> list[Fault]:
    """Warn if an item names no training files or players, and the cluster has no games or models to default to."""
    if work_type == "training" and "files" not in config and not has_games(tables, key):
        return [Fault("/config", NO_GAMES.format(key), "unsatisfiable")]
    has_model = key in tables.lineages or bool(tables.best_model(key))
    if work_type in PLAYERS_FIELD and PLAYERS_FIELD[work_type] not in config and not has_model:
        return [Fault("/config", NO_MODEL.format(key), "unsatisfiable")]
    return []
