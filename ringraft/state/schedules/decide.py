"""Schedules: adding an item repeatedly, once per due time even across leader changes.

The leader computes the times, because replicas may have different time zone databases. A firing names its due time and
the next one, and takes effect only if the schedule is waiting for that due time.
"""

from __future__ import annotations

from dataclasses import replace
from heapq import nsmallest
from typing import Any

from ringraft.bounds import EVERY_MIN_MS, SPAN_MAX_MS
from ringraft.state.model import Done, NewItem, Rejected, WorkState
from ringraft.state.queue.decide.add import NewItems, full
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decide.item import cancelled
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, decides
from ringraft.state.queue.records import SEQS_PER_ENTRY, Item
from ringraft.state.schedules import commands as ops
from ringraft.state.schedules.records import ScheduleOrder, ScheduleRecord, ScheduleTables

OVERLAPS = ("skip", "queue", "cancel", "allow")
WHY_CHARS_MAX = 500


@decides(ops.CreateSchedule)
def create(tables: ScheduleTables, op: ops.CreateSchedule, at: EntryContext) -> Decision | Rejected:
    fault = _fault(op.order)
    if fault is not None:
        return fault
    created_seq = at.index * SEQS_PER_ENTRY + at.added
    schedule_id = op.schedule_id if op.schedule_id is not None else f"s{at.index:x}-{at.added:x}"
    known = tables.schedules.get(schedule_id.lower())
    if known is not None:
        if known.order == op.order:
            return Decision(Done({"status": "exists", "schedule_id": known.schedule_id}))
        return Rejected("conflict", f"a different schedule is named {schedule_id}: delete it, or choose another name")
    if len(tables.schedules) >= tables.limits.schedules_max:
        return full("schedules_max", tables.limits.schedules_max, "schedules")
    # Reject an invalid item now instead of at the first firing.
    planned = NewItems(tables, at, parent=None)
    refused = planned.plan((op.order.item,), ("/item",))
    if refused is not None and refused.code != "queue_full":
        return refused
    record = ScheduleRecord(schedule_id, created_seq, op.order, op.due_wall_ms, at.wall_ms, by=op.by)
    return Decision(
        Done({"status": "created", "schedule_id": schedule_id}),
        events=[("SCHEDULE_CREATED", {"schedule_id": schedule_id})],
        records={("schedule", schedule_id.lower()): record},
        added=1,
        key_lifetime=key_lifetime(tables, at),
    )


def _fault(order: ScheduleOrder) -> Rejected | None:
    faults = []
    if bool(order.cron) == (order.every_ms is not None):
        faults.append(("", "give either cron or every_s"))
    if order.every_ms is not None and not EVERY_MIN_MS <= order.every_ms <= SPAN_MAX_MS:
        message = f"{order.every_ms / 1000} s is not from {EVERY_MIN_MS / 1000} to {SPAN_MAX_MS / 1000} s"
        faults.append(("/every_s", message))
    if order.overlap not in OVERLAPS:
        faults.append(("/overlap", f"{order.overlap} is not one of {', '.join(OVERLAPS)}"))
    if not 0 <= order.catch_up_ms <= SPAN_MAX_MS:
        faults.append(("/catch_up_s", f"{order.catch_up_ms / 1000} s is not from 0 to {SPAN_MAX_MS / 1000} s"))
    if order.item.work_id is not None:
        faults.append(("/item/work_id", "leave it out: each firing creates an item with its own id"))
    return Rejected("invalid_field", faults[0][1], tuple(faults)) if faults else None


@decides(ops.PauseSchedule)
def pause(tables: ScheduleTables, op: ops.PauseSchedule, at: EntryContext) -> Decision | Rejected:
    return _change(tables, op.schedule_id, at, "paused", is_paused=True)


@decides(ops.ResumeSchedule)
def resume(tables: ScheduleTables, op: ops.ResumeSchedule, at: EntryContext) -> Decision | Rejected:
    found = tables.schedules.get(op.schedule_id.lower())
    if found is not None and not found.is_paused:
        answer = Done({"status": "resumed", "schedule_id": found.schedule_id})
        return Decision(answer, key_lifetime=key_lifetime(tables, at))
    return _change(tables, op.schedule_id, at, "resumed", is_paused=False, due_wall_ms=op.due_wall_ms)


def _change(
    tables: ScheduleTables, schedule_id: str, at: EntryContext, status: str, **changes: Any
) -> Decision | Rejected:
    schedule = tables.schedules.get(schedule_id.lower())
    if schedule is None:
        return Rejected("not_found", f"there is no schedule {schedule_id}")
    return Decision(
        Done({"status": status, "schedule_id": schedule.schedule_id}),
        events=[(f"SCHEDULE_{status.upper()}", {"schedule_id": schedule.schedule_id})],
        records={("schedule", schedule_id.lower()): replace(schedule, **changes)},
        key_lifetime=key_lifetime(tables, at),
    )


@decides(ops.DeleteSchedule)
def delete(tables: ScheduleTables, op: ops.DeleteSchedule, at: EntryContext) -> Decision | Rejected:
    found = tables.schedules.get(op.schedule_id.lower())
    if found is None:
        return Rejected("not_found", f"there is no schedule {op.schedule_id}")
    return Decision(
        Done({"status": "deleted", "schedule_id": found.schedule_id}),
        events=[("SCHEDULE_DELETED", {"schedule_id": found.schedule_id})],
        records={("schedule", op.schedule_id.lower()): None},
        key_lifetime=key_lifetime(tables, at),
    )


@decides(ops.FireSchedule)
def fire(tables: ScheduleTables, op: ops.FireSchedule, at: EntryContext) -> Decision | Rejected:
    schedule = tables.schedules.get(op.schedule_id.lower())
    if schedule is None or schedule.born != op.born or schedule.is_paused or schedule.due_wall_ms != op.due_wall_ms:
        return Rejected(
            "conflict", f"{op.schedule_id} is not due at this time: it was already fired, paused or changed"
        )
    if at.wall_ms < op.due_wall_ms:
        message = f"the leader's clock is {op.due_wall_ms - at.wall_ms} ms before the due time"
        return Rejected("conflict", f"{op.schedule_id} is not due: {message}")
    if op.next_wall_ms is not None and op.next_wall_ms <= op.due_wall_ms:
        return Rejected("invalid_field", "a schedule's next due time must be after its current one")
    moved = replace(schedule, due_wall_ms=op.next_wall_ms)
    if at.wall_ms - op.due_wall_ms > schedule.order.catch_up_ms + GRACE_MS:
        return _reported(replace(moved, missed=schedule.missed + 1), "missed", None)
    return _add(tables, moved, at)


@decides(ops.MoveSchedule)
def move(tables: ScheduleTables, op: ops.MoveSchedule, at: EntryContext) -> Decision | Rejected:
    found = tables.schedules.get(op.schedule_id.lower())
    if found is None or (found.born, found.due_wall_ms) != (op.born, op.due_wall_ms):
        return Rejected("conflict", f"{op.schedule_id} is no longer due at this time")
    records = {("schedule", op.schedule_id.lower()): replace(found, due_wall_ms=op.next_wall_ms)}
    return Decision(Done({"status": "moved", "schedule_id": found.schedule_id}), records=records)


GRACE_MS = 60_000
"""A firing may be this late, after an election or on a busy leader, without counting as missed."""


@decides(ops.RunSchedule)
def run(tables: ScheduleTables, op: ops.RunSchedule, at: EntryContext) -> Decision | Rejected:
    found = tables.schedules.get(op.schedule_id.lower())
    if found is None:
        return Rejected("not_found", f"there is no schedule {op.schedule_id}")
    decision = _add(tables, found, at)
    decision.key_lifetime = key_lifetime(tables, at)
    return decision


def _add(tables: ScheduleTables, record: ScheduleRecord, at: EntryContext) -> Decision:
    """Add the schedule's item, subject to its overlap policy. A rejected item is counted and the schedule continues."""
    order, before = record.order, _live(tables, record.last_work_id)
    new: NewItem = order.item
    items: dict[str, Item | None] = {}
    events: list[PendingEvent] = []
    if before is not None:
        # The ``queue`` policy keeps at most one item waiting; a second one would only be late too.
        if order.overlap == "skip" or (order.overlap == "queue" and before.state is WorkState.BLOCKED):
            return _reported(replace(record, skipped=record.skipped + 1), "skipped", None)
        if order.overlap == "queue":
            depends_on = (*new.depends_on, before.spec.work_id)
            new = replace(new, depends_on=depends_on, on_dependency_failure="run")
        elif order.overlap == "cancel":
            # Stored text: "comes again" means that the schedule has fired again.
            items[before.spec.id], event = cancelled(before, at, tables.limits, f"{record.schedule_id} comes again")
            events.append(event)
    planned = NewItems(tables, at, parent=None, author=record.by)
    refused = planned.plan((new,), ("/item",))
    if refused is not None:
        message = refused.detail[:WHY_CHARS_MAX]
        return _reported(replace(record, refused=record.refused + 1, why=message), "refused", None)
    work_id = planned.answers[0]["work_id"]
    fired = replace(record, fired=record.fired + 1, last_wall_ms=at.wall_ms, last_work_id=work_id)
    decision = _reported(fired, "fired", work_id)
    decision.items, decision.added = {**items, **planned.items}, len(planned.items)
    decision.events = [*events, *planned.events, *decision.events]
    return decision


def _live(tables: ScheduleTables, work_id: str | None) -> Item | None:
    item = tables.items.get(work_id.lower()) if work_id is not None else None
    return item if item is not None and item.end is None else None


def _reported(record: ScheduleRecord, status: str, work_id: str | None) -> Decision:
    data = {"schedule_id": record.schedule_id, "work_id": work_id}
    return Decision(
        Done({"status": status, **data}),
        events=[(f"SCHEDULE_{status.upper()}", data)],
        records={("schedule", record.schedule_id.lower()): record},
    )


def page(records: dict[str, Any], cursor: str | None, limit: int) -> tuple[list[Any], str | None]:
    """A page of records by name, and the next cursor."""
    names = nsmallest(limit + 1, (name for name in records if cursor is None or name > cursor))
    following = names[limit - 1] if len(names) > limit else None
    return [records[name] for name in names[:limit]], following
