"""Stores the leader's reservations and usage (``ringraft.scheduling``), and preempts the jobs that it has named.

A job is preempted when its worker renews its lease. It uses no attempt and keeps its checkpoint. The response tells the
worker to stop it, so there is never a second lease. A gang is preempted as a whole.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from ringraft.state.model import Done, WorkState
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide.checkpoint import with_save_delay
from ringraft.state.queue.decide.item import item_event_data, lease_event_data
from ringraft.state.queue.decide.restarts import has_restarts_left, released
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, decides
from ringraft.state.queue.records import (
    Item,
    LedgerRecord,
    Reservation,
    ReservationsRecord,
)
from ringraft.state.queue.scheduling.policy import is_drained
from ringraft.state.queue.tables import QueueTables

PREEMPTED = "preempted"
"""The outcome of a preempted lease, and the code that its holder receives."""
REPLACED_KINDS = ("gathering", "rest", "place", "reservation", "length")
"""The records of the scheduling rules before version 13."""


@decides(ops.SetReservations)
def set_reservations(tables: QueueTables, op: ops.SetReservations, at: EntryContext) -> Decision:
    known = {reservation.item for reservation in tables.logged_reservations}
    new = [reservation for reservation in op.reservations if reservation.item not in known]
    events = [*_gang_events(tables, "GANG_TIMED_OUT", op.timed_out), *_gang_events(tables, "GANG_GATHERING", new)]
    if not op.reservations and not tables.reservation_lists:
        return Decision(Done({}), events=events)
    record = ReservationsRecord(op.reservations) if op.reservations else None
    return Decision(Done({}), events=events, records={("reservations", ""): record})


def _gang_events(tables: QueueTables, kind: str, reservations: Iterable[Reservation]) -> Iterator[PendingEvent]:
    for reservation in reservations:
        item = tables.item(reservation.item)
        if item is not None and item.is_ready and item.spec.new.gang_size:
            nodes = [tables.nodes[name].node_id if name in tables.nodes else name for name in reservation.workers]
            yield kind, {**item_event_data(item.spec), "size": item.spec.new.gang_size, "nodes": nodes}


@decides(ops.SetUsage)
def set_usage(tables: QueueTables, op: ops.SetUsage, at: EntryContext) -> Decision:
    return Decision(Done({}), records={("ledger", ""): LedgerRecord(op.accounts, op.waits)})


def without_replaced_records(tables: QueueTables, at: EntryContext) -> Decision:
    """The upgrade to version 13. The items keep waiting, and the leader reserves workers for them."""
    return Decision(Done({}), records={(kind, key): None for kind in REPLACED_KINDS for key in tables.by_kind[kind]})


def has_checkpoint(item: Item) -> bool:
    """Whether the item can resume elsewhere: it has a stored checkpoint, or its progress names files."""
    return item.checkpoint is not None or bool(unpacked_map(item.progress).get("files"))


def is_preemptible(item: Item) -> bool:
    """Whether a stop would make room, and the item could go on elsewhere."""
    is_running = item.state is WorkState.RUNNING and not item.has_exited
    return is_running and has_checkpoint(item) and has_restarts_left(item)


def with_preemptions(tables: QueueTables, renewal: Decision, at: EntryContext) -> Decision:
    """Change a renewal so that it preempts the jobs that are named as stops, if their places are still wanted."""
    wanted_by = {
        token: taker
        for reservation in tables.logged_reservations
        if reservation.stops and (taker := _waiting_for(tables, reservation)) is not None
        for token in reservation.stops
    }
    for item in list(renewal.items.values()):
        if item is not None and item.grant is not None and item.grant.token in wanted_by and is_preemptible(item):
            renewal = preempted(tables, renewal, item, wanted_by[item.grant.token], at)
    return renewal


def _waiting_for(tables: QueueTables, reservation: Reservation) -> str | None:
    """Return the item that still wants the room. If its own has taken the room of a later one, that gets this."""
    item, queue = tables.item(reservation.item), reservation.queue
    if queue.shape.work_type in tables.paused or any(is_drained(tables, name) for name in reservation.workers):
        return None  # The leader's next pass ends this reservation.
    if item is None or item.is_ready:
        return reservation.item
    holders = set(item.holders())
    beside = (tables.items[work_id] for name in holders for work_id in tables.indexes.leases.get(name, ()))
    running = {one.grant.token for one in beside if one.grant is not None}
    there = (one for one in tables.logged_reservations if one.queue == queue and holders == set(one.workers))
    if not any(one is not reservation and running.isdisjoint(one.stops) for one in there):
        return None
    ready = tables.indexes.ready_of(queue.shape, queue.source)
    return next((tables.items[work_id].spec.work_id for _, work_id in ready), None)


def preempted(tables: QueueTables, renewal: Decision, victim: Item, waiting: str, at: EntryContext) -> Decision:
    """Change a renewal so that it preempts ``victim`` in favour of ``waiting``."""
    assert victim.grant is not None and isinstance(renewal.outcome, Done)
    back = with_save_delay(released(tables, victim, at, PREEMPTED, f"made room for {waiting}"), at)
    answers = [
        {"work_id": one["work_id"], "ok": False, "code": PREEMPTED} if one["work_id"].lower() == victim.spec.id else one
        for one in renewal.outcome.value["leases"]
    ]
    data = lease_event_data(victim.spec, victim.grant) | {"reason": PREEMPTED, "made_room_for": waiting}
    renewal.outcome = Done({"leases": answers})
    renewal.items = {**renewal.items, victim.spec.id: back}
    renewal.events = (*renewal.events, ("WORK_RELEASED", data))
    return renewal
