"""Resolves the names that people type to the key of a variant or an experiment."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import Any, TypeVar, cast

from ringraft.api.games import game_catalog
from ringraft.auth.problems import Problem
from ringraft.base.item_fields import WORK_TYPE_ALIASES
from ringraft.base.outcomes import first_few
from ringraft.base.run_name import group_hint
from ringraft.base.schema import shown
from ringraft.games.description import Description
from ringraft.games.manifest import PLAYERS_MAX, PLAYERS_MIN
from ringraft.run_key import VARIANT, RunKey
from ringraft.state.tables import Tables
from ringraft.state.training.deletions import all_runs
from ringraft.state.training.games import STAGE_TYPES

NAMES_SHOWN = 10
WHAT = "A run, as `GAME[:NAME]`: `hex8`, `hex8_2p` or `hex8_2p:baseline`."

T = TypeVar("T")
A = TypeVar("A", bound=Mapping[str, object])


def find_game(tables: Tables, name: str) -> Description | None:
    return game_catalog.find(tables, name, ("selfplay", "training"))


def is_variant(tables: Tables, name: str) -> bool:
    """Whether ``name`` has the form of a variant. A registered game may have such a name too."""
    return bool(VARIANT.fullmatch(name)) and (name not in tables.games or RunKey(name).board_type in tables.games)


def resolved(tables: Tables, given: str) -> str:
    """The key that ``given`` names. A game's name stands for its default variant. Raises Problem."""
    name, experiment = RunKey.split(given)
    if is_variant(tables, name):
        return RunKey.join(game_catalog.variant_with_board(tables, name), experiment)
    variant = game_catalog.with_players(tables, {"board_type": name})[1]
    key = RunKey.join(variant, experiment)
    if not (is_used(tables, key) or is_used(tables, variant) or (variant and find_game(tables, name))):
        raise Problem("not_found", game_catalog.why_unknown(tables, name))
    return key


def split_variant(tables: Tables, config: dict[str, Any]) -> dict[str, Any]:
    """Replace a variant in ``board_type`` with its game and ``num_players``. Raises Problem if those disagree.

    A game that has boards is replaced with its first board.
    """
    name = config["board_type"]
    if name in tables.games or not is_variant(tables, name):
        return game_catalog.with_board(tables, config)
    game, players = RunKey(name).board_type, RunKey(name).players or 0
    if not PLAYERS_MIN <= players <= PLAYERS_MAX:
        return config
    if config.get("num_players") not in (None, players):
        detail = f"num_players is {shown(config['num_players'])}, but {name} has {players} players"
        raise Problem("conflict", f"{detail}; leave num_players out, or give {game} as board_type")
    return dict(
        sorted({**config, "board_type": game_catalog.board_type_of(tables, game), "num_players": players}.items())
    )


def with_game(tables: Tables | None, config: dict[str, Any], work_types: Iterable[str]) -> dict[str, Any]:
    """Like ``split_variant``, for the config of work. A name that may belong to a worker's own executor stays."""
    name = config.get("board_type")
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
    """The variant under which the items of ``given`` are scheduled. Raises Problem."""
    name = RunKey.of(given).variant
    if RunKey.has_name(given):
        raise Problem("not_found", f"{given} is a named run, but work is scheduled by variant; give {name}")
    if not is_variant(tables, name):
        default = game_catalog.with_players(tables, {"board_type": name})[1]
        if default and any(variant == default for _, variant, *_ in (*tables.classes, *tables.faults)):
            return default
    return resolved(tables, name)


def by_variant(tables: Tables, given: Mapping[str, T | None], stored: Container[str]) -> dict[str, T | None]:
    """Key the changes of a scheduling setting by variant. None removes a value. Raises Problem.

    ``stored`` has the names with a value. Earlier releases stored any name, so a game's own entry is removed. Programs
    rely on that, so an unknown name is stored too, and ``with_warnings`` tells of it.
    """
    changes: dict[str, T | None] = {}
    for name, value in given.items():
        try:
            variant = scheduled_variant(tables, name)
        except Problem:
            variant = name
        if changes.setdefault(variant, value) != value:
            raise Problem("conflict", f"{variant} is given twice, also by its game's name; keep one")
        if name != variant and name in stored:
            changes[name] = None
    return changes


def with_warnings(answer: A, values: Mapping[str, object]) -> A:
    """Add ``warnings`` to an answer if a scheduling setting has values under names that are no variants."""
    warnings = [
        f"{name} has no effect, because it was not stored as a variant; set it again once the game is registered, or "
        "give a variant, such as hex8_2p"
        for name, value in values.items()
        if value is not None and not VARIANT.fullmatch(name)
    ]
    return cast(A, {**answer, "warnings": warnings}) if warnings else answer


def are_variants(tables: Tables, names: Iterable[str]) -> bool:
    """Whether no name needs the leader, which alone is sure to know a game that was added a moment ago."""
    return all(is_variant(tables, name) for name in names)


def model_key(tables: Tables, given: str) -> str:
    """Like ``resolved``, but a key that exists stays, because earlier releases took any name. Raises Problem."""
    return given if is_used(tables, given) else resolved(tables, given)


def namesakes(tables: Tables, key: str) -> list[str]:
    """Return the runs that have the name of the run ``key`` in the other variants of its game."""
    runs = {*tables.configs, *tables.lineages, *tables.datasets, *(loop.key for loop in tables.loops.values())}
    own = RunKey.of(key)
    return sorted(
        run for run in runs - {key} if own.name == RunKey.of(run).name != "" and own.game == RunKey.of(run).game
    )


def missing_run_hint(tables: Tables, key: str) -> str:
    """Return the end of an error that names a missing run's seeds, or else its ``namesakes``; empty if it has none."""
    if hint := group_hint(key, all_runs(tables)):
        return hint
    runs = namesakes(tables, key)
    return f"; another variant has a run of that name: write {' or '.join(runs[:NAMES_SHOWN])}" if runs else ""


def key_to_read(tables: Tables, given: str) -> str:
    """Like ``model_key``, but ``GAME:NAME`` finds the only variant that has such a run. Raises Problem."""
    key, game = model_key(tables, given), RunKey.of(given).variant
    if is_used(tables, key) or any(loop.key == key for loop in tables.loops.values()):
        return key
    runs = namesakes(tables, key)
    return runs[0] if len(runs) == 1 and game in (RunKey.of(runs[0]).board_type, RunKey.of(runs[0]).game) else key


def is_used(tables: Tables, key: str) -> bool:
    """Whether a variant or an experiment has games or models."""
    return key in tables.configs or key in tables.lineages or key in tables.datasets


def used_key(tables: Tables, given: str) -> str:
    """Like ``model_key``, for a variant or an experiment that has games or models. Raises Problem."""
    key = model_key(tables, given)
    if not is_used(tables, key):
        raise Problem("not_found", f"{key} has no games or models{_alternatives(tables, key)}")
    return key


def _alternatives(tables: Tables, key: str) -> str:
    """The end of an error that says what the variant of an unused key has instead."""
    if hint := missing_run_hint(tables, key):
        return hint
    variant, experiment = RunKey.split(key)
    used = {*tables.configs, *tables.lineages, *tables.datasets}
    others = sorted(one for one in used if RunKey.of(one).variant == variant != one)
    hint = "; its game has no named runs" if experiment else ""
    if others:
        hint = f"; its game has the runs {first_few(others, NAMES_SHOWN)}"
    return hint + ("; leave out the name for the run that has none" if variant in used else "")
