"""Reads the game result that a finished item reports, for the ratings."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import msgspec

from ringraft.games import points
from ringraft.payloads.games import MatchConfig, MatchResult, RecordedConfig
from ringraft.responses.work import WorkItem
from ringraft.state.legacy import ids
from ringraft.state.model import Purpose
from ringraft.state.training.match_counts import is_crash, void_games
from ringraft.state.training.milestones import MILESTONE_PURPOSES
from ringraft.training import catalog
from ringraft.training.ratings import imports
from ringraft.training.ratings.results import RECORDED, WORK_TYPES, GameResult, ResultFields, identity


def results_of(item: WorkItem, finished_wall_ms: int, node_id: str | None = None) -> list[GameResult]:
    """Like ``result_of``, but also for a batch of an import, which has many, and with a match's crashed attempts."""
    config = item["config"]
    if item["work_type"] == RECORDED and isinstance(config, Mapping) and "results" in config:
        return imports.unpack(config, item["work_id"].lower(), finished_wall_ms)
    result = result_of(item, finished_wall_ms, node_id)
    return [] if result is None else [result, *_crashed_attempts(item, result)]


def _crashed_attempts(item: WorkItem, result: GameResult) -> list[GameResult]:
    """Return the void games of each attempt that crashed before a match's result, as those of its own worker."""
    if result.source != "evaluation":
        return []
    crashes = [entry for entry in item["history"] if is_crash(entry["outcome"], entry["reason"])]
    void = replace(result, counts=(0, 0, 0), distinct=None, shared=(), point_sums=points.NO_POINTS, void=result.players)
    return [replace(void, key=f"{result.key}.{number}", node=entry["node_id"]) for number, entry in enumerate(crashes)]


def result_of(item: WorkItem, finished_wall_ms: int, node_id: str | None = None) -> GameResult | None:
    """Return the result that an item reports, which ``node_id`` finished, or None. The item's content is untrusted."""
    work_id, work_type, config = item["work_id"], item["work_type"], item["config"]
    if item["state"] != "COMPLETED" or work_type not in WORK_TYPES or not isinstance(config, Mapping):
        return None
    if work_type == RECORDED:
        # The id derives from the result's name and is never reused.
        recorded = RecordedConfig.of(config)
        fields = ResultFields(
            key=work_id.lower(),
            config=recorded.config,
            work_id=work_id,
            source=work_type,
            at_wall_ms=finished_wall_ms,
            agents=recorded.agents,
            counts=recorded.counts,
            points=recorded.points,
        )
        return GameResult.of_fields(fields)
    game, match, reported = catalog.of_item(item), MatchConfig.of(config), MatchResult.of(item["result"])
    variant = game.variant(config)
    if not variant or not isinstance(item["result"], Mapping) or match.is_tuning:
        return None
    simulations = match.simulations if "simulations" in config else game.defaults.get("match", {}).get("simulations")
    if simulations is not None and not (type(simulations) is int and 0 <= simulations < 10**6):
        return None
    names = match.seats if work_type == "tournament" else _sides(config, match, reported)
    if not isinstance(names, Sequence) or not all(isinstance(name, str) for name in names):
        return None
    fields = ResultFields(
        key=f"{work_id.lower()}@{finished_wall_ms}",
        config=variant,
        work_id=work_id,
        source=work_type,
        at_wall_ms=finished_wall_ms,
        agents=[identity(name, simulations) for name in names],
        node=node_id,
    )
    if work_type == "tournament":
        return GameResult.of_fields(msgspec.structs.replace(fields, points=reported.points))
    counts = [reported.wins, reported.draws, reported.losses]
    finished = sum(count for count in counts if type(count) is int)
    fields = msgspec.structs.replace(
        fields,
        counts=counts,
        distinct=reported.distinct,
        shared=reported.shared,
        point_sums=reported.point_sums,
        void=void_games(item["result"], finished, match.num_games),
        gate=_is_gate(item),
        milestone=_is_of_milestone(item),
    )
    return GameResult.of_fields(fields)


def _sides(config: Mapping[str, Any], match: MatchConfig, reported: MatchResult) -> Sequence[str]:
    """If the config omits the players, they are chosen when the item starts and reported in its result."""
    candidate = match.candidate if "candidate" in config else reported.candidate
    opponent = match.opponent if "opponent" in config else reported.opponent
    return candidate or "", opponent or ""


def _is_gate(item: WorkItem) -> bool:
    if "origin" in item:
        return Purpose(item["origin"]["purpose"]) is Purpose.GATE
    return ids.is_gate(item["work_id"]) and bool(item["parent"]) and "added_by" not in item


def _is_of_milestone(item: WorkItem) -> bool:
    if "origin" not in item:
        return False
    purpose = ids.present_purpose(Purpose(item["origin"]["purpose"]), item["work_id"])
    return "is_milestone" in item["origin"] or purpose in MILESTONE_PURPOSES
