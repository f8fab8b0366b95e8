"""Counts how often a loop's engines ended, why, and what that cost.

A stop loses the games in flight, and the next engine needs a *warm-up* until its first games. So each stop is charged
one warm-up: its own if the worker reports it, and otherwise the loop's last one.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from ringraft.payloads.games import SelfplayResult
from ringraft.state.model import COMPLETED, RUNNING, WorkState
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.records import Item
from ringraft.state.training.records import EngineStops, EngineUsage
from ringraft.state.training.totals import TOTAL_MAX

ENGINE_STOPS_SINCE = 13
CAUSES_MAX = 16
"""Further causes count as ``OTHER``. Workers report them as text."""
CAUSE_CHARS_MAX = 100
WARM_UP_MS_MAX = 86_400_000
MOVED_PREFIX = "its slot goes to "
LOST, FAILED, OTHER = "its worker was lost", "it failed", "another cause"
EARLY = "it was stopped before its item had a game"


def count_attempt(usage: EngineUsage, leased: Item, after: Item, wall_ms: int) -> EngineUsage:
    """Return the counts after the end of an attempt at an item of continuous self-play."""
    assert leased.grant is not None
    if after.state is not COMPLETED:
        cause = _cause_without_result(leased, after)
        lost_ms = usage.warm_up_ms
        if cause == EARLY or (cause == FAILED and not lost_ms):
            lost_ms = min(lost_ms or WARM_UP_MS_MAX, max(0, wall_ms - (leased.grant.started_wall_ms or 0)))
        return usage if cause is None else _add_stops(usage, cause, 1, lost_ms)
    assert after.end is not None
    result = unpacked_map(after.end.result)
    engine = result.get("engine")
    if not isinstance(engine, dict):
        return usage
    if (warm_up_ms := warm_up_in(result)) is None:
        warm_up_ms = usage.warm_up_ms
    if SelfplayResult.of(result).games:
        usage = replace(usage, warm_up_ms=warm_up_ms)
    cause = FAILED if engine.get("crashed") else engine.get("stopped")
    if not isinstance(cause, str):
        return usage
    node_id = leased.grant.node_id
    if engine.get("killed"):
        usage = replace(usage, killed=usage.killed + 1, killed_wall_ms=wall_ms)
        usage = replace(usage, killed_item=leased.spec.work_id, killed_node=node_id)
    elif node_id == usage.killed_node:
        usage = replace(usage, killed_item="")
    if cause.startswith(MOVED_PREFIX):
        cause = f"{MOVED_PREFIX}other work"
    return _add_stops(usage, cause[:CAUSE_CHARS_MAX], 1, warm_up_ms)


def take_back_loss(usage: EngineUsage) -> EngineUsage:
    """Return the counts after a worker has reclaimed an expired lease. Its engine has played on."""
    if not any(stops.cause == LOST for stops in usage.stops):
        return usage
    return _add_stops(usage, LOST, -1, -usage.warm_up_ms)


def _cause_without_result(leased: Item, after: Item) -> str | None:
    """Return None if the attempt had no engine, or may have handed it over."""
    assert leased.grant is not None
    if leased.state is not RUNNING:
        return None
    outcome = next((entry.outcome for entry in after.history if entry.token == leased.grant.token), "")
    if outcome == "failed":
        return FAILED
    if outcome == "released" and leased.spec.campaign is None:
        return EARLY
    if leased.has_exited:
        return None
    if after.state is WorkState.CANCELLED:
        return "its item was cancelled"
    return LOST if outcome in ("expired", "superseded") else "its attempt was ended"


def warm_up_in(result: Mapping[str, object]) -> int | None:
    """Return the warm-up that an engine's item has reported, in milliseconds."""
    engine = SelfplayResult.of(result).engine
    warm_up_ms = engine.get("warm_up_ms") if isinstance(engine, dict) else None
    return warm_up_ms if type(warm_up_ms) is int and 0 <= warm_up_ms <= WARM_UP_MS_MAX else None


def _add_stops(usage: EngineUsage, cause: str, count: int, lost_ms: int) -> EngineUsage:
    by_cause = {stops.cause: stops for stops in usage.stops}
    if cause not in by_cause and len(by_cause) >= CAUSES_MAX:
        cause = OTHER
    before = by_cause.get(cause, EngineStops(cause))
    by_cause[cause] = EngineStops(cause, before.count + count, max(0, min(TOTAL_MAX, before.lost_ms + lost_ms)))
    return replace(usage, stops=tuple(stops for stops in by_cause.values() if stops.count))
