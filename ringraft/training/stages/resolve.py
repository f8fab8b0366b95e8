"""Fills in the fields that an item's config omits, by reading from the cluster just before the item runs.

An item that names only its game trains on the newest games, evaluates the newest model, or holds a tournament among the
newest models. Every function here can raise ArgumentError and ClientError.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import asdict
from typing import Any, Final

from ringraft.base.endings import ArgumentError
from ringraft.base.run_name import players_of
from ringraft.client import ApiError
from ringraft.games.description import Description
from ringraft.games.manifest import TOTALS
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


async def plan(cluster: Cluster, item: StoredItem) -> Resolved:
    """Fetch the inputs of a planner's item: its finished dependencies, the game's models and gate, and its workers."""
    config = item.config
    game = catalog.of_plan(config)
    described = await _described(cluster, game, config)
    if not described:
        raise ArgumentError(catalog.GAME_REMOVED.format(config["board_type"]))
    found: dict[str, Any] = {}
    names = item.depends_on
    for start in range(0, len(names), READS_AT_ONCE):
        some = names[start : start + READS_AT_ONCE]
        found |= zip(some, await asyncio.gather(*(cluster.get(f"/work/item/{name}") for name in some)), strict=True)
    variant = game.variant(config)
    models = await _get(cluster, f"/models/{_key_of(item, variant)}") if variant else {}
    source = models.get("games_from")
    workers = await _get(cluster, f"/elo/workers?config={variant}") if variant else {}
    query = f"id={config.get('loop', item.work_id)}&consistency=linearizable"
    status = await _get(cluster, f"/loop/status?{query}") if config.get("planner") == "loop" else {}
    standing = Standing(
        earlier=[(row["number"], row["model"]) for row in models.get("earlier", ())],
        trained=models.get("trained", ()),
        has_gate=described.get("gate", True),
        generation=models.get("generation") or 0,
        newest=models.get("newest_generation") or 0,
        generations=models.get("generations") or {},
        choices=models.get("choices") or 0,
        has_dataset=models.get("has_dataset", False),
        peer=(await _get(cluster, f"/models/{source}")).get("model") if source else None,
        set_aside={row["node_id"].lower(): wall_ms_of(row["since"]) for row in workers.get("set_aside", ())},
        # A gate would wait long for its check, and without a third worker the games of both would count anyway.
        workers=1 if workers.get("has_slow_second") else workers.get("available"),
        changes=status.get("changes", {}),
    )
    return Resolved({**config, CLUSTER_FIELD: asdict(standing)}, {"dependencies": found, "best": models.get("model")})


async def selfplay(cluster: Cluster, item: StoredItem) -> Resolved:
    """Default ``model`` to the best model, if the game does so. An explicit null means no model."""
    config = item.config
    # A campaign made its item at this claim, and gave it the best model if there was one.
    is_current = item.campaign is not None and not item.history
    if "model" not in config and not is_current and _game_of(item).items_take_best:
        config = {**config, "model": (await _models(cluster, item)).get("model")}
    return Resolved(_without_null(config))


async def training(cluster: Cluster, item: StoredItem) -> Resolved:
    """Default ``files`` to the newest games and ``model`` to the best model.

    An item that lists ``files`` gets a default model only if the game's items take the best one. So does an item
    with a window, whose files the worker provides. The dataset's totals are added. A loop's training has neither
    files nor a window if its trainer plays its own games.
    """
    config, window = item.config, item.window
    if item.is_of_loop and item.game:
        config = {"files": None, **config}
    if ("files" not in config and not window) or ("model" not in config and _game_of(item).items_take_best):
        known = await _models(cluster, item)
        config = {"files": known.get("files"), "model": known.get("model"), **config}
    if window:
        config = {**config, "files": None}
    elif not config["files"]:
        if not await _trainer_plays(cluster, item):
            raise ArgumentError(NO_GAMES.format(_key_of(item)))
        config = {**config, "files": None}
    elif item.game:
        window = (await _get(cluster, f"/datasets/{_key_of(item)}")).get("window")
    return Resolved(_without_null({**config, **{name: (window or {}).get(name) for name in TOTALS}}))


async def _trainer_plays(cluster: Cluster, item: StoredItem) -> bool:
    """Whether a training needs no games. The cluster describes only the current version, so a loop knows better."""
    game = await _described(cluster, _game_of(item), item.config)
    if item.is_of_loop and item.game and item.game["version"] != game.get("version"):
        return True
    return bool(game.get("trainer_plays"))


async def evaluation(cluster: Cluster, item: StoredItem) -> Resolved:
    """Default the candidate to the newest model, and the opponent to the best model."""
    config = item.config
    if "candidate" in config and "opponent" in config:
        return Resolved(config)
    known = await _models(cluster, item)
    newest_first = [*reversed(known.get("trained", ())), known.get("model")]
    candidate = config.get("candidate") or next(filter(None, newest_first), None)
    if candidate is None:
        raise ArgumentError(NO_MODEL.format(_variant_of(item)))
    # If the newest model is the best, it plays the previous model. The first model plays the game's first agent.
    rivals = (known.get("model"), *newest_first, *await _agents(cluster, _game_of(item), config))
    opponent = config.get("opponent") or next((each for each in rivals if each and each != candidate), None)
    if opponent is None:
        raise ArgumentError(f"there is no default opponent for {candidate}: set opponent in the config")
    return Resolved({**config, "candidate": candidate, "opponent": opponent})


async def tournament(cluster: Cluster, item: StoredItem) -> Resolved:
    """Turn a tournament item without ``seats`` into a round robin among the newest models.

    Such an item plays no game. It adds the item that plans the tournament, and completes with that item's id.
    """
    config = item.config
    if "seats" in config:
        return Resolved(config)
    known = await _models(cluster, item)
    models = [each for each in (*known.get("trained", ())[-ROUND_MODELS:], known.get("model")) if each]
    if not models:
        raise ArgumentError(NO_MODEL.format(_variant_of(item)))
    agents, players = list(dict.fromkeys(models)), players_of(_variant_of(item))
    agents += (await _agents(cluster, _game_of(item), config))[: max(0, players - len(agents))]
    if len(agents) < players:
        raise ArgumentError(
            f"{len(agents)} models and agents are too few for {players} players: train more models first"
        )
    fields = {**config, "planner": "tournament", "agents": agents, "requirements": item.requirements}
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
    return catalog.named(item.config.get("board_type"), catalog.BUNDLE if item.game else None)


def _variant_of(item: StoredItem) -> str:
    return _variant(_game_of(item), item.config)


def _key_of(item: StoredItem, variant: str = "") -> str:
    """The key of the item's dataset and models."""
    return item.game_dataset["dataset"] if item.game_dataset else variant or _variant_of(item)


async def _models(cluster: Cluster, item: StoredItem) -> Mapping[str, Any]:
    """Fetch the models and the newest self-play files of the item's game. Empty before its first self-play."""
    return await _get(cluster, f"/models/{_key_of(item)}")


async def _agents(cluster: Cluster, game: Description, config: Mapping[str, Any]) -> list[str]:
    return list((await _described(cluster, game, config)).get("agents", ()))


async def _described(cluster: Cluster, game: Description, config: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the game's agents and gate, from the cluster if the description lacks them. Empty for a removed game."""
    if game.agents:
        return {"agents": game.agents, "gate": game.gate}
    found = await _get(cluster, f"/games/{RunKey(_variant(game, config)).board_type}")
    # A built-in game of the same name can take the place of a removed one.
    return found if found.get("source") == game.source else {}


async def _get(cluster: Cluster, path: str) -> Mapping[str, Any]:
    """GET ``path`` from the cluster. Return an empty mapping for a 404."""
    try:
        found: Mapping[str, Any] = await cluster.get(path)
    except ApiError as error:
        if error.status == 404:
            return {}
        raise
    return found
