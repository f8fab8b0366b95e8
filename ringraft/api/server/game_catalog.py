"""Looks up built-in and registered games, and validates a config against its game."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import cache, lru_cache
from typing import Any, Final

import msgpack

from ringraft.base.schema import Checker, Fault, nearest, shown
from ringraft.games.manifest import Manifest
from ringraft.games.work_types import STAGE_NAMES
from ringraft.state.records import GameRecord
from ringraft.state.scheduling.games import has_own_executor, offered_games
from ringraft.state.tables import Tables
from ringraft.training import openspiel
from ringraft.training.boards import AGENT, BOARDS, Board, board, class_key
from ringraft.training.game import BASELINES, BUNDLE, EXECUTOR
from ringraft.training.planners.cmaes import BUILT_IN_GAME

BUILT_IN: Final = "built_in"
RESERVED: Final = frozenset({*BOARDS, "maedn"})
"""Names that a registered game cannot use, because existing clusters have models and ratings under them."""
MODEL: Final = re.compile(r"[0-9a-f]{64}")
_is_built_in_agent = Checker(AGENT).accepts


@dataclass(frozen=True, slots=True)
class GameInfo:
    """The properties of a game that requests are validated against."""

    name: str
    source: str
    players: tuple[int, ...] = ()
    """The allowed numbers of players, the default first. Empty if only a worker's own executor knows the game."""
    stages: tuple[str, ...] = ()
    agents: tuple[str, ...] = ()
    params: Mapping[str, Any] = field(default_factory=dict)
    weights: tuple[float, ...] | None = None
    """The initial weights of the ``tune`` stage."""


def description(manifest: Manifest) -> bytes:
    """The part of a game.yaml that is stored in the log. ``registered`` decodes it."""
    tune = manifest.stages.get("tune")
    value = {"players": manifest.players, "stages": list(manifest.stages), "params": manifest.params}
    packed: bytes = msgpack.packb(value | {"weights": None if tune is None else tune.weights})
    return packed


@lru_cache(maxsize=256)
def registered(record: GameRecord) -> GameInfo:
    """Decode a registered game."""
    value = msgpack.unpackb(record.description)
    weights = tuple(value["weights"]) if value["weights"] else None
    players, stages = tuple(value["players"]), tuple(value["stages"])
    return GameInfo(record.name, BUNDLE, players, stages, record.agents, value["params"], weights)


@cache
def built_in() -> Mapping[str, GameInfo]:
    """The built-in games by name. A worker needs the extra ``ringraft[selfplay]`` to play them."""
    facts: dict[str, tuple[tuple[int, ...], Mapping[str, Any]]] = {
        **{name: ((each.players,), {}) for name, each in BOARDS.items()},
        **{name: (each.players, each.params) for name, each in openspiel.playable().items()},
    }
    stages = ("selfplay", "train", "match")
    return {
        name: GameInfo(
            name, BUILT_IN, players, (*stages, "tune") if name == BUILT_IN_GAME else stages, BASELINES, params
        )
        for name, (players, params) in facts.items()
    }


def find(tables: Tables, name: str, work_types: Iterable[str] = ()) -> GameInfo | None:
    """Look up a game by name.

    A registered game comes first, then a worker's own executor for one of ``work_types``, then the built-in game. A
    worker's own executor does not override the built-in games in ``RESERVED``.
    """
    record = tables.games.get(name)
    if record is not None:
        return registered(record)
    if name not in RESERVED and any(has_own_executor(tables, work_type, name) for work_type in work_types):
        return GameInfo(name, EXECUTOR)
    return built_in().get(name)


def why_unknown(tables: Tables, name: str) -> str:
    """The error message for a game name that is neither registered nor built in."""
    obstacle = openspiel.catalog().get(name)
    if isinstance(obstacle, str):
        return f"the built-in search cannot play OpenSpiel's {name}, because {obstacle}; add a game of your own"
    near = _nearest_game(name.lower(), frozenset(tables.games), offered_games(tables))
    hint = f"did you mean {near!r}?" if near else "add it with `ringraft game add DIR`;"
    return f"there is no game {shown(name)}; {hint} `ringraft game list` shows the known ones"


@lru_cache(maxsize=1024)
def _nearest_game(name: str, added: frozenset[str], offered: frozenset[str]) -> str | None:
    """The known game whose name is most similar to ``name``.

    The result is cached, because the search is slow and runs for every added item that names an unknown game.
    """
    return nearest(name, sorted({*built_in(), *added, *offered}))


def with_players(tables: Tables | None, config: dict[str, Any]) -> tuple[dict[str, Any], str]:
    """Return the item config and the key of its game and player count, such as ``hex8_2p``.

    ``num_players`` is filled in for a registered game whose default is not two players.
    """
    name = config.get("board_type")
    record = tables.games.get(name) if tables is not None and tables.games and type(name) is str else None
    if record is not None and "num_players" not in config and (default := registered(record).players[0]) != 2:
        config = dict(sorted({**config, "num_players": default}.items()))
    return config, class_key(config, is_registered=record is not None)


def faults_of(game: GameInfo, config: Mapping[str, Any], work_types: Iterable[str], at: str = "") -> list[Fault]:
    """Validate an item config against its game's stages, players, parameters and agents.

    The config must already match its schema. ``at`` is the config's JSON pointer.
    """
    if game.source == EXECUTOR:
        return []
    faults = [
        Fault(f"{at}/board_type", f"game {game.name} has no {stage} stage; its stages are {', '.join(game.stages)}")
        for stage in dict.fromkeys(STAGE_NAMES[work_type] for work_type in work_types)
        if stage not in game.stages
    ]
    players, params = config.get("num_players"), config.get("params") or {}
    if players is not None and players not in game.players:
        counts = " or ".join(map(str, game.players))
        faults.append(Fault(f"{at}/num_players", f"is {players}, but {game.name} is for {counts} players"))
    elif game.source == BUILT_IN and not isinstance(why := board(game.name, players, params), Board):
        faults.append(Fault(f"{at}/params", why.removeprefix("params").lstrip(":. ")))
    for name in params if game.source == BUNDLE else ():
        if name not in game.params:
            hint = _hint(name, game.params, "declare it under params in game.yaml")
            faults.append(Fault(f"{at}/params", f"{game.name} has no parameter {shown(name)}; {hint}"))
    for member in ("candidate", "opponent", "opponents", "agents", "seats"):
        value = config.get(member)
        for agent in value if isinstance(value, list) else [value]:
            if isinstance(agent, str) and not _is_agent(game, agent):
                hint = _hint(agent, game.agents, f"give a model's full SHA-256, or one of {', '.join(game.agents)}")
                faults.append(Fault(f"{at}/{member}", f"{shown(agent)} is not an agent of {game.name}; {hint}"))
    return faults


def _is_agent(game: GameInfo, agent: str) -> bool:
    if game.source == BUILT_IN:
        return _is_built_in_agent(agent)
    return agent in game.agents or MODEL.fullmatch(agent) is not None


def _hint(name: str, known: Iterable[str], otherwise: str) -> str:
    near = nearest(name, known)
    return f"did you mean {near!r}?" if near else otherwise
