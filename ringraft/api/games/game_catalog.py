"""Looks up a game in the cluster's state, and validates a config against its game."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import lru_cache
from typing import Any

import msgpack

from ringraft.base.schema import Fault, nearest, shown
from ringraft.games.arguments import OPPONENT_TYPES
from ringraft.games.description import Description
from ringraft.games.manifest import NO_OPPONENT, Manifest
from ringraft.games.work_types import STAGE_NAMES
from ringraft.state.records import GameRecord
from ringraft.state.tables import Tables
from ringraft.state.training.boards import BOARD_SEPARATOR, game_name, game_named
from ringraft.state.training.datasets import SEPARATOR
from ringraft.state.training.games import has_own_executor, offered_games
from ringraft.training import catalog
from ringraft.training.ratings.results import model_of

NO_SIMULATIONS = "only a match takes that, once game.yaml has match.simulations; add that field, or leave it out"


def description(manifest: Manifest) -> bytes:
    """The part of a game.yaml that is stored in the log. ``registered`` decodes it."""
    tune = manifest.stages.get("tune")
    value: dict[str, Any] = {"players": manifest.players, "stages": list(manifest.stages), "params": manifest.params}
    gate = {} if manifest.gate else {"gate": False}
    if (match := manifest.stages.get("match")) is not None and not match.warm:
        value["match_params"] = [name for name in manifest.params if f"params.{name}" in match.placeholders]
    if match is not None and (used := sorted(match.placeholders & {"agents", "first_game"})):
        value["match_placeholders"] = used
    if manifest.has_state and "model" in manifest.stages["train"].placeholders:
        value["state_with_model"] = True
    if (play := manifest.stages.get("selfplay")) is not None and not play.warm:
        value["play_params"] = [name for name in manifest.params if f"params.{name}" in play.placeholders]
    if match is not None and match.simulations:
        value["takes_simulations"] = True
    if manifest.trainer_plays:
        value["trainer_plays"] = True
    if stages := manifest.opponent_stages:
        value["opponent_types"] = [work_type for work_type in OPPONENT_TYPES if STAGE_NAMES[work_type] in stages]
    if manifest.loop:
        value["loop"] = manifest.loop
    if manifest.boards:
        value["boards"] = {name: board.params for name, board in manifest.boards.items()}
    packed: bytes = msgpack.packb(value | gate | {"weights": None if tune is None else tune.weights})
    return packed


@lru_cache(maxsize=1024)
def registered(record: GameRecord, name: str = "") -> Description:
    """Decode a registered game, or the board of it that ``name`` stands for."""
    value = msgpack.unpackb(record.description)
    boards, params, fixed = value.get("boards", {}), value["params"], frozenset[str]()
    if board := name.removeprefix(record.name).removeprefix(BOARD_SEPARATOR):
        params = params | boards[board]
        fixed = frozenset(each for values in boards.values() for each in values)
    players, stages, weights = (tuple(value[name] or ()) for name in ("players", "stages", "weights"))
    gate, used = value.get("gate", True), tuple(value["match_params"]) if "match_params" in value else None
    game = catalog.registered(
        name or record.name,
        record.agents,
        players,
        stages,
        params,
        weights,
        gate=gate,
        match_params=used,
        fixed_params=fixed,
    )
    if value.get("trainer_plays"):
        game = replace(game, trainer_plays=True, plan_fields={**game.plan_fields, "trainer_plays": True})
    game = replace(game, takes_simulations=value.get("takes_simulations", False))
    game = replace(game, opponent_types=tuple(value.get("opponent_types", ())))
    return replace(game, loop_defaults=value.get("loop", {}), boards=boards)


def find(tables: Tables, name: str, work_types: Iterable[str] = ()) -> Description | None:
    """Look up a game by name.

    A registered game comes first, then a worker's own executor for one of ``work_types``, then the built-in game. A
    worker's own executor does not override the built-in games in ``RESERVED``.
    """
    record = game_named(tables, name)
    if record is not None:
        return registered(record, name)
    if name not in catalog.RESERVED and any(has_own_executor(tables, work_type, name) for work_type in work_types):
        return catalog.named(name, catalog.EXECUTOR)
    return catalog.GAMES.get(name)


def why_unknown(tables: Tables, name: str) -> str:
    """The error message for a game name that is neither registered nor built in."""
    if obstacle := catalog.UNPLAYABLE.get(name):
        return f"the built-in search cannot play OpenSpiel's {name}, because {obstacle}; add a game of your own"
    own_name, _, board = name.partition(BOARD_SEPARATOR)
    if board and (game := tables.games.get(own_name)) is not None:
        fix = f"its boards are {', '.join(game.boards)}" if game.boards else "name its boards in game.yaml"
        return f"{own_name} has no board {shown(board)}; {fix}"
    boards = (f"{game.name}{BOARD_SEPARATOR}{each}" for game in tables.games.values() for each in game.boards)
    near = _nearest_game(name.lower(), frozenset((*tables.games, *boards)), offered_games(tables))
    hint = f"did you mean {near!r}?" if near else "add it with `ringraft game add DIR`;"
    return f"there is no game {shown(name)}; {hint} `ringraft game list` shows the known ones"


@lru_cache(maxsize=1024)
def _nearest_game(name: str, added: frozenset[str], offered: frozenset[str]) -> str | None:
    """The known game whose name is most similar to ``name``.

    The result is cached, because the search is slow and runs for every added item that names an unknown game.
    """
    return nearest(name, sorted({*catalog.GAMES, *added, *offered}))


def of_config(tables: Tables | None, config: Mapping[str, Any]) -> Description:
    """The game that an item's config names. The name may be unknown, missing or invalid."""
    name = config.get("board_type")
    if tables is not None and tables.games and type(name) is str and (record := game_named(tables, name)):
        return registered(record, name)
    return catalog.named(name)


def has_runs_without_board(tables: Tables, name: str) -> bool:
    """Whether a game has been trained under its name alone, before it had boards."""
    keys = [*tables.configs, *tables.lineages, *tables.datasets]
    keys += [loop.key for loop in tables.loops.values() if not loop.has_ended]
    return any(game_name(key.partition(SEPARATOR)[0]) == name for key in keys if key.startswith(f"{name}_"))


def board_type_of(tables: Tables, name: str) -> str:
    """Return the first board for the name of a game that has boards, and any other name as it is.

    A game that was trained before it had boards keeps its name for those runs, which are of no board.
    """
    game = tables.games.get(name)
    if game is None or not game.boards or has_runs_without_board(tables, name):
        return name
    return f"{name}{BOARD_SEPARATOR}{game.boards[0]}"


def variant_with_board(tables: Tables, variant: str) -> str:
    """Like ``board_type_of``, for a variant: ``discs.hex7_3p`` for ``discs_3p``."""
    name = game_name(variant)
    return board_type_of(tables, name) + variant.removeprefix(name)


def with_board(tables: Tables | None, config: dict[str, Any]) -> dict[str, Any]:
    """Return the config with the board that its ``board_type`` stands for."""
    name = config.get("board_type")
    if tables is None or not tables.games or type(name) is not str:
        return config
    board_type = board_type_of(tables, name)
    return config if board_type == name else {**config, "board_type": board_type}


def with_players(tables: Tables | None, config: dict[str, Any]) -> tuple[dict[str, Any], str]:
    """Return the item config, with the game's board and players where an item needs them, and its variant."""
    if "board_type" not in config:
        return config, ""
    config = with_board(tables, config)
    game = of_config(tables, config)
    if not game.item_fields.keys() <= config.keys():
        config = dict(sorted({**game.item_fields, **config}.items()))
    return config, game.variant(config)


def faults_of(game: Description, config: Mapping[str, Any], work_types: Iterable[str], at: str = "") -> list[Fault]:
    """Validate an item config against its game's stages, players, parameters and agents.

    The config must already match its schema. ``at`` is the config's JSON pointer.
    """
    faults = [
        Fault(f"{at}/board_type", f"game {game.name} has no {stage} stage; its stages are {', '.join(game.stages)}")
        for stage in dict.fromkeys(STAGE_NAMES[work_type] for work_type in work_types)
        if stage not in game.stages
    ]
    players, params = config.get("num_players"), config.get("params") or {}
    if game.players and players is not None and players not in game.players:
        counts = " or ".join(map(str, game.players))
        faults.append(Fault(f"{at}/num_players", f"is {players}, but {game.name} is for {counts} players"))
    faults += [Fault(f"{at}/params", why) for why in game.params_faults(players, params)]
    if "opponent" in config and any(each in OPPONENT_TYPES and each not in game.opponent_types for each in work_types):
        faults.append(Fault(f"{at}/opponent", f"has no effect in {game.name}: {NO_OPPONENT}"))
    for member in ("candidate", "opponent", "opponents", "agents", "seats"):
        value = config.get(member)
        for agent in value if isinstance(value, list) else [value]:
            if not isinstance(agent, str) or game.is_agent(agent):
                continue
            model, simulations = model_of(agent)
            if simulations and game.is_agent(model or ""):
                if not game.takes_simulations or not set(work_types).isdisjoint(OPPONENT_TYPES):
                    faults.append(Fault(f"{at}/{member}", f"has @{simulations}, but {NO_SIMULATIONS}"))
            else:
                otherwise = f"give a model's full SHA-256, or one of {', '.join(game.agents)}"
                hint = catalog.hint(agent, game.agents, otherwise)
                faults.append(Fault(f"{at}/{member}", f"{shown(agent)} is not an agent of {game.name}; {hint}"))
    return faults
