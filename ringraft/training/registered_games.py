"""Decodes a version of a registered game, and validates a config against a game."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import lru_cache
from typing import Any

import msgpack

from ringraft.base.schema import Fault, shown
from ringraft.games.arguments import OPPONENT_TYPES
from ringraft.games.description import Description
from ringraft.games.manifest import NO_OPPONENT
from ringraft.games.work_types import STAGE_NAMES
from ringraft.state.records import GameRecord
from ringraft.state.training.boards import BOARD_SEPARATOR
from ringraft.training import catalog
from ringraft.training.ratings.results import model_of

NO_SIMULATIONS = "only a match takes that, once game.yaml has match.simulations; add that field, or leave it out"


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
