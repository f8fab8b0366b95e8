"""Fills in the fields that an item's config omits, by reading from the cluster just before the item runs.

An item that names only its game trains on the newest games, evaluates the newest model, or holds a tournament among the
newest models. Every function here can raise ArgumentError and ClientError.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any, Final, NamedTuple

from ringraft.client import ApiError
from ringraft.games.description import Description
from ringraft.games.manifest import TOTALS
from ringraft.games.run_name import players_of
from ringraft.items.endings import ArgumentError
from ringraft.payloads.games import GameConfig, MatchConfig, ModelConfig, TrainingConfig
from ringraft.payloads.plans import PlanConfig
from ringraft.responses.ratings import MatchWorkers
from ringraft.responses.training import Dataset, Game, Loop, Models
from ringraft.run_key import RunKey
from ringraft.state.times import wall_ms_of
from ringraft.training import catalog
from ringraft.training.plan_item import CLUSTER_FIELD, plan_item
from ringraft.training.planners.standing import Standing
from ringraft.worker.executors import Resolved
from ringraft.worker.item import StoredItem
from ringraft.worker.reporting.reports import Cluster

READS_AT_ONCE: Final = 16
"""Maximum number of a plan's dependencies that are read concurrently."""
ROUND_MODELS: Final = 4
"""The number of newest models that play in a tournament item without ``seats``."""
NO_GAMES: Final = "there are no games of {} to train on: add selfplay first, or name files"
NO_MODEL: Final = "no model of {} has been trained: add a training item first, or name the players in the config"


class _Described(NamedTuple):
    agents: Sequence[str]
    has_gate: bool
    trainer_plays: bool = False
    version: int | None = None


async def plan(cluster: Cluster, item: StoredItem) -> Resolved:
    """Fetch the inputs of a planner's item: its finished dependencies, the game's models and gate, and its workers."""
    config, step = item.config, PlanConfig.of(item.config)
    game = catalog.of_plan(config)
    described = await _described(cluster, game, config)
    if described is None:
        raise ArgumentError(catalog.GAME_REMOVED.format(step.board_type))
    items: dict[str, Any] = {}
    names = item.depends_on
    for start in range(0, len(names), READS_AT_ONCE):
        some = names[start : start + READS_AT_ONCE]
        items |= zip(some, await asyncio.gather(*(cluster.get(f"/work/item/{name}") for name in some)), strict=True)
    variant = game.variant(config)
    standing = Standing(has_gate=described.has_gate)
    models: Models | None = await _get(cluster, f"/models/{_key_of(item, variant)}") if variant else None
    if models is not None:
        source = models["games_from"]
        peer: Models | None = await _get(cluster, f"/models/{source}") if source else None
        standing = replace(
            standing,
            earlier=[(row["number"], row["model"]) for row in models["earlier"]],
            trained=models["trained"],
            generation=models["generation"] or 0,
            newest=models["newest_generation"],
            generations=models["generations"],
            choices=models["choices"],
            has_dataset=models["has_dataset"],
            peer=_best(peer),
        )
    workers: MatchWorkers | None = await _get(cluster, f"/elo/workers?config={variant}") if variant else None
    if workers is not None:
        set_aside = {row["node_id"].lower(): wall_ms_of(row["since"]) for row in workers["set_aside"]}
        # A gate would wait long for its check, and without a third worker the games of both would count anyway.
        available = 1 if workers["has_slow_second"] else workers["available"]
        standing = replace(standing, set_aside=set_aside, workers=available)
    query = f"id={step.loop or item.work_id}&consistency=linearizable"
    loop: Loop | None = await _get(cluster, f"/loop/status?{query}") if step.planner == "loop" else None
    if loop is not None and "changes" in loop:
        standing = replace(standing, changes=loop["changes"])
    return Resolved({**config, CLUSTER_FIELD: asdict(standing)}, {"dependencies": items, "best": _best(models)})


async def selfplay(cluster: Cluster, item: StoredItem) -> Resolved:
    """Default ``model`` to the best model, if the game does so. An explicit null means no model."""
    config = item.config
    # A campaign made its item at this claim, and gave it the best model if there was one.
    is_current = item.campaign is not None and not item.history
    if "model" not in config and not is_current and _game_of(item).items_take_best:
        config = {**config, **ModelConfig.fields(model=_best(await _models(cluster, item)))}
    return Resolved(_without_null(config))


async def training(cluster: Cluster, item: StoredItem) -> Resolved:
    """Default ``files`` to the newest games and ``model`` to the best model.

    An item that lists ``files`` gets a default model only if the game's items take the best one. So does an item
    with a window, whose files the worker provides. The dataset's totals are added. A loop's training has neither
    files nor a window if its trainer plays its own games.

    With a trainer's state, ``model`` becomes the model that was left with that state, and the other ``best_model``.
    """
    config, window = item.config, item.window
    if item.is_of_loop and item.game:
        config = {**TrainingConfig.fields(files=None), **config}
    if ("files" not in config and not window) or ("model" not in config and _game_of(item).items_take_best):
        models = await _models(cluster, item)
        files = None if models is None else models["files"]
        config = {**TrainingConfig.fields(files=files, model=_best(models)), **config}
    if window:
        config = {**config, **TrainingConfig.fields(files=None)}
    elif not TrainingConfig.of(config).files:
        if not await _trainer_plays(cluster, item):
            raise ArgumentError(NO_GAMES.format(_key_of(item)))
        config = {**config, **TrainingConfig.fields(files=None)}
    elif item.game:
        dataset: Dataset | None = await _get(cluster, f"/datasets/{_key_of(item)}")
        window = None if dataset is None else dataset["window"]
    if item.game and item.has_state:
        best = TrainingConfig.of(config).model
        model = await _model_of_state(cluster, item) or best
        config = {**config, **TrainingConfig.fields(model=model, best_model=best)}
    return Resolved(_without_null({**config, **{name: window.get(name) if window else None for name in TOTALS}}))


async def _model_of_state(cluster: Cluster, item: StoredItem) -> str | None:
    """Return None for an imported state without a model. If the state changes later, the training will not count."""
    dataset: Dataset | None = await _get(cluster, f"/datasets/{_key_of(item)}")
    return None if dataset is None or dataset["state"] is None else dataset["state"].get("model")


async def _trainer_plays(cluster: Cluster, item: StoredItem) -> bool:
    """Whether a training needs no games. The cluster describes only the current version, so a loop knows better."""
    game = await _described(cluster, _game_of(item), item.config)
    if item.is_of_loop and item.game and (game is None or item.game["version"] != game.version):
        return True
    return game is not None and game.trainer_plays


async def evaluation(cluster: Cluster, item: StoredItem) -> Resolved:
    """Default the candidate to the newest model, and the opponent to the best model."""
    config = item.config
    if "candidate" in config and "opponent" in config:
        return Resolved(config)
    models, match = await _models(cluster, item), MatchConfig.of(config)
    newest_first = [*reversed(_trained(models)), _best(models)]
    candidate = match.candidate or next(filter(None, newest_first), None)
    if candidate is None:
        raise ArgumentError(NO_MODEL.format(_variant_of(item)))
    # If the newest model is the best, it plays the previous model. The first model plays the game's first agent.
    rivals = (_best(models), *newest_first, *await _agents(cluster, _game_of(item), config))
    opponent = match.opponent or next((each for each in rivals if each and each != candidate), None)
    if opponent is None:
        raise ArgumentError(f"there is no default opponent for {candidate}: set opponent in the config")
    return Resolved({**config, **MatchConfig.fields(candidate=candidate, opponent=opponent)})


async def tournament(cluster: Cluster, item: StoredItem) -> Resolved:
    """Turn a tournament item without ``seats`` into a round robin among the newest models.

    Such an item plays no game. It adds the item that plans the tournament, and completes with that item's id.
    """
    config = item.config
    if "seats" in config:
        return Resolved(config)
    models = await _models(cluster, item)
    newest = [model for model in (*_trained(models)[-ROUND_MODELS:], _best(models)) if model]
    if not newest:
        raise ArgumentError(NO_MODEL.format(_variant_of(item)))
    agents, players = list(dict.fromkeys(newest)), players_of(_variant_of(item))
    agents += (await _agents(cluster, _game_of(item), config))[: max(0, players - len(agents))]
    if len(agents) < players:
        raise ArgumentError(
            f"{len(agents)} models and agents are too few for {players} players: train more models first"
        )
    fields = {**config, **PlanConfig.fields(planner="tournament", agents=agents, requirements=item.requirements)}
    name = f"tournament-{item.token:x}"
    then = plan_item(name, name, _without_null({**_game_of(item).plan_fields, **fields}))
    return Resolved(config, completion={"result": {"tournament": name, "agents": agents}, "then": then})


def _without_null(config: Mapping[str, Any]) -> dict[str, Any]:
    """Drop null fields, since executors read a missing ``model`` as no model. Keep ``judge``, where null means off."""
    return {name: value for name, value in config.items() if value is not None or name == "judge"}


def _variant(game: Description, config: Mapping[str, Any]) -> str:
    variant = game.variant(config)
    if not variant:
        raise ArgumentError(f"board_type {config.get('board_type')!r} is not a valid game")
    return variant


def _game_of(item: StoredItem) -> Description:
    return catalog.named(GameConfig.of(item.config).board_type, catalog.BUNDLE if item.game else None)


def _variant_of(item: StoredItem) -> str:
    return _variant(_game_of(item), item.config)


def _key_of(item: StoredItem, variant: str = "") -> str:
    """The key of the item's dataset and models."""
    return item.game_dataset["dataset"] if item.game_dataset else variant or _variant_of(item)


async def _models(cluster: Cluster, item: StoredItem) -> Models | None:
    """Fetch the models and the newest self-play files of the item's game. None before its first self-play."""
    models: Models | None = await _get(cluster, f"/models/{_key_of(item)}")
    return models


def _best(models: Models | None) -> str | None:
    return None if models is None else models["model"]


def _trained(models: Models | None) -> list[str]:
    return [] if models is None else models["trained"]


async def _agents(cluster: Cluster, game: Description, config: Mapping[str, Any]) -> list[str]:
    described = await _described(cluster, game, config)
    return [] if described is None else list(described.agents)


async def _described(cluster: Cluster, game: Description, config: Mapping[str, Any]) -> _Described | None:
    """Return the game's agents and gate, from the cluster if the description lacks them. None for a removed game."""
    if game.agents:
        return _Described(game.agents, game.gate)
    current: Game | None = await _get(cluster, f"/games/{RunKey(_variant(game, config)).board_type}")
    # A built-in game of the same name can take the place of a removed one.
    if current is None or current["source"] != game.source:
        return None
    return _Described(current["agents"], current["gate"], current["trainer_plays"], current["version"])


async def _get(cluster: Cluster, path: str) -> Any:
    """GET ``path`` from the cluster. Return None for a 404."""
    try:
        return await cluster.get(path)
    except ApiError as error:
        if error.status == 404:
            return None
        raise
