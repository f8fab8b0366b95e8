"""Where a training runs: on the machine of the last one, which has the trainer's state and the window.

Any other machine would first download both. The leader decides how long a training waits for that one
(``ringraft.scheduling.plan``). A worker whose copy wins becomes the trainer.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from ringraft.state.legacy.kept import first_check
from ringraft.state.model import COMPLETED, Done
from ringraft.state.queue.decision import Change, Decision, EntryContext, PendingEvent, RecordId
from ringraft.state.queue.records import SCHEDULER_SINCE, Item, ShapeKey
from ringraft.state.queue.scheduling.kept import freed, is_well, kept
from ringraft.state.training.datasets import key_of
from ringraft.state.training.games import TRAINING
from ringraft.state.training.records import TrainingTables

PLACEMENT_SINCE = 8


def trainer_for(tables: TrainingTables, key: str, shape: ShapeKey) -> str | None:
    """The worker (lower-case id) that should run the key's next training; None if any may."""
    dataset = tables.datasets.get(key)
    if dataset is None or not is_well(tables, shape, dataset.trainer):
        return None
    has_failed = any(loop.avoided == dataset.trainer and loop.key == key for loop in tables.loops.values())
    return None if has_failed else dataset.trainer


def trainer_of_item(tables: TrainingTables, item: Item) -> str | None:
    """The worker (lower-case id) that should run a ready item; None if any may."""
    new = item.spec.new
    if new.work_type != TRAINING or (new.span is None and not new.has_state) or new.gang_size:
        return None
    if item.grant is not None or not _may_wait(tables, item):
        return None
    return trainer_for(tables, key_of(new), item.spec.shape)


def placed(tables: TrainingTables, changes: list[Change], _: Sequence[PendingEvent]) -> list[Item]:
    """The trainings on a window or a state that have just got another worker, or become ready for the first time."""
    return [
        new
        for old, new in (changes if tables.version >= PLACEMENT_SINCE else ())
        if new.spec.new.work_type == TRAINING and (new.spec.new.span is not None or new.spec.new.has_state)
        if not new.spec.new.gang_size
        if (new.is_leased and (old is None or _token(old) != _token(new)))
        or (new.state is COMPLETED and old is not None and old.is_leased and _token(old) != _token(new))
        or (new.is_ready and new.grant is None and (old is None or not old.is_ready))
    ]


def _token(item: Item) -> int | None:
    return None if item.grant is None else item.grant.token


def follow(tables: TrainingTables, changed: Item, at: EntryContext) -> Decision | None:
    """Note the worker of a granted training as the trainer. Up to version 12, keep a ready one for the trainer."""
    item, key = tables.items[changed.spec.id], key_of(changed.spec.new)
    if item.grant is not None:
        dataset, name = tables.datasets.get(key), item.grant.node_id.lower()
        if dataset is None or dataset.trainer == name:
            return None
        records: dict[RecordId, Any] = {("dataset", key): replace(dataset, trainer=name)}
        return Decision(Done({}), records=records)
    if tables.version >= SCHEDULER_SINCE:
        return None
    free = freed(item)
    trainer = trainer_for(tables, key, free.spec.shape) if _may_wait(tables, free) else None
    after = free if trainer is None else kept(free, trainer, at.log_ms, first_check(tables, at.log_ms))
    return None if after is item else Decision(Done({}), {item.spec.id: after})


def _may_wait(tables: TrainingTables, item: Item) -> bool:
    """Trainings that were added to run side by side, or whose workers were chosen, are left alone."""
    new = item.spec.new
    if not item.is_ready or new.target_node or new.avoided_nodes:
        return False
    # A kept item has a shape of its own, which must leave room for those of new items.
    if 2 * len(tables.indexes.shapes) >= tables.limits.shapes_max:
        return False
    others = (tables.items[name] for name in tables.indexes.deciding_items[new.class_key, new.experiment])
    return new.has_state or not any(
        other.spec.new.work_type == TRAINING and other.spec.id != item.spec.id and (other.is_ready or other.is_leased)
        for other in others
    )
