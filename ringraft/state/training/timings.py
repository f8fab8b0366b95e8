"""Records *timings*: how long the newest items of loops and campaigns took, by stage and by worker.

These are plain facts, which are in the state so that a new leader has them. ``ringraft.scheduling`` draws the
conclusions.
"""

from __future__ import annotations

import hashlib
from dataclasses import replace
from functools import lru_cache
from typing import Any, NamedTuple

import msgpack

from ringraft.state.legacy import kinds as legacy_kinds
from ringraft.state.matching import WHOLE_GPU, share_of
from ringraft.state.payloads import sha256_of, unpacked_map
from ringraft.state.queue.decision import EntryContext, RecordId
from ringraft.state.queue.records import CopyRecord, Grant, Item
from ringraft.state.training.continuous import games_counted
from ringraft.state.training.datasets import TOTAL_MAX, fixed_window, key_of
from ringraft.state.training.games import TRAINING
from ringraft.state.training.league import LEAGUES_SINCE
from ringraft.state.training.records import PaceRecord, StageRecord, Timing, TimingEnd, TrainingTables
from ringraft.state.training.stage_code import code_of_item, params_of_item

TIMINGS_SINCE = 9
USED_PARAMS_SINCE = 14
"""Since this version, only the parameters that a stage uses make a new kind."""
SELFPLAY = "selfplay"
STAGES = (TRAINING, "evaluation", SELFPLAY)
WORKER_TIMINGS_MAX = 5
STAGE_TIMINGS_MAX = 16
"""The timings of one kind that are kept for a worker, and for a stage."""
KINDS_MAX = 12
"""The kinds in one record. The one that ran longest ago makes room."""
STAGES_MAX = 768
"""The stages with a record: three for each of 256 loops. The one that ran longest ago makes room."""


class Size(NamedTuple):
    """How much work an item is."""

    kind: int
    """A hash of what decides the cost of a game. Only timings of one kind can be compared."""
    games: int
    """The games that it plays or trains on; at least 1."""


def size_of(tables: TrainingTables, item: Item) -> Size:
    """Changed parameters or code make a new kind, because they may change the time by any factor."""
    new = item.spec.new
    bundle = code_of_item(tables, new)
    ignores_changes, has_leagues = legacy_kinds.ignores_changes(tables), tables.version >= LEAGUES_SINCE
    used = params_of_item(tables, new) if tables.version >= USED_PARAMS_SINCE else None
    size = _size_in_config(key_of(new), new.work_type, new.config, bundle, used, ignores_changes, has_leagues)
    if new.work_type != TRAINING:
        return size
    window = fixed_window(new)
    games = 1 if window is None else window.totals.games
    return Size(size.kind, max(1, games))


@lru_cache(maxsize=4096)
def _size_in_config(
    key: str,
    work_type: str,
    packed: bytes,
    bundle: bytes,
    used: tuple[str, ...] | None,
    ignores_changes: bool,
    has_leagues: bool,
) -> Size:
    config = unpacked_map(packed)
    if used is not None and isinstance(params := config.pop("params", None), dict):
        if own := {name: params[name] for name in used if name in params}:
            config["params"] = own
    games = config.pop("num_games", None)
    if type(games) is not int or not 1 <= games <= TOTAL_MAX:
        games = 1
    if has_leagues and work_type in (SELFPLAY, TRAINING) and sha256_of(config.get("opponent")):
        del config["opponent"]  # A league's models cost the same, but a fixed agent may be far slower or faster.
    if work_type == SELFPLAY:
        config |= {"seed": 0, "model": bool(config.get("model"))}
        settings = sorted(config.items(), key=lambda setting: str(setting[0]))
        return Size(_hashed(key, work_type, settings, bundle), games)
    parts: list[object] = [key, work_type]
    if work_type != TRAINING:
        players = [_without_model(config.get(seat)) for seat in ("candidate", "opponent")]
        parts += [players, config.get("simulations")]
    elif has_leagues and "opponent" in config:
        parts.append(config["opponent"])
    if not ignores_changes:
        parts += [config.get("params"), config.get("epochs"), bundle]
    return Size(_hashed(*parts), games)


def _without_model(player: object) -> str:
    """An agent's name, or only a model's search budget, because a timing's models cost the same."""
    name, _, budget = str(player).partition("@")
    return f"@{budget}" if sha256_of(name) else str(player)


def _hashed(*parts: object) -> int:
    return int.from_bytes(hashlib.sha256(msgpack.packb(parts)).digest()[:4], "big")


def shows_speed(tables: TrainingTables, item: Item) -> bool:
    """Return whether a completed item's time was that of its games.

    It was not if the program was stopped or has crashed, or if it is an engine that was still warming up.
    """
    games = games_counted(tables, item)
    if games is None:
        return True
    assert item.end is not None
    result = unpacked_map(item.end.result)
    if not games or not isinstance(engine := result.get("engine"), dict):
        return False
    return engine.get("item") != 1 and engine.keys().isdisjoint(("stopped", "warms_up")) and "warning" not in result


def time_completed(tables: TrainingTables, item: Item, at: EntryContext) -> dict[RecordId, Any]:
    """Return the records of a completed item's timing, for its worker and for its stage."""
    assert item.grant is not None
    timing = _timing_of(tables, item, item.grant, TimingEnd.FINISHED, at)
    if timing is None:
        return {}
    records = _for_worker(tables, item.grant.node_id, timing)
    name = (key_of(item.spec.new), timing.work_type)
    stage = tables.stages.get(name) or StageRecord(*name, runs=())
    records["stage", name] = replace(stage, runs=_with_timing(stage.runs, timing, STAGE_TIMINGS_MAX))
    if name not in tables.stages and len(tables.stages) >= STAGES_MAX:
        _, oldest = min((other.runs[-1].ended_log_ms, key) for key, other in tables.stages.items())
        records["stage", oldest] = None
    return records


def time_beaten(
    tables: TrainingTables, copy: CopyRecord, at: EntryContext, *, has_finished: bool
) -> dict[RecordId, Any]:
    """Return the record of a beaten copy's timing, which counts only for its worker."""
    item = tables.items.get(copy.id)
    if item is None or item.spec.seq != copy.seq or copy.resumed_wall_ms is not None:
        return {}
    end = TimingEnd.STOPPED
    if has_finished:
        end = TimingEnd.OVERTAKEN if copy.was_first else TimingEnd.FINISHED
    timing = _timing_of(tables, item, copy.grant, end, at)
    return {} if timing is None else _for_worker(tables, copy.grant.node_id, timing)


def _timing_of(tables: TrainingTables, item: Item, grant: Grant, end: TimingEnd, at: EntryContext) -> Timing | None:
    new = item.spec.new
    if grant.started_log_ms is None or new.work_type not in STAGES or not new.class_key:
        return None
    node = tables.nodes.get(grant.node_id.lower())
    share = WHOLE_GPU if node is None else share_of(new.requirements, node.capabilities, node.slots)
    kind, games = size_of(tables, item)
    games = min(TOTAL_MAX, games_counted(tables, item) or games)
    took_ms = max(1, _engine_ms(tables, item, games) or at.log_ms - grant.started_log_ms)
    return Timing(new.class_key, new.work_type, kind, games, took_ms, max(1, share), at.log_ms, end)


def _engine_ms(tables: TrainingTables, item: Item, games: int) -> int:
    """Return the time of so many games at an engine's mean rate, or 0. Long games end in waves, not in each item."""
    engine = unpacked_map(item.end.result).get("engine") if item.end and games_counted(tables, item) else None
    game_us = engine.get("game_us") if isinstance(engine, dict) else None
    return min(TOTAL_MAX, games * game_us // 1000) if type(game_us) is int and game_us > 0 else 0


def _for_worker(tables: TrainingTables, node_id: str, timing: Timing) -> dict[RecordId, Any]:
    known = tables.paces.get(node_id.lower())
    if known is None and len(tables.paces) >= tables.limits.nodes_max:
        return {}
    record = known or PaceRecord(node_id, ())
    timings = _with_timing(record.runs, timing, WORKER_TIMINGS_MAX)
    return {("pace", node_id.lower()): replace(record, runs=timings, times=(), late=())}


def _with_timing(timings: tuple[Timing, ...], new: Timing, alike_max: int) -> tuple[Timing, ...]:
    """Return the timings with a new one. Those of one kind stay together, and its kind comes last."""
    other_kinds = list(dict.fromkeys(timing.kind for timing in timings if timing.kind != new.kind))[1 - KINDS_MAX :]
    others = [timing for timing in timings if timing.kind in other_kinds]
    alike = [timing for timing in timings if timing.kind == new.kind]
    return (*others, *alike[1 - alike_max :], new)
