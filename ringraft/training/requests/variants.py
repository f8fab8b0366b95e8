"""Resolves the names that people type to the key of a variant or a run. ``find`` has the rules."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from enum import Enum
from typing import Any, TypeVar, cast

from ringraft.base.request_error import RequestError
from ringraft.base.schema import shown
from ringraft.games.description import Description
from ringraft.games.manifest import PLAYERS_MAX, PLAYERS_MIN
from ringraft.games.outcomes import first_few
from ringraft.games.run_name import group_hint, with_seed
from ringraft.items.item_fields import WORK_TYPE_ALIASES
from ringraft.payloads.games import GameConfig
from ringraft.run_key import VARIANT, RunKey
from ringraft.state.tables import Tables
from ringraft.state.training.deletions import is_of_game
from ringraft.state.training.games import STAGE_TYPES
from ringraft.state.training.generations import is_deleted_ancestor, numbers
from ringraft.state.training.runs import all_runs
from ringraft.training.history.experiments import keys_of
from ringraft.training.requests import game_catalog

NAMES_SHOWN = 10

T = TypeVar("T")
A = TypeVar("A", bound=Mapping[str, object])


class Use(Enum):
    """What a request does with the run that it names."""

    READ = "read"
    CHANGE = "change"
    CREATE = "create"


def find_game(tables: Tables, name: str) -> Description | None:
    return game_catalog.find(tables, name, ("selfplay", "training"))


def is_variant(tables: Tables, name: str) -> bool:
    """Whether ``name`` has the form of a variant. A registered game may have such a name too."""
    return bool(VARIANT.fullmatch(name)) and (name not in tables.games or RunKey(name).board_type in tables.games)


def is_used(tables: Tables, key: str) -> bool:
    """Whether a variant or a run has games or models."""
    return key in tables.configs or key in tables.lineages or key in tables.datasets


def with_defaults(tables: Tables, given: str) -> str:
    """Fill in the game's first board and number of players. A stored key stays: earlier releases took any name."""
    game, name = RunKey.split(given)
    if is_used(tables, given):
        return given
    if is_variant(tables, game):
        return RunKey.join(game_catalog.variant_with_board(tables, game), name)
    return RunKey.join(game_catalog.with_players(tables, GameConfig.fields(board_type=game))[1], name)


def fitting(tables: Tables, given: str, keys: Iterable[str]) -> list[str]:
    """Return the keys that have all the parts that ``given`` has."""
    run = RunKey.of(given)
    game, players = (run.board_type, run.players) if is_variant(tables, run.variant) else (run.variant, None)
    named = (other for other in map(RunKey.of, keys) if other.name == run.name and players in (None, other.players))
    return sorted(other.run for other in named if is_of_game(tables, other.run, game))


def find(tables: Tables, given: str, use: Use) -> str:
    """Return the key that ``given`` stands for, which may not exist. Raises RequestError if it could mean two runs.

    It is the key ``with_defaults`` if that run exists, is to be created, or has no name. Otherwise it is the only run
    that fits. For a change, deleted runs fit too, so that a command which is given again cannot reach another run.
    """
    key = with_defaults(tables, given)
    if use is Use.CREATE or key == given or not RunKey.of(key).name or key in (runs := all_runs(tables)):
        return key
    deleted = tables.deleted_runs.keys() - runs if use is Use.CHANGE else set()
    fits = fitting(tables, given, runs | deleted)
    if len(fits) > 1 and not deleted.issuperset(fits):
        choices = [f"{run} (deleted)" if run in deleted else run for run in fits]
        raise RequestError(
            "not_found", f"{given} could mean {first_few(choices, NAMES_SHOWN)}; write the one that you mean"
        )
    return fits[0] if len(fits) == 1 else key


def is_of_unknown_game(tables: Tables, given: str, key: str) -> bool:
    game, variant = RunKey.of(given).variant, RunKey.of(key).variant
    is_known = is_variant(tables, game) or is_used(tables, key) or is_used(tables, variant)
    return not (is_known or (variant and find_game(tables, game)))


def resolved(tables: Tables, given: str, use: Use) -> str:
    """Like ``find``, but it also raises RequestError for an unknown game."""
    if is_of_unknown_game(tables, given, key := find(tables, given, use)):
        raise RequestError("not_found", game_catalog.why_unknown(tables, RunKey.of(given).variant))
    return key


def variant_of(tables: Tables, given: str, use: Use) -> str:
    return RunKey.of(resolved(tables, given, use)).variant


def variant_of_runs(tables: Tables, given: str, names: Sequence[str], use: Use) -> str:
    """Like ``variant_of``, for runs or groups of seeds of the game ``given``, if all are of one variant."""
    default = variant_of(tables, given, use)
    runs = [RunKey.join(given, name) for name in names] if names and not RunKey.has_name(given) else [given]
    found = {RunKey.of(_run_or_first_seed(tables, run, use)).variant for run in runs}
    return found.pop() if len(found) == 1 else default


def _run_or_first_seed(tables: Tables, given: str, use: Use) -> str:
    game, name = RunKey.split(given)
    if (key := find(tables, given, use)) in all_runs(tables) or not RunKey.of(key).name:
        return key
    return find(tables, RunKey.join(game, with_seed(name, 1)), use)


def namesake_warnings(tables: Tables, given: str, key: str) -> list[str]:
    """Warn if ``given`` creates the run ``key``, while other commands have taken it for another run."""
    if not RunKey.of(key).name or is_used(tables, key):
        return []
    if not (others := fitting(tables, given, all_runs(tables) - {key})):
        return []
    return [f"{key} is a new run; to continue {first_few(others, NAMES_SHOWN)}, write that name in full"]


def used_key(tables: Tables, given: str, use: Use) -> str:
    """Like ``resolved``, for a variant or a run that has games or models."""
    if not is_used(tables, key := resolved(tables, given, use)):
        fault = "is not a run" if is_deleted_ancestor(key) else "has no games or models"
        raise RequestError("not_found", f"{key} {fault}{missing_run_hint(tables, key)}")
    return key


def key_of_name(tables: Tables, variant: str, name: str) -> str:
    """Raises RequestError if the variant has no such run."""
    key = RunKey.join(variant, name)
    if key not in keys_of(tables, variant):
        raise RequestError("not_found", f"{variant} has no run {shown(name)}{missing_run_hint(tables, key)}")
    return key


def missing_run_hint(tables: Tables, key: str, for_seeds: str = "name one of its runs") -> str:
    """Return the end of an error about a missing run, with the runs of its game that may have been meant."""
    if is_deleted_ancestor(key) and (kept := numbers(tables, key)):
        return f"; it was deleted; to get a model that a fork keeps, run `ringraft model download {key}@{kept[-1]}`"
    runs, own = all_runs(tables) - {key}, RunKey.of(key)
    if hint := group_hint(key, runs, for_seeds):
        return hint
    others = sorted(run for run in runs if is_of_game(tables, run, own.game))
    if namesakes := [run for run in others if own.name and RunKey.of(run).name == own.name]:
        return f"; another variant has a run of that name: write {' or '.join(namesakes[:NAMES_SHOWN])}"
    others.sort(key=lambda run: RunKey.of(run).variant != own.variant)
    return f"; its game has the runs {first_few(others, NAMES_SHOWN)}" if others else "; see `ringraft model list`"


def split_variant(tables: Tables, config: dict[str, Any]) -> dict[str, Any]:
    """Replace a variant in ``board_type`` with its game and ``num_players``. Raises RequestError if those disagree.

    A game that has boards is replaced with its first board.
    """
    name = config["board_type"]
    if name in tables.games or not is_variant(tables, name):
        return game_catalog.with_board(tables, config)
    game, players = RunKey(name).board_type, RunKey(name).players or 0
    if not PLAYERS_MIN <= players <= PLAYERS_MAX:
        return config
    if (given := GameConfig.of(config).num_players) not in (None, players):
        detail = f"num_players is {shown(given)}, but {name} has {players} players"
        raise RequestError("conflict", f"{detail}; leave num_players out, or give {game} as board_type")
    variant = GameConfig.fields(board_type=game_catalog.board_type_of(tables, game), num_players=players)
    return dict(sorted((config | variant).items()))


def with_game(tables: Tables | None, config: dict[str, Any], work_types: Iterable[str]) -> dict[str, Any]:
    """Like ``split_variant``, for the config of work. A name that may belong to a worker's own executor stays."""
    name = GameConfig.of(config).board_type
    if tables is None or type(name) is not str or not VARIANT.fullmatch(name):
        return game_catalog.with_board(tables, config)
    stages = STAGE_TYPES.intersection(WORK_TYPE_ALIASES.get(work_type, work_type) for work_type in work_types)
    if not stages or game_catalog.find(tables, name, stages):
        return game_catalog.with_board(tables, config)
    if is_used(tables, game_catalog.with_players(tables, config)[1]):
        return config
    return split_variant(tables, config) if game_catalog.find(tables, RunKey.of(name).board_type, stages) else config


def of_item(tables: Tables | None, config: dict[str, Any], work_type: str) -> tuple[dict[str, Any], str]:
    """An item's config as it is stored, and its variant."""
    if VARIANT.fullmatch(str(config.get("board_type"))):
        config = with_game(tables, config, (work_type,))
    return game_catalog.with_players(tables, config)


def scheduled_variant(tables: Tables, given: str) -> str:
    """The variant under which the items of ``given`` are scheduled. Raises RequestError."""
    name = RunKey.of(given).variant
    if RunKey.has_name(given):
        raise RequestError("not_found", f"{given} is a named run, but work is scheduled by variant; give {name}")
    if not is_variant(tables, name):
        default = game_catalog.with_players(tables, GameConfig.fields(board_type=name))[1]
        if default and any(variant == default for _, variant, *_ in (*tables.classes, *tables.faults)):
            return default
    return resolved(tables, name, Use.CREATE)


def by_variant(tables: Tables, given: Mapping[str, T | None], stored: Container[str]) -> dict[str, T | None]:
    """Key the changes of a scheduling setting by variant. None removes a value. Raises RequestError.

    ``stored`` has the names with a value. Earlier releases stored any name, so a game's own entry is removed. Programs
    rely on that, so an unknown name is stored too, and ``with_warnings`` tells of it.
    """
    changes: dict[str, T | None] = {}
    for name, value in given.items():
        try:
            variant = scheduled_variant(tables, name)
        except RequestError:
            variant = name
        if changes.setdefault(variant, value) != value:
            raise RequestError("conflict", f"{variant} is given twice, also by its game's name; keep one")
        if name != variant and name in stored:
            changes[name] = None
    return changes


def with_warnings(answer: A, values: Mapping[str, object]) -> A:
    """Add ``warnings`` to an answer if a scheduling setting has values under names that are no variants."""
    warnings = [
        f"{name} has no effect, because it was not stored as a variant; give a variant, such as hex8_2p, whose runs "
        "share its value, or set it again once the game is registered"
        for name, value in values.items()
        if value is not None and not VARIANT.fullmatch(name)
    ]
    return cast(A, {**answer, "warnings": warnings}) if warnings else answer


def are_variants(tables: Tables, names: Iterable[str]) -> bool:
    """Whether no name needs the leader, which alone is sure to know a game that was added a moment ago."""
    return all(is_variant(tables, name) for name in names)
