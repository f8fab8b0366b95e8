"""Up to version 12: a gang's offers and timeouts. ``gang_offers`` describes the protocol."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from ringraft.state.legacy.gang_offers import OFFER_MS, has_offered, is_free, valid_offers
from ringraft.state.model import TOKENS_PER_ENTRY, Done
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide.gang import grant_to_all
from ringraft.state.queue.decide.item import item_event_data
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, RecordId
from ringraft.state.queue.records import (
    GangOffer,
    GangTimeout,
    GatheringRecord,
    Item,
    RestRecord,
    class_of_shape,
)
from ringraft.state.queue.scheduling.policy import (
    FreeCapacity,
    after_grant,
    can_form,
    cooldown_until,
    has_leases,
    last_timeout_of,
    yields_to_others,
)
from ringraft.state.queue.tables import QueueTables

COOLDOWN_SINCE = 5
"""Since this version, a gang reservation that times out counts as its class's turn and starts a cooldown for all gangs.

Before, two gangs that never formed could alternate and starve all other work.
"""

RESERVATION_TIMEOUT_MS_MAX = 900_000
"""Upper bound of a gang reservation's timeout as it doubles. Most items are sized to take ten minutes."""

YIELD_FACTOR = 2
"""After a cooldown, gangs of the shape that timed out yield to other gangs for this multiple of the cooldown."""

TIMEOUTS_MAX = 64
"""The most gang shapes whose last timeout is remembered. A forgotten shape is treated as new."""


def offer(
    tables: QueueTables, item: Item, op: ops.Claim, spare: FreeCapacity, lease_ms: int, at: EntryContext
) -> Decision:
    """Record that the claiming node is available for a gang item. If the gang is then complete, grant it to all.

    A non-binding gang reservation for another item is dropped.
    """
    record, records = open_gang_reservation(tables, item, at)
    own = GangOffer(op.node_id, lease_ms, at.log_ms + OFFER_MS)
    others = [one for one in valid_offers(tables, record, at.log_ms) if one.node_id.lower() != op.node_id.lower()]
    size = item.spec.shape.gang_size
    free = [one for one in others if is_free(tables, one.node_id, item)]
    may_have = has_leases(tables, item.spec.shape) and at.grants + size <= TOKENS_PER_ENTRY
    if may_have and spare.has(item.spec.shape) and len(free) + 1 >= size:
        return _granted_to_all(tables, tables.bound_late(item), (*free, own)[-size:], op, spare, at)
    busy = [one for one in others if one not in free]
    if busy and len(others) >= size:
        # A free node replaces the newest busy one.
        others.remove(busy[-1])
    # A free node has nothing left to preempt, but a preemption that it has already carried out stays on record.
    is_busy = not spare.has(item.spec.shape)
    preemptions = tuple(one for one in record.promises if is_busy or one.is_done or one.node_id != op.node_id.lower())
    records["gathering", item.spec.id] = replace(record, offers=(*others, own), promises=preemptions)
    answer = Done({"claimed": [], "tokens": [], "reasons": {"GangWait": 1}})
    return Decision(answer, events=gang_reservation_events(tables, item, (*others, own)), records=records)


def open_gang_reservation(
    tables: QueueTables, item: Item, at: EntryContext
) -> tuple[GatheringRecord, dict[RecordId, GatheringRecord | None]]:
    """Return the item's gang reservation, created if necessary, and the changes that remove any other reservation."""
    found = tables.gang_reservations.get(item.spec.id)
    if found is not None:
        return found, {}
    until_log_ms = max(at.log_ms, cooldown_until(tables)) + reservation_timeout_ms(tables, item)
    return GatheringRecord(item.spec.id, until_log_ms, ()), {
        ("gathering", name): None for name in tables.gang_reservations
    }


def gang_reservation_events(tables: QueueTables, item: Item, offers: Iterable[GangOffer]) -> tuple[PendingEvent, ...]:
    """The event for a gang reservation that starts now; none if it exists already."""
    if item.spec.id in tables.gang_reservations:
        return ()
    size, nodes = item.spec.shape.gang_size, [offer.node_id for offer in offers]
    return (("GANG_GATHERING", {**item_event_data(item.spec), "size": size, "nodes": nodes}),)


def _granted_to_all(
    tables: QueueTables, item: Item, offers: tuple[GangOffer, ...], op: ops.Claim, spare: FreeCapacity, at: EntryContext
) -> Decision:
    decision = grant_to_all(tables, item, [(one.node_id, one.lease_ms) for one in offers], op, spare, at)
    turn, clock, submitter = after_grant(tables, class_of_shape(item.spec.shape))
    records: dict[RecordId, Any] = {} if submitter is None else {("submitter", submitter.name): submitter}
    if last_timeout_of(tables, item.spec.shape) is not None:
        [cooldown] = tables.gang_cooldowns.values()
        records["rest", ""] = replace(cooldown, vain=_other_timeouts(cooldown.vain, item))
    decision.classes, decision.clock, decision.records = {turn.key: turn}, clock, records
    return decision


def withdraw(tables: QueueTables, node_id: str) -> dict[RecordId, GatheringRecord | None]:
    """Remove a node (lower-case id) from the gang reservation, because it was granted other work."""
    for work_id, record in tables.gang_reservations.items():
        if has_offered(record, node_id):
            left = tuple(one for one in record.offers if one.node_id.lower() != node_id)
            is_over = not left and not record.promises
            return {("gathering", work_id): None if is_over else replace(record, offers=left)}
    return {}


def time_out(tables: QueueTables, work_id: str, at: EntryContext) -> Decision:
    """End a gang reservation that timed out, and make its item back off.

    If the reservation was binding, it counts as the class's turn and starts a cooldown of the same length.
    """
    item, record = tables.items[work_id], tables.gang_reservations[work_id]
    timeout_ms, shape = reservation_timeout_ms(tables, item), item.spec.shape
    nodes = [one.node_id for one in valid_offers(tables, record, at.log_ms)]
    events = (("GANG_TIMED_OUT", {**item_event_data(item.spec), "size": item.spec.new.gang_size, "nodes": nodes}),)
    records: dict[RecordId, Any] = {("gathering", work_id): None}
    if tables.version < COOLDOWN_SINCE or not can_form(tables, shape) or yields_to_others(tables, shape):
        back = _backed_off(item, min(item.spec.new.gang_timeout_ms, tables.limits.backoff_cap_ms), at)
        return Decision(Done({}), {work_id: back}, events, records=records)
    turn, clock, submitter = after_grant(tables, class_of_shape(shape))
    if submitter is not None:
        records["submitter", submitter.name] = submitter
    before = [one for cooldown in tables.gang_cooldowns.values() for one in _other_timeouts(cooldown.vain, item)]
    of_live_shapes = [timeout for timeout in before if timeout.shape in tables.indexes.shapes]
    timeouts = (*of_live_shapes, GangTimeout(shape, at.index, timeout_ms))[-TIMEOUTS_MAX:]
    records["rest", ""] = RestRecord(at.log_ms + timeout_ms, at.log_ms + (1 + YIELD_FACTOR) * timeout_ms, timeouts)
    return Decision(
        Done({}), {work_id: _backed_off(item, timeout_ms, at)}, events, {turn.key: turn}, clock=clock, records=records
    )


def reservation_timeout_ms(tables: QueueTables, item: Item) -> int:
    """How long a gang may reserve workers.

    The time doubles whenever a gang with the same requirements times out, so that it outlasts long-running items.
    """
    last, first_ms = last_timeout_of(tables, item.spec.shape), item.spec.new.gang_timeout_ms
    return first_ms if last is None else max(first_ms, min(2 * last.timeout_ms, RESERVATION_TIMEOUT_MS_MAX))


def _other_timeouts(timeouts: tuple[GangTimeout, ...], item: Item) -> tuple[GangTimeout, ...]:
    return tuple(one for one in timeouts if one.shape != item.spec.shape)


def _backed_off(item: Item, pause_ms: int, at: EntryContext) -> Item:
    return item._replace(wake_log_ms=at.log_ms + pause_ms, wake_wall_ms=at.wall_ms + pause_ms)


def obsolete_gang_reservations(tables: QueueTables) -> list[str]:
    """The ids of the items that have a gang reservation but are gone or no longer ready."""
    return [name for name in tables.gang_reservations if (item := tables.items.get(name)) is None or not item.is_ready]
