"""Resolves the names that people type to the key of a variant or an experiment."""

from __future__ import annotations

import re

from ringraft.api.server import game_catalog
from ringraft.auth.problems import Problem
from ringraft.games.description import Description
from ringraft.state.tables import Tables
from ringraft.state.training.datasets import SEPARATOR

VARIANT = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*_[0-9]{1,3}p")
NAMES_SHOWN = 10
WHAT = "A game or a variant, and after a colon an experiment: `hex8`, `hex8_2p` or `hex8_2p:baseline`."


def find_game(tables: Tables, name: str) -> Description | None:
    return game_catalog.find(tables, name, ("selfplay", "training"))


def is_variant(tables: Tables, name: str) -> bool:
    """Whether ``name`` has the form of a variant. A registered game may have such a name too."""
    return bool(VARIANT.fullmatch(name)) and (name not in tables.games or name.rpartition("_")[0] in tables.games)


def resolved(tables: Tables, given: str) -> str:
    """The key that ``given`` names. A game's name stands for its default variant. Raises Problem."""
    name, separator, experiment = given.partition(SEPARATOR)
    if is_variant(tables, name):
        return given
    variant = game_catalog.with_players(tables, {"board_type": name})[1]
    key = variant + separator + experiment
    if not (is_used(tables, key) or is_used(tables, variant) or (variant and find_game(tables, name))):
        raise Problem("not_found", game_catalog.why_unknown(tables, name))
    return key


def model_key(tables: Tables, given: str) -> str:
    """Like ``resolved``, but a key that exists stays, because earlier releases took any name. Raises Problem."""
    return given if is_used(tables, given) else resolved(tables, given)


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
    variant, _, experiment = key.partition(SEPARATOR)
    used = {*tables.configs, *tables.lineages, *tables.datasets}
    others = sorted(one for one in used if one.startswith(variant + SEPARATOR))
    hint = "; its game has no experiments" if experiment else ""
    if others:
        hint = f"; its game has the experiments {', '.join(others[:NAMES_SHOWN])}"
    return hint + ("; leave out the name for the training that has none" if variant in used else "")
