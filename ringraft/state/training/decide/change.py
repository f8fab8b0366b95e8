"""Adds to the record of a run's changes, in the entry that changes its settings or its code."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import msgpack

from ringraft.state.cluster.decide import audit
from ringraft.state.queue.decision import EntryContext, RecordId
from ringraft.state.training import generations
from ringraft.state.training.boards import game_of_variant, registered_name
from ringraft.state.training.changes import (
    CHANGES_SINCE,
    Difference,
    changes_of,
    given_settings,
    has_finished,
    named_params,
    stored_text,
)
from ringraft.state.training.datasets import key_of
from ringraft.state.training.games import TRAINING
from ringraft.state.training.records import LoopRecord, RunChange, RunChangesRecord, TrainingTables
from ringraft.state.training.trainers import in_flight

CHANGES_MAX = 100
CHANGES_BYTES_MAX = 32_768
"""Of a run's old and new values. The oldest changes make room, but the newest always stays."""
RUNS_MAX = 512
"""The most runs with a record. The one that has been unchanged longest makes room."""
TRAININGS_MAX = 4
"""The most unfinished trainings that a change lists. A loop has one."""
JOINED_UPLOADS_SINCE = 12

Records = dict[RecordId, Any]


def differences(tables: TrainingTables, loop: LoopRecord, new: Mapping[str, Any]) -> list[Difference]:
    """Compare a loop's ``given_settings`` with ``new`` ones. A parameter that is not given has the game's default."""
    game = game_of_variant(tables, loop.class_key)
    defaults = named_params(game and game.declaration.params)
    old = given_settings(loop)
    found = (
        Difference(name, old.get(name, defaults.get(name)), new.get(name, defaults.get(name)), name in old)
        for name in sorted(old.keys() | new.keys())
    )
    return [one for one in found if one.old != one.new]


def with_settings(
    tables: TrainingTables, loop: LoopRecord, diffs: Sequence[Difference], by: str, at: EntryContext
) -> Records:
    """Record a ``loop set``."""
    if not diffs:
        return {}
    records = _recorded(tables, [loop.key], RunChange(at.wall_ms, by, loop.loop_id, msgpack.packb(diffs)))
    return records | audit.with_loop_set(tables, by, f"{loop.loop_id}: {stored_text(diffs)}", at)


def with_new_loop(tables: TrainingTables, loop: LoopRecord, at: EntryContext) -> Records:
    """Record how a new loop differs from the last one of its run."""
    earlier = newest_loop(tables, loop.key)
    if tables.version < CHANGES_SINCE or earlier is None:
        return {}
    found = differences(tables, earlier, given_settings(loop))
    if not found:
        return {}
    return _recorded(tables, [loop.key], RunChange(at.wall_ms, loop.by, loop.loop_id, msgpack.packb(found)))


def newest_loop(tables: TrainingTables, key: str) -> LoopRecord | None:
    """Return a run's unfinished loop, or else its last."""
    own = (loop for loop in tables.loops.values() if loop.key == key)
    return max(own, key=lambda loop: (not loop.has_ended, loop.created_wall_ms, loop.loop_id), default=None)


def with_version(tables: TrainingTables, name: str, version: int, by: str, at: EntryContext) -> Records:
    """Record a game's other code for its runs that have a loop or a campaign."""
    game = tables.games.get(name)
    if tables.version < CHANGES_SINCE or game is None:
        return {}
    keys = {loop.key for loop in tables.loops.values() if registered_name(tables, loop.class_key) == name}
    for campaign in tables.campaigns.values():
        if campaign.order.work_type == TRAINING and registered_name(tables, campaign.order.class_key) == name:
            keys.add(key_of(campaign.order))
    change = RunChange(at.wall_ms, by, "", msgpack.packb([]), (game.version, version))
    return _recorded(tables, sorted(keys)[:RUNS_MAX], change)


def _recorded(tables: TrainingTables, keys: Sequence[str], change: RunChange) -> Records:
    records: Records = {("run_changes", key): _appended(tables, key, change) for key in keys}
    others = sorted((tables.run_changes[key].changes[-1].wall_ms, key) for key in tables.run_changes.keys() - keys)
    excess = max(0, len(others) + len(keys) - RUNS_MAX)
    return records | {("run_changes", key): None for _, key in others[:excess]}


def _appended(tables: TrainingTables, key: str, change: RunChange) -> RunChangesRecord | None:
    trainings = [item.spec.work_id for item in in_flight(tables, key) if item.spec.new.work_type == TRAINING]
    change = replace(change, newest=generations.newest(tables, key), trainings=tuple(trainings[:TRAININGS_MAX]))
    kept = _joined(tables, key, change)[-CHANGES_MAX:]
    while len(kept) > 1 and sum(len(one.settings) for one in kept) > CHANGES_BYTES_MAX:
        kept = kept[1:]
    return RunChangesRecord(key, kept) if kept else None


def _joined(tables: TrainingTables, key: str, change: RunChange) -> tuple[RunChange, ...]:
    """Return a run's changes with a new one. All uploads since it finished are one, so they displace no real change."""
    earlier = changes_of(tables, key)
    if tables.version < JOINED_UPLOADS_SINCE or not earlier or not has_finished(tables, key):
        return (*earlier, change)
    last, loop = earlier[-1], newest_loop(tables, key)
    is_unused = last.newest == change.newest and (loop is None or last.wall_ms >= loop.changed_wall_ms)
    if not is_unused or last.versions is None or change.versions is None:
        return (*earlier, change)
    old, new = last.versions[0], change.versions[1]
    return earlier[:-1] if old == new else (*earlier[:-1], replace(change, versions=(old, new)))
