"""How long a training waits for the worker that has its games and its state (``state.training.placement``)."""

from __future__ import annotations

from typing import Final

from ringraft.scheduling import setups
from ringraft.scheduling.preemption import RoomSearch
from ringraft.scheduling.queues import Queue
from ringraft.scheduling.room import Length
from ringraft.scheduling.snapshot import Snapshot
from ringraft.state.queue.scheduling.kept import is_well
from ringraft.state.records import QueueKey, ShapeKey
from ringraft.state.tables import Tables
from ringraft.state.training.datasets import key_of
from ringraft.state.training.games import TRAINING
from ringraft.state.training.placement import trainer_for, trainer_of_item

UNREADY_MS_MAX: Final = 30_000
"""The wait for a trainer that has room and does not claim, or that runs something long."""
WAIT_MS_MAX: Final = 1_800_000
"""The longest wait for a busy trainer. That is three times as long as a campaign's item takes by default."""


def bind_trainings(snapshot: Snapshot) -> dict[QueueKey, int]:
    """Set ``only_worker`` of the trainings that wait for their trainers. Return ``trainer_unready_since_ms``."""
    unready_since_ms, log_ms = {}, snapshot.log_ms
    for key, queue in snapshot.queues.items():
        trainer = _trainer_of(snapshot.tables, queue) if key.shape.work_type == TRAINING else None
        if trainer is None or log_ms - queue.since_log_ms >= WAIT_MS_MAX:
            continue
        if not snapshot.fleet[trainer].suits(queue) or _is_behind_in_setup(snapshot.tables, key.shape, trainer):
            continue
        if not _is_making_room(snapshot, queue, trainer):
            unready_since_ms[key] = snapshot.memory.trainer_unready_since_ms.get(key, log_ms)
        is_elsewhere = any(hold.queue is queue and trainer not in hold.reservation.workers for hold in snapshot.holds)
        if log_ms - unready_since_ms.get(key, log_ms) < UNREADY_MS_MAX and not is_elsewhere:
            queue.only_worker = trainer
    return unready_since_ms


def _trainer_of(tables: Tables, queue: Queue) -> str | None:
    if queue.key.campaign:
        return trainer_for(tables, key_of(tables.campaigns[queue.key.campaign].order), queue.key.shape)
    return trainer_of_item(tables, tables.items[queue.first_id])


def _is_making_room(snapshot: Snapshot, queue: Queue, trainer: str) -> bool:
    """Return whether only engines or short items are in the training's way."""
    worker = snapshot.fleet[trainer]
    for hold in worker.holds:
        if hold.queue is queue:
            return hold.reservation.awaits <= Length.SHORT and hold.reservation.free_log_ms is None
    opening = RoomSearch(snapshot, queue).on(worker)
    return opening is not None and (bool(opening.stops) or opening.awaits == Length.SHORT)


def _is_behind_in_setup(tables: Tables, shape: ShapeKey, trainer: str) -> bool:
    """Return whether the trainer is in a setup, and another worker that could run the training is set up."""
    if not setups.is_setting_up(tables, trainer, shape.variant):
        return False
    return any(setups.is_set_up(tables, name, shape.variant) and is_well(tables, shape, name) for name in tables.nodes)
