"""Says in words what a game's item does, for lists in which its config would be noise.

Any submitter can write a config, so each of its fields may be missing or of any type.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from ringraft.games.work_types import STAGE_NAMES
from ringraft.payloads.plans import PlanConfig
from ringraft.run_key import RunKey
from ringraft.state.model import Purpose
from ringraft.state.payloads import sha256_of, unpacked_map
from ringraft.state.records import Item
from ringraft.state.tables import Tables
from ringraft.state.training import generations
from ringraft.training.plan_item import WORK_TYPE as PLAN_TYPE

MATCH_NAMES: Final = {
    Purpose.GATE: "Gate",
    Purpose.RATING: "Rating match",
    Purpose.MILESTONE: "Milestone",
    Purpose.FINAL: "Final match",
}
PLAN_NAMES: Final = {
    "loop": "loop",
    "gauntlet": "gauntlet",
    "tournament": "tournament",
    "cmaes": "search",
    "spsa": "tuning",
}
HASH_CHARS: Final = 8


def describe_run(item: Item) -> str | None:
    """Return the item's run as a user types it, such as ``nim:wide``. None if it is no stage or step of a game."""
    new, config = item.spec.new, unpacked_map(item.spec.new.config)
    game, players = config.get("board_type"), (plan := PlanConfig.of(config)).num_players
    if new.work_type not in (*STAGE_NAMES, PLAN_TYPE) or not isinstance(game, str):
        return None
    if isinstance(players, int) and players > 2:
        game = RunKey.join_players(game, players)
    return RunKey.join(game, plan.name if new.work_type == PLAN_TYPE else new.experiment)


def describe_item(tables: Tables, item: Item) -> str | None:
    """Return a line such as ``Gate: generation 4 against generation 3, 20 games · nim``, or None as above."""
    run = describe_run(item)
    if run is None:
        return None
    config = unpacked_map(item.spec.new.config)
    text, games = _activity(tables, item, config), PlanConfig.of(config).num_games
    if isinstance(games, int) and item.spec.new.work_type != PLAN_TYPE:
        text += ", 1 game" if games == 1 else f", {games:,} games"
    return f"{text} · {run}"


def _activity(tables: Tables, item: Item, config: Mapping[str, Any]) -> str:
    new = item.spec.new
    key = RunKey.join(new.class_key, new.experiment)
    model, candidate, opponent = (_agent(tables, key, config.get(name)) for name in ("model", "candidate", "opponent"))
    against = f" against {opponent}" if opponent and opponent != model else ""
    match new.work_type:
        case "selfplay":
            return f"Self-play by {model}{against}" if model else f"Self-play{against}"
        case "training" if new.origin is not None and new.origin.generation:
            return f"Training of generation {new.origin.generation}{against}"
        case "training":
            return f"Training{against}"
        case "evaluation":
            kind = "Match" if new.origin is None else MATCH_NAMES.get(new.origin.purpose, "Match")
            return f"{kind}: {candidate or 'the newest model'} against {opponent or 'the best model'}"
        case "tournament" if isinstance(seats := config.get("seats"), list):
            return "Tournament: " + " against ".join(_agent(tables, key, seat) for seat in seats)
        case "tournament":
            return "Tournament"
        case "cmaes":
            return "Test of a candidate's weights"
    return f"Next step of the {PLAN_NAMES.get(str(PlanConfig.of(config).planner), 'plan')}"


def _agent(tables: Tables, key: str, agent: object) -> str:
    """Name a model by its generation in the run ``key``, or else by its hash. Empty if there is no agent."""
    if not isinstance(agent, str):
        return ""
    name, _, simulations = agent.partition("@")
    model = sha256_of(name)
    if model is None:
        return agent
    number = generations.number_of(tables, key, model)
    name = f"generation {number}" if number else f"model {name[:HASH_CHARS]}"
    return f"{name} at {simulations} simulations" if simulations else name
