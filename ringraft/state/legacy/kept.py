"""Version 8: the timer that frees a training which is kept for its trainer."""

from __future__ import annotations

from dataclasses import replace

from ringraft.state.queue.records import Item
from ringraft.state.queue.scheduling.kept import freed, is_well
from ringraft.state.queue.tables import QueueTables

CHECK_MS = 5_000
"""How often a kept item checks whether its worker is still worth waiting for."""
IDLE_CHECKS_MAX = 6
"""A worker that has no brief work to finish at this many checks in a row is not going to claim the item soon."""
WAIT_MS_MAX = 1_800_000
"""The longest wait for a busy worker. That is three times as long as a campaign's item takes by default."""


def first_check(tables: QueueTables, log_ms: int) -> int:
    """When the timer first fires; 0 in later versions, which have none."""
    return log_ms + CHECK_MS if tables.version == 8 else 0


def checked(tables: QueueTables, item: Item, log_ms: int) -> Item:
    """Fire the timer of a kept item. A variant's items of other types are brief; any other may run for days."""
    retries, shape = item.spec.retries, item.spec.shape
    assert retries is not None
    held = [tables.items[name].spec.shape for name in tables.indexes.leases.get(retries.kept_for, ())]
    is_finishing = bool(held) and all(other.variant and other.work_type != shape.work_type for other in held)
    idle_checks = 0 if is_finishing else retries.idle_checks + 1
    is_overdue = idle_checks >= IDLE_CHECKS_MAX or log_ms - retries.since_log_ms >= WAIT_MS_MAX
    if is_overdue or not is_well(tables, shape, retries.kept_for):
        return freed(item)
    timed = replace(retries, check_log_ms=log_ms + CHECK_MS, idle_checks=idle_checks)
    return item._replace(spec=replace(item.spec, retries=timed))
