"""Gives a match the parameters of the run whose models play it, and tells when it has others.

A result does not record its parameters, and all of a variant's results are on one scale. So the conditions are settled
when a match is requested. A loop's own matches take their parameters from the loop.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from ringraft.base.schema import shown
from ringraft.games.arguments import MODEL_FIELDS
from ringraft.games.builds import builds_of
from ringraft.games.description import Description, Params
from ringraft.payloads.games import GameConfig, TrainingConfig
from ringraft.payloads.plans import PlanConfig
from ringraft.run_key import RunKey
from ringraft.state.model import NewItem
from ringraft.state.payloads import unpacked_map
from ringraft.state.records import CampaignRecord
from ringraft.state.tables import Tables
from ringraft.state.training import changes, generations
from ringraft.state.training.datasets import key_of
from ringraft.state.training.decide.promotion import GAMES
from ringraft.state.training.games import TRAINING
from ringraft.state.training.outliers import MATCH_TYPES
from ringraft.state.training.runs import runs_of
from ringraft.training.catalog import BUNDLE
from ringraft.training.history.experiments import newest_loop, params_of
from ringraft.training.history.loops import settings_of
from ringraft.training.ratings.results import model_of
from ringraft.training.requests import game_catalog

WORK_TYPES: Final = (*MATCH_TYPES, TRAINING)
"""Those of the items that are matches, or that start one."""
NAMES_SHOWN: Final = 3
USE_BOARDS: Final = "if that changes the rules, name each set of rules under boards in game.yaml"


class Departure(NamedTuple):
    """How the conditions of a match differ from those of a run whose ratings it would move."""

    text: str
    is_certain: bool
    """False if only the runs differ from each other, and the match program may ignore those parameters."""


def params_of_run(tables: Tables, key: str) -> Params | None:
    """The parameters of a run's own matches: its loop's, or else its campaigns'. None if it has neither."""
    loop, campaign = newest_loop(tables, key), _newest_campaign(tables, key, (TRAINING, GAMES))
    if campaign is not None and (loop is None or (loop.has_ended and _has_taken_over(campaign, loop.created_wall_ms))):
        return params_of(unpacked_map(campaign.order.config))
    return None if loop is None else settings_of(loop).params or {}


def _has_taken_over(campaign: CampaignRecord, since_wall_ms: int) -> bool:
    return campaign.order.work_type == TRAINING and campaign.created_wall_ms > since_wall_ms


def _newest_campaign(tables: Tables, key: str, work_types: Sequence[str]) -> CampaignRecord | None:
    """The newest of a user's campaigns for a run, of the first of ``work_types`` that it has."""
    own = [one for one in tables.campaigns.values() if key_of(one.order) == key and not one.order.loop]
    for work_type in work_types:
        if found := [one for one in own if one.order.work_type == work_type]:
            return max(found, key=lambda one: (not one.has_ended, one.born))
    return None


def match_params(game: Description, config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values, with the defaults, of the parameters that a registered game's match may use."""
    params = {**game.params, **params_of(config)} if game.source == BUNDLE else params_of(config)
    return {name: params[name] for name in sorted(params) if game.match_params is None or name in game.match_params}


def _agents_in(config: Mapping[str, Any]) -> list[Any]:
    values = [config[field] for field in MODEL_FIELDS if field in config]
    return [one for value in values for one in (value if isinstance(value, list) else [value])]


def _owner(tables: Tables, key: str, model: str) -> str | None:
    """The run of a model: ``key`` if it has it, or else the first that had it. A fork shares its first model."""
    digest, runs = bytes.fromhex(model), runs_of(tables, RunKey.of(key).variant)
    holders = [run for run in runs if generations.number_of(tables, run, digest)]
    if key in holders:
        return key
    return min(holders, key=lambda run: tables.datasets[run].born if run in tables.datasets else 0, default=None)


def _concerned(tables: Tables, key: str, config: Mapping[str, Any]) -> dict[str, Params]:
    """The parameters of the runs whose models play. Other agents are the yardsticks of all the variant's runs."""
    models = [model_of(agent)[0] for agent in _agents_in(config) if isinstance(agent, str)]
    runs = [run for model in models if model and (run := _owner(tables, key, model.lower()))]
    names_all = "agents" in config or "seats" in config or ("candidate" in config and "opponent" in config)
    if PlanConfig.of(config).promote or not (names_all or "planner" in config) or (not runs and RunKey.of(key).name):
        runs.insert(0, key)
    runs = runs or runs_of(tables, RunKey.of(key).variant)
    return {run: params for run in runs if (params := params_of_run(tables, run)) is not None}


def _differing(game: Description, all_params: Iterable[Params]) -> list[str]:
    """The parameters that a match may use, and whose values are not the same in all."""
    whole = [{**game.params, **params} for params in all_params]
    names = {name for params in whole for name in params} if game.match_params is None else game.match_params
    return sorted(name for name in names if any(params.get(name) != whole[0].get(name) for params in whole))


def _with_params(game: Description, config: dict[str, Any], params: Params) -> dict[str, Any]:
    """Add those of ``params`` that a match may use, and that the config does not give."""
    taken = {
        name: value
        for name, value in params.items()
        if (game.match_params is None or name in game.match_params)
        and not game.params_faults(GameConfig.of(config).num_players, {name: value})
    }
    if not taken or not isinstance(GameConfig.of(config).params or {}, dict):
        return config
    merged = dict(sorted({**taken, **params_of(config)}.items()))
    return dict(sorted((config | GameConfig.fields(params=merged)).items()))


def for_match(tables: Tables, key: str, config: dict[str, Any]) -> dict[str, Any]:
    """The config of a match, a gauntlet or a tournament for the run ``key``, with its models' parameters.

    Those in which their runs differ keep the game's defaults, unless the match can promote a model of ``key``.
    """
    game = game_catalog.of_config(tables, config)
    runs = {} if game.match_params == () else _concerned(tables, key, config)
    if not runs:
        return config
    if PlanConfig.of(config).promote:
        return _with_params(game, config, runs.get(key, {}))
    (run, params), differing = next(iter(runs.items())), _differing(game, runs.values())
    config = _with_params(game, config, {name: value for name, value in params.items() if name not in differing})
    if PlanConfig.of(config).planner == "gauntlet" and "opponents" not in config and len(runs) == 1 and run != key:
        # The best model of ``key`` would be an opponent, although it may have learned other rules.
        if RunKey.of(run).name and _differing(game, (params, params_of_run(tables, key) or {})):
            return dict(sorted((config | PlanConfig.fields(name=RunKey.of(run).name)).items()))
    return config


def for_item(tables: Tables, key: str, work_type: str, config: dict[str, Any], *, is_campaign: bool) -> dict[str, Any]:
    """Like ``for_match``, for any item or campaign. A training passes its parameters on to its gate."""
    if work_type in MATCH_TYPES:
        return for_match(tables, key, config)
    game = game_catalog.of_config(tables, config)
    # Unless the match command names its parameters, they cannot be told from the trainer's.
    if work_type == TRAINING and config.get("judge", {} if is_campaign else None) is not None and game.match_params:
        return _with_params(game, config, params_of_run(tables, key) or {})
    return config


def departure(tables: Tables, key: str, config: Mapping[str, Any]) -> Departure | None:
    """Compare what ``for_match`` has returned with the runs that it concerns, or else with the game's defaults."""
    game, own = game_catalog.of_config(tables, config), params_of(config)
    runs = {} if game.match_params == () else _concerned(tables, key, config)
    if not runs and _plays_on_default_scale(game, config):
        runs = {"game.yaml": {}}
    among_runs = _differing(game, runs.values()) if game.match_params is None else []
    departures = [
        Departure(
            f"it plays with {_listed(game, names, own)}, but {run} has {_listed(game, names, params)}",
            is_certain=not set(names) <= set(among_runs),
        )
        for run, params in runs.items()
        if (names := _differing(game, (own, params)))
    ]
    return max(departures, key=lambda one: one.is_certain, default=None)


def _plays_on_default_scale(game: Description, config: Mapping[str, Any]) -> bool:
    """Return whether a match has agents that are rated under one name, whatever its parameters. A build is not."""
    agents = _agents_in(config)
    if game.source != BUNDLE or PlanConfig.of(config).promote or "judge" in config or not agents:
        return False
    return len(agents) < 2 or not all(isinstance(agent, str) and agent in builds_of(config) for agent in agents)


def still_rated(found: Departure, variant: str, item: str) -> str:
    """The warning for a match with other conditions whose results are not excluded."""
    doubt = "" if found.is_certain else "if the match uses that, "
    return (
        f"{found.text}, and its results count in the ratings; {doubt}run ringraft elo exclude {variant} --item {item}"
    )


def item_warnings(tables: Tables, new: NewItem) -> list[str]:
    """For an item that was just added or scheduled. A batch repeats them for its similar items, so they have no id."""
    if not new.class_key or new.work_type not in WORK_TYPES:
        return []
    config = unpacked_map(new.config)
    if new.work_type == TRAINING:
        if TrainingConfig.of(config).judge is None or not game_catalog.of_config(tables, config).match_params:
            return []
        config.pop("model", None)
    found = departure(tables, key_of(new), config)
    return [] if found is None else [still_rated(found, new.class_key, "ID")]


def run_warnings(tables: Tables, key: str, config: Mapping[str, Any]) -> list[str]:
    """For a loop or a campaign that was just started or changed: the other conditions that its ratings rest on."""
    game, variant = game_catalog.of_config(tables, config), RunKey.of(key).variant
    own = params_of_run(tables, key)
    own = params_of(config) if own is None or "planner" in config else own
    if not game.match_params:
        return []
    others = {run: params_of_run(tables, run) for run in runs_of(tables, variant) if run != key}
    play = _newest_campaign(tables, key, (GAMES,))
    if play is not None and not play.has_ended:
        others[f"its campaign {play.campaign_id}"] = params_of(unpacked_map(play.order.config))
    warnings = [
        f"its matches play with {_listed(game, names, own)}, but {other} has {_listed(game, names, params)}, and all "
        f"results of {variant} count in the same ratings; {USE_BOARDS}"
        for other, params in others.items()
        if params is not None and (names := _differing(game, (own, params)))
    ]
    return warnings[:1] + _of_last_change(tables, key, game)


def _of_last_change(tables: Tables, key: str, game: Description) -> list[str]:
    loop, made = newest_loop(tables, key), changes.changes_of(tables, key)
    if loop is None or loop.has_ended or not made or made[-1].loop_id != loop.loop_id or not made[-1].newest:
        return []
    used = {changes.PARAMS_PREFIX + name for name in game.match_params or ()}
    if not (found := [one for one in changes.differences_in(made[-1]) if one.name in used]):
        return []
    fix = f"to drop those, let its present matches end, and run ringraft elo exclude {loop.class_key} --until 0s"
    return [f"its matches have changed {changes.text_of(found)}, and the earlier results still count; {fix}"]


def _listed(game: Description, names: Sequence[str], params: Params) -> str:
    values = {**game.params, **params}
    return ", ".join(f"{name}={shown(values.get(name))}" for name in names[:NAMES_SHOWN])
