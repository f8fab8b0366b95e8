"""The fields ``from`` and ``games_from`` of a loop: the runs that they name, and their warnings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ringraft.base.request_error import RequestError
from ringraft.base.schema import shown
from ringraft.games.loop_settings import LoopSettings
from ringraft.payloads.games import GameConfig
from ringraft.run_key import RunKey
from ringraft.state.tables import Tables
from ringraft.state.training.datasets import games_of, unlisted
from ringraft.state.training.generations import ancestry_of
from ringraft.state.training.runs import all_runs
from ringraft.training.history.experiments import newest_loop, params_of
from ringraft.training.history.loops import settings_of
from ringraft.training.requests import game_catalog, model_names


def named_source(tables: Tables, key: str, name: str) -> str | None:
    """The run that ``name`` stands for in the ``games_from`` of the run ``key``. One of its own variant goes first."""
    own, (game, run_name) = RunKey.of(key), RunKey.split(name)
    if run_name and game == own.game and (namesake := RunKey.join(own.variant, run_name)) in all_runs(tables):
        return namesake
    return model_names.key_of(tables, name, own.variant)


def source_of(tables: Tables, key: str, config: Mapping[str, Any]) -> str:
    """The key that a loop's ``games_from`` names; empty if it has none. Raises RequestError."""
    settings = LoopSettings.of(config)
    if (name := settings.games_from) is None:
        return ""
    source = named_source(tables, key, name)
    if source is None:
        ending = model_names.seeds_hint(tables, name, RunKey.of(key).variant) or "; `ringraft dataset list` shows them"
        raise RequestError("not_found", f"/games_from {shown(name)} names no run{ending}")
    if not settings.endless and not games_of(tables, source).totals.items:
        raise RequestError("conflict", f"/games_from {source} has no games yet; wait for some, or give endless=true")
    return source


def fork_point(tables: Tables, key: str, config: Mapping[str, Any]) -> tuple[str, int, str]:
    """The run, the generation and the model that a loop's ``from`` names. Raises RequestError."""
    try:
        return model_names.generation(tables, config["from"], RunKey.of(key).variant)
    except model_names.UnknownModel as error:
        raise RequestError("not_found", f"/from {error}") from None


def warnings(tables: Tables, key: str, config: Mapping[str, Any]) -> list[str]:
    """What a fork does not get from its parent, or that a start is a takeover. ``config`` is the request."""
    forked_from, own = ancestry_of(tables, key).forked_from, tables.datasets.get(key)
    if "from" not in config or forked_from is None:
        has_taken_over = "board_type" in config and own is not None and 0 < own.inherited == own.totals.items
        return [f"{key} had games_from before; it keeps those games, and now plays its own"] if has_taken_over else []
    parent, texts = newest_loop(tables, forked_from[0]), []
    if parent is not None and not config.get("keep_settings"):
        fixed = game_catalog.of_config(tables, GameConfig.fields(board_type=RunKey.of(key).board_type)).fixed_params
        if names := sorted((settings_of(parent).params or {}).keys() - params_of(config).keys() - fixed):
            unless = "unless you give them, or keep_settings=true"
            texts.append(f"{parent.key} sets the params {', '.join(names)}; the fork has their defaults {unless}")
    if RunKey.of(key).variant != RunKey.of(forked_from[0]).variant:
        if own is not None and (games := unlisted(tables, own).games):
            texts.append(
                f"the fork gets no games of {forked_from[0]}, but its totals go on from their {games:,}, "
                "as the trainer's state expects"
            )
        return texts
    if "games_from" not in config and own is not None and unlisted(tables, own).items == own.totals.items:
        texts.append(f"the games of {config['from']} have expired or were deleted, so the fork starts without games")
    return texts
