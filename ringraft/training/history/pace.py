"""What slows a loop down: the stage that the others wait for, and the stops of its engines."""

from __future__ import annotations

from itertools import pairwise
from statistics import median
from typing import Final

from ringraft.responses.training import EngineStopsRow, LoopEngines, LoopGeneration, LoopPace
from ringraft.state.payloads import unpacked_map
from ringraft.state.records import ACTIVE, LoopRecord, UsageRecord
from ringraft.state.tables import Tables
from ringraft.state.training.campaigns import cycle_of, is_held_back
from ringraft.state.training.decide.loop import STAGES
from ringraft.state.training.loops import campaign_id, live_items

PLAY, TRAIN = STAGES.index("selfplay"), STAGES.index("training")
TRAININGS_READ: Final = 3
"""Their median ignores one training that resumed from a checkpoint, and so looks short."""
GROWTH_MIN: Final = 1.1
"""If a training gets this many times the games of the one before, twice in a row, the trainer is falling behind."""


def engines_view(usage: UsageRecord) -> LoopEngines | None:
    """Return None if no engine of the loop has stopped."""
    if usage.engines is None or not usage.engines.stops:
        return None
    by_cost = sorted(usage.engines.stops, key=lambda stops: -stops.lost_ms)
    lost_ms = sum(stops.lost_ms for stops in by_cost)
    return {
        "stops": sum(stops.count for stops in by_cost),
        "killed": usage.engines.killed,
        "lost_s": lost_ms / 1000,
        "lost_share": round(lost_ms / max(1, lost_ms, usage.busy_ms[PLAY]), 4),
        "causes": [EngineStopsRow(cause=row.cause, count=row.count, lost_s=row.lost_ms / 1000) for row in by_cost],
    }


def pace_view(tables: Tables, loop: LoopRecord) -> LoopPace | None:
    """Return None unless self-play and training run side by side, and both are measured."""
    order, usage = loop.order, tables.loop_usage[loop.loop_id]
    if order is None or loop.state != ACTIVE or order.is_in_lockstep or not (usage.play_marks and usage.attempts_ms):
        return None
    games_before, played_before_ms = usage.play_marks[0]
    games, played_ms = usage.games - games_before, usage.busy_ms[PLAY] - played_before_ms
    trainings_ms = [time_ms for time_ms in usage.attempts_ms[TRAIN] if time_ms > 0][-TRAININGS_READ:]
    if not order.train.games or games < order.train.games or not trainings_ms:
        return None
    training_ms = median(trainings_ms)
    trainer_slots = _games_per_training(loop, order.train.games) * (played_ms / games) / training_ms
    running = (item for item in live_items(tables, loop.loop_id) if item.is_leased and not item.has_exited)
    playing_slots = sum(item.spec.new.work_type == "selfplay" for item in running)
    pace = LoopPace(
        bottleneck="self-play",
        training_s=training_ms / 1000,
        playing_slots=playing_slots,
        trainer_slots=round(trainer_slots, 1),
    )
    cycle = cycle_of(tables, order.train, tables.tallies[campaign_id(order.train)])
    if cycle.waits_for_gate and not cycle.lacks_games:
        pace["bottleneck"] = "gate"
    elif trainer_slots < max(1, playing_slots) or (is_held_back(tables, order.play) and not cycle.lacks_games):
        pace["bottleneck"] = "training"
    return pace


def _games_per_training(loop: LoopRecord, num_games: int) -> float:
    """Return the new games that a training of the recent length stands for.

    A training of a fixed length takes whatever has arrived, so it keeps up only with ``num_games``. If each training
    gets more games than the last, its length depends on them, and those games are its true rate.
    """
    history: list[LoopGeneration] = unpacked_map(loop.report).get("history", ())[-TRAININGS_READ:]
    games = [entry["games"] for entry in history]
    is_growing = all(later >= GROWTH_MIN * earlier for earlier, later in pairwise(games))
    if len(games) == TRAININGS_READ and is_growing:
        return max(num_games, median(games))
    return num_games
