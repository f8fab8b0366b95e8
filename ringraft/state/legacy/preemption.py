"""Up to version 12: a running item with a checkpoint makes room for a waiting item of higher priority.

Preemption is off unless ``preempt_margin`` is set. It happens when a worker renews its leases. If a waiting item's
priority is higher by the margin, the lowest-priority item that blocks it and has a checkpoint is requeued. That item
uses no attempt and keeps its progress. The response to the renewal tells the worker to stop it, so there is never a
second lease.

With fair-share scheduling the worker's next claim could return anything, even the preempted item. So the state holds a
preemption reservation (``PlaceRecord``): that claim gets the waiting item, unless another worker took it first.

A gang needs several workers. Each worker with lower-priority work first records a planned preemption. It carries that
out once every other member is free or has planned one too (see ``gang_offers``). A running gang is preempted as a
whole, and only after single-worker items.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from ringraft.state.legacy.gang_offers import OFFER_MS, is_free, valid_offers, valid_planned_preemptions
from ringraft.state.legacy.gangs import (
    gang_reservation_events,
    offer,
    open_gang_reservation,
    withdraw,
)
from ringraft.state.model import TOKENS_PER_ENTRY, Done, WorkState
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide.gang import grant_key_lifetime
from ringraft.state.queue.decide.item import lease_event_data
from ringraft.state.queue.decide.reservations import is_preemptible, preempted
from ringraft.state.queue.decide.workers import postpone_expiry
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, RecordId
from ringraft.state.queue.records import Grant, Item, NodeRecord, PlaceRecord, PlannedPreemption, class_of_shape
from ringraft.state.queue.scheduling.policy import (
    FreeCapacity,
    after_grant,
    can_form,
    cooldown_until,
    current_gang_reservation,
    has_room,
    is_binding,
    is_drained,
    is_quarantined,
    offered_classes,
    worker_refused_because,
    yields_to_others,
)
from ringraft.state.queue.scheduling.suspension import suspension_of
from ringraft.state.queue.storage.indexes import priority_at
from ringraft.state.queue.tables import QueueTables

RESERVATION_MS = 60_000
"""How long a preemption reservation lasts: longer than a worker needs to stop a process and claim again."""

RESERVATIONS_MAX = 64
"""The most preemption reservations at once."""

PREEMPT_AFTER_MS = 10_000
"""An item must wait this long before it preempts, because an idle worker may still claim it."""


def preemptible(renewed: Iterable[Item | None]) -> list[Item]:
    """The running items that have a checkpoint, lowest priority first; gangs after single-worker items."""
    running = [one for one in renewed if one is not None and is_preemptible(one)]
    return sorted(running, key=lambda one: (one.priority, one.spec.shape.gang_size, -one.spec.seq))


def yields_to(tables: QueueTables, node: NodeRecord, item: Item, other: Item) -> bool:
    """Whether ``other``'s priority is higher by ``preempt_margin``, and it fits on the node once ``item`` stops."""
    if other.priority < item.priority + tables.limits.preempt_margin:
        return False
    spare = FreeCapacity(tables, node.node_id.lower(), node.capabilities)
    spare.give_back(item)
    has_type = other.spec.shape.work_type == item.spec.shape.work_type or has_room(
        tables, spare.node_id, other.spec.shape.work_type
    )
    return has_type and spare.has(other.spec.shape)


def _victim_for_single_item(
    tables: QueueTables, node: NodeRecord, running: list[Item], at: EntryContext
) -> tuple[Item, Item] | None:
    """The node's lowest-priority running item that blocks a more urgent single-worker item, and that waiting item."""
    places = {one.work_id for one in tables.preempt_reservations.values() if one.until_log_ms > at.log_ms}
    if len(places) >= RESERVATIONS_MAX:
        return None
    waiting = _waiting_for(tables, node, running[0].priority + tables.limits.preempt_margin, at)
    waiting = [other for other in waiting if other.spec.id not in places]
    pairs = ((one, other) for one in running for other in waiting)
    return next((pair for pair in pairs if yields_to(tables, node, *pair)), None)


def _waiting_for(tables: QueueTables, node: NodeRecord, priority_min: int, at: EntryContext) -> list[Item]:
    """The waiting items that may preempt work on this node, highest priority first.

    Only the first item of each shape that suits the node is considered. It must have a priority of at least
    ``priority_min``, and must have waited long enough.
    """
    firsts: list[tuple[int, str]] = []
    for _, of_class in offered_classes(tables, node.work_types):
        for shape in of_class.shapes.values():
            first = shape.ready.top()
            if first is None or priority_at(first[0]) < priority_min or shape.key.gang_size > 1:
                continue
            if suspension_of(tables, node.node_id.lower(), shape.key.work_type) is not None:
                continue
            is_old = _is_old(tables.items[first[-1]], at)
            if is_old and worker_refused_because(tables, shape.key, node) is None:
                firsts.append(first)
    return [tables.items[first[-1]] for first in sorted(firsts)]


def _is_old(item: Item, at: EntryContext) -> bool:
    return at.wall_ms - item.spec.created_wall_ms >= PREEMPT_AFTER_MS


def _gang_for(tables: QueueTables, node: NodeRecord, priority_min: int, at: EntryContext) -> Item | None:
    """A gang with a priority of at least ``priority_min`` that the node could join.

    The gang with a binding reservation goes first, then the highest priority. Gangs that must yield after a timeout
    come last.
    """
    if cooldown_until(tables) > at.log_ms:
        return None
    found = current_gang_reservation(tables)
    if found is not None and is_binding(tables, found.item.spec.shape):
        items = [found.item]
    else:
        tops = [(key, shape.ready.top()) for key, shape in tables.indexes.gangs.items()]
        items = [tables.items[top[-1]] for key, top in tops if top is not None and key.work_type not in tables.paused]
    able = [
        item
        for item in items
        if item.priority >= priority_min
        and item.spec.shape.gang_size > 1
        and _is_old(item, at)
        and not is_quarantined(tables, item.spec.shape)
        and worker_refused_because(tables, item.spec.shape, node) is None
        and suspension_of(tables, node.node_id.lower(), item.spec.shape.work_type) is None
        and can_form(tables, item.spec.shape)
    ]
    return min(
        able,
        key=lambda item: (yields_to_others(tables, item.spec.shape), -item.priority, item.spec.seq),
        default=None,
    )


def make_room(
    tables: QueueTables, op: ops.Renew, renewed: dict[str, Item | None], answers: list[dict[str, Any]], at: EntryContext
) -> Decision | None:
    """The decision for a lease renewal that preempts an item or plans to; None if no preemption is needed."""
    margin, node = tables.limits.preempt_margin, tables.nodes.get(op.node_id.lower())
    if not margin or node is None or is_drained(tables, op.node_id):
        return None
    place = tables.preempt_reservations.get(op.node_id.lower())
    running = preemptible(renewed.values())
    if not running or (place is not None and place.until_log_ms > at.log_ms):
        return None
    victim = _victim_for_single_item(tables, node, running, at)
    gang = _gang_for(tables, node, running[0].priority + margin, at)
    if gang is not None and (victim is None or gang.priority >= victim[1].priority):
        planned = _plan_preemption(tables, node, running, gang, at)
        if planned is not None:
            lowest, records, events = planned
            decision = Decision(Done({"leases": answers}), renewed, events, records=records)
            return decision if lowest is None else preempted(tables, decision, lowest, gang.spec.work_id, at)
    if victim is None:
        return None
    record = PlaceRecord(op.node_id.lower(), victim[1].spec.id, at.log_ms + RESERVATION_MS)
    decision = Decision(Done({"leases": answers}), renewed, records={("place", record.node_id): record})
    return preempted(tables, decision, victim[0], victim[1].spec.work_id, at)


def _plan_preemption(
    tables: QueueTables, node: NodeRecord, running: list[Item], gang: Item, at: EntryContext
) -> tuple[Item | None, dict[RecordId, Any], tuple[PendingEvent, ...]] | None:
    """Record that a node will preempt its lower-priority work for a gang; None if the node cannot help the gang.

    Returns the item to preempt now (only if all other members are ready), the records and the events.
    """
    name, lowest = node.node_id.lower(), next((one for one in running if yields_to(tables, node, one, gang)), None)
    record, records = open_gang_reservation(tables, gang, at)
    free = {
        one.node_id.lower() for one in valid_offers(tables, record, at.log_ms) if is_free(tables, one.node_id, gang)
    }
    valid = list(valid_planned_preemptions(tables, record, at.log_ms))
    own = next((one for one in valid if one.node_id == name), None)
    others = [one for one in valid if one is not own]
    missing = gang.spec.shape.gang_size - len(free.union(one.node_id for one in others))
    if own is not None and (own.is_done or (missing > 1 and own.until_log_ms - at.log_ms > OFFER_MS // 2)):
        return None, {}, ()
    if lowest is None or name in free or missing < 1:
        return None
    preemptions = (*others, PlannedPreemption(name, at.log_ms + OFFER_MS, missing == 1))
    records["gathering", gang.spec.id] = replace(record, promises=preemptions)
    return lowest if missing == 1 else None, records, gang_reservation_events(tables, gang, record.offers)


def claim_reserved(
    tables: QueueTables, op: ops.Claim, spare: FreeCapacity, lease_ms: int, at: EntryContext
) -> Decision | None:
    """Grant the item for which the claiming node preempted work; None if there is none or it cannot be granted now."""
    place = tables.preempt_reservations.get(spare.node_id)
    if place is None or place.until_log_ms <= at.log_ms:
        return None
    item = tables.items[place.work_id]
    shape, key = item.spec.shape, class_of_shape(item.spec.shape)
    is_offered = any(key == offered for offered, _ in offered_classes(tables, op.work_types))
    if not is_offered or not has_room(tables, spare.node_id, shape.work_type) or not spare.has(shape):
        return None
    if spare.refuses(shape) is not None:
        return None
    if shape.gang_size:
        return offer(tables, item, op, spare, lease_ms, at)
    item = tables.bound_late(item)
    token = at.index * TOKENS_PER_ENTRY + at.grants
    grant = Grant(op.node_id, token, lease_ms, at.log_ms + lease_ms, at.wall_ms + lease_ms)
    turn, clock, submitter = after_grant(tables, key)
    records: dict[RecordId, Any] = {("place", spare.node_id): None, **withdraw(tables, spare.node_id)}
    if submitter is not None:
        records["submitter", submitter.name] = submitter
    return Decision(
        Done({"claimed": [item.spec.work_id], "tokens": [token], "reasons": {}}),
        {item.spec.id: item._replace(state=WorkState.ASSIGNED, grant=grant, shared_gpus=spare.take(shape, token))},
        (("WORK_CLAIMED", lease_event_data(item.spec, grant)),),
        {turn.key: turn},
        nodes=postpone_expiry(tables, spare.node_id, at),
        grants=1,
        clock=clock,
        records=records,
        key_lifetime=grant_key_lifetime(tables, item, token, at),
    )


def obsolete_reservations(tables: QueueTables) -> list[str]:
    """The nodes whose preemption reservation has expired, or whose reserved item is no longer ready."""
    return [
        node_id
        for node_id, place in tables.preempt_reservations.items()
        if place.until_log_ms <= tables.log_ms or (item := tables.items.get(place.work_id)) is None or not item.is_ready
    ]
