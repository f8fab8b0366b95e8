"""Reads the game result that a finished item reports, for the ratings."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from ringraft.games import points
from ringraft.games.arguments import TUNING_FIELD
from ringraft.state.legacy import ids
from ringraft.state.model import Purpose
from ringraft.state.training.match_counts import COUNTS, is_crash, void_games
from ringraft.state.training.milestones import MILESTONE_PURPOSES
from ringraft.training import catalog
from ringraft.training.ratings import imports
from ringraft.training.ratings.results import RECORDED, WORK_TYPES, GameResult, identity


def results_of(item: Mapping[str, Any], finished_wall_ms: int, node_id: str | None = None) -> list[GameResult]:
    """Like ``result_of``, but also for a batch of an import, which has many, and with a match's crashed attempts."""
    config = item.get("config")
    if item.get("work_type") == RECORDED and isinstance(config, Mapping) and "results" in config:
        return imports.unpack(config, str(item["work_id"]).lower(), finished_wall_ms)
    result = result_of(item, finished_wall_ms, node_id)
    return [] if result is None else [result, *_crashed_attempts(item, result)]


def _crashed_attempts(item: Mapping[str, Any], result: GameResult) -> list[GameResult]:
    """Return the void games of each attempt that crashed before a match's result, as those of its own worker."""
    if result.source != "evaluation":
        return []
    crashes = [entry for entry in item.get("history") or () if is_crash(entry["outcome"], entry["reason"])]
    void = replace(result, counts=(0, 0, 0), distinct=None, shared=(), point_sums=points.NO_POINTS, void=result.players)
    return [replace(void, key=f"{result.key}.{number}", node=entry["node_id"]) for number, entry in enumerate(crashes)]


def result_of(item: Mapping[str, Any], finished_wall_ms: int, node_id: str | None = None) -> GameResult | None:
    """Return the result that an item reports, which ``node_id`` finished, or None. The item's content is untrusted."""
    work_type, config, reported = item.get("work_type"), item.get("config"), item.get("result")
    if item.get("state") != "COMPLETED" or work_type not in WORK_TYPES or not isinstance(config, Mapping):
        return None
    work_id = str(item["work_id"])
    row: dict[str, Any] = {"work_id": work_id, "source": work_type, "at_wall_ms": finished_wall_ms}
    if work_type == RECORDED:
        # The id derives from the result's name and is never reused.
        key = work_id.lower()
        return GameResult.of_map({**row, "key": key, **_picked(config, ("config", "agents", "counts", "points"))})
    game = catalog.of_item(item)
    key = game.variant(config)
    if not key or not isinstance(reported, Mapping) or config.get(TUNING_FIELD):
        return None
    row |= {"key": f"{work_id.lower()}@{finished_wall_ms}", "config": key, "node": node_id}
    simulations = config.get("simulations", game.defaults.get("match", {}).get("simulations"))
    if simulations is not None and not (type(simulations) is int and 0 <= simulations < 10**6):
        return None
    if work_type == "tournament":
        names = config.get("seats")
        row["points"] = reported.get("points")
    else:
        # If the config omits the players, they are chosen when the item starts and reported in its result.
        names = [config.get(each, reported.get(each)) for each in ("candidate", "opponent")]
        row["counts"] = [reported.get(each) for each in COUNTS]
        row |= _picked(reported, ("distinct", "shared", points.FIELD))
        finished = sum(count for count in row["counts"] if type(count) is int)
        row["void"] = void_games(reported, finished, config.get("num_games"))
        row["gate"] = _is_gate(item)
        row["milestone"] = _is_of_milestone(item)
    if not isinstance(names, Sequence) or not all(isinstance(name, str) for name in names):
        return None
    return GameResult.of_map({**row, "agents": [identity(name, simulations) for name in names]})


def _is_gate(item: Mapping[str, Any]) -> bool:
    if "origin" in item:
        return bool(item["origin"]["purpose"] == Purpose.GATE)
    is_of_plan = bool(item.get("parent")) and "added_by" not in item
    return is_of_plan and ids.is_gate(item["work_id"])


def _is_of_milestone(item: Mapping[str, Any]) -> bool:
    if "origin" not in item:
        return False
    purpose = ids.present_purpose(Purpose(item["origin"]["purpose"]), item["work_id"])
    return "is_milestone" in item["origin"] or purpose in MILESTONE_PURPOSES


def _picked(config: Mapping[str, Any], names: Sequence[str]) -> dict[str, Any]:
    return {name: config[name] for name in names if name in config}
