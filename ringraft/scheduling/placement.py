"""How long a training waits for the worker that has its games and its state (``state.training.placement``)."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ringraft.scheduling import setups
from ringraft.scheduling.slots import is_blocked_by_jobs
from ringraft.state.commands import FreeItem
from ringraft.state.queue.scheduling.kept import freed, is_well
from ringraft.state.records import Item
from ringraft.state.tables import Tables

IDLE_MS_MAX: Final = 30_000
"""A trainer that has had no brief work to finish for this long is not going to claim the training soon."""
WAIT_MS_MAX: Final = 1_800_000
"""The longest wait for a busy trainer. That is three times as long as a campaign's item takes by default."""


def free_trainings(tables: Tables, log_ms: int) -> Iterator[FreeItem]:
    """Open to all workers the trainings whose trainers are not worth waiting for."""
    for trainer, work_ids in sorted(tables.indexes.kept.items()):
        for work_id in sorted(work_ids):
            item = tables.items[work_id]
            if item.is_ready and not _is_worth_waiting(tables, item, trainer, log_ms):
                yield FreeItem(work_id, trainer)


def _is_worth_waiting(tables: Tables, training: Item, trainer: str, log_ms: int) -> bool:
    """Return whether a training stays reserved for its last worker: while that has only short items, or just had."""
    assert training.spec.retries is not None
    since_ms = training.spec.retries.since_log_ms
    if log_ms - since_ms >= WAIT_MS_MAX or not is_well(tables, training.spec.shape, trainer):
        return False
    if _is_behind_in_setup(tables, training, trainer):
        return False
    held = [tables.items[work_id].spec.new for work_id in tables.indexes.leases.get(trainer, ())]
    if held and all(new.class_key and new.work_type != training.spec.new.work_type for new in held):
        return True
    pace = tables.paces.get(trainer)
    # Engines beside a job report all the time, but their reports make no room.
    if pace is not None and pace.runs and not is_blocked_by_jobs(tables, trainer, training.spec.shape):
        since_ms = max(since_ms, pace.runs[-1].ended_log_ms)
    return log_ms - since_ms < IDLE_MS_MAX


def _is_behind_in_setup(tables: Tables, training: Item, trainer: str) -> bool:
    """Return whether the trainer is in a setup, and another worker that could run the training is set up."""
    variant = training.spec.new.class_key
    if not setups.is_setting_up(tables, trainer, variant):
        return False
    shape = freed(training).spec.shape
    return any(setups.is_set_up(tables, worker, variant) and is_well(tables, shape, worker) for worker in tables.nodes)
