"""Resolves the names of models, ``NAME@N`` and ``best``, to their hashes. The log and the workers see only hashes."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from ringraft.base.request_error import RequestError
from ringraft.base.schema import Fault, shown
from ringraft.games.arguments import BEST, GENERATION_NAME, MODEL_FIELDS
from ringraft.games.outcomes import first_few
from ringraft.games.run_name import group_hint, players_of
from ringraft.payloads.games import GameConfig
from ringraft.run_key import UNNAMED, RunKey
from ringraft.state.tables import Tables
from ringraft.state.training import generations
from ringraft.state.training.boards import game_of_variant, share_boards
from ringraft.state.training.games import STAGE_TYPES, has_own_executor
from ringraft.state.training.runs import all_runs
from ringraft.training import catalog
from ringraft.training.requests import game_catalog, variants

_NAMED: Final = re.compile(rf"(?![0-9a-f]{{64}}@)({GENERATION_NAME}|{BEST})(@[1-9][0-9]{{0,5}})?")
"""A model's name, and the simulations that it plays with."""


class UnknownModel(Exception):
    """A name stands for no model. The message begins with the name."""


def key_of(tables: Tables, name: str, variant: str = "") -> str | None:
    """The key that an experiment's name, a game or ``GAME:NAME`` stands for; None if it has never been used.

    With ``variant``, a bare name is one of its experiments, and its game or ``-`` the training without a name.
    Another board of its game has its number of players. Without ``variant``, the name of an experiment must be
    unique. Raises UnknownModel if it is not.
    """
    runs = all_runs(tables)
    try:
        keys = _possible_keys(tables, name, variant) if variant else [variants.find(tables, name, variants.Use.READ)]
    except RequestError as error:
        raise UnknownModel(error.detail) from None
    found = next((key for key in keys if key in runs or variants.is_used(tables, key)), None)
    if found is None and variant and RunKey.has_name(name):
        return key_of(tables, name)
    if found is not None or variant:
        return found
    named = sorted(key for key in {*tables.lineages, *tables.configs} if RunKey.of(key).name == name)
    if len(named) > 1:
        raise UnknownModel(f"{name} is the name of runs of several games; write one of {first_few(named)}")
    return named[0] if named else None


def _possible_keys(tables: Tables, name: str, variant: str) -> list[str]:
    game, experiment = RunKey.split(name)
    own = variant if game in (UNNAMED, RunKey.of(variant).board_type) else ""
    own = own or game_catalog.with_players(tables, GameConfig.fields(board_type=game))[1]
    if share_boards(tables, own, variant):
        own = RunKey.join_players(RunKey.of(own).board_type, players_of(variant))
    on_board = RunKey.join(game_catalog.variant_with_board(tables, game), experiment)
    return [key for key in (RunKey.join(variant, name), name, on_board, RunKey.join(own, experiment)) if key]


def seeds_hint(tables: Tables, name: str, variant: str) -> str:
    """Return the end of an error about a name without a ``key_of``, if it is that of a group. Otherwise empty."""
    runs = all_runs(tables)
    return next(filter(None, (group_hint(key, runs) for key in _possible_keys(tables, name, variant))), "")


def generation(tables: Tables, text: str, variant: str = "") -> tuple[str, int, str]:
    """The key, the number and the model that ``NAME@N`` stands for. Raises UnknownModel."""
    try:
        named = RunKey.parse(text)
    except ValueError as error:
        raise UnknownModel(str(error)) from None
    number = named.generation or 0
    is_of_deleted = generations.is_deleted_ancestor(named.run) and named.run in tables.ancestries
    key = named.run if is_of_deleted else key_of(tables, named.run, variant)
    if key is None:
        ending = seeds_hint(tables, named.run, variant) or "; `ringraft model list` shows them"
        raise UnknownModel(f"{shown(text)} names no run with models{ending}")
    found = generations.generation(tables, key, number)
    if found is None:
        raise UnknownModel(f"{shown(text)} is no generation of {key}: {generations.choices(tables, key)}")
    return key, number, found.model.hex()


def _names(config: Mapping[str, Any]) -> Iterator[tuple[str, re.Match[str]]]:
    """Each value that has the form of a model's name, with its field."""
    for field in MODEL_FIELDS:
        value = config.get(field)
        for one in () if value is None else value if type(value) is list else (value,):
            if type(one) is str and (found := _NAMED.fullmatch(one)):
                yield field, found


def has_names(config: Mapping[str, Any]) -> bool:
    return not config.keys().isdisjoint(MODEL_FIELDS) and any(_names(config))


def resolved(
    tables: Tables, config: dict[str, Any], key: str, faults: list[Fault], pointer: str = "", *,
    is_open: bool = False, takes_best: bool = True,
) -> dict[str, Any]:  # fmt: skip
    """The config with hashes in place of the names of models. ``key`` is the variant or experiment that it is for.

    A game's own agents keep their names. So does a name of no experiment if the config ``is_open``, because a program
    may give it a meaning.
    """
    variant, hashes = RunKey.of(key).variant, dict[tuple[str, str], str]()
    for field, match in _names(config):
        try:
            if match[1] == BEST:
                model = _best(tables, key) if takes_best and _takes_best(tables, variant, is_open) else None
            elif is_open and key_of(tables, match[1].partition("@")[0], variant) is None:
                model = None
            else:
                model = generation(tables, match[1], variant)[2]
        except UnknownModel as error:
            faults.append(Fault(f"{pointer}/{field}", str(error)))
        else:
            hashes |= {} if model is None else {(field, match[0]): model + (match[2] or "")}
    changed = dict(config)
    for (field, name), model in hashes.items():
        value = changed[field]
        changed[field] = [model if one == name else one for one in value] if type(value) is list else model
    return changed


def _takes_best(tables: Tables, variant: str, is_open: bool) -> bool:
    if (game := game_of_variant(tables, variant)) is not None:
        return BEST not in game.agents
    name = RunKey.of(variant).board_type
    is_declared = name not in catalog.GAMES or any(has_own_executor(tables, one, name) for one in STAGE_TYPES)
    return not (is_open and is_declared)


def _best(tables: Tables, key: str) -> str:
    if key not in tables.configs or not tables.configs[key].model:
        raise UnknownModel(f"is {BEST}, but {key} has no best model; name a generation as GAME[:NAME]@N")
    return tables.configs[key].model.hex()


def refuse_best(tables: Tables, config: Mapping[str, Any], variant: str, faults: list[Fault], pointer: str) -> None:
    """For the config of items that are made again and again, in which ``best`` would stay the best model of today."""
    for field, found in _names(config):
        if found[1] == BEST and _takes_best(tables, variant, True):
            fix = "leave it out for the default of each item, or name a generation as GAME[:NAME]@N"
            faults.append(Fault(f"{pointer}/{field}", f"is {BEST}, which would not follow promotions; {fix}"))
