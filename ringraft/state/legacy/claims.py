"""Up to version 12: how ``apply`` chose the items of a claim, and made room for others."""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from ringraft.state.legacy import gangs, preemption
from ringraft.state.legacy.gang_offers import (
    has_offered,
    is_complete,
    is_needed_for_gang,
    may_offer,
)
from ringraft.state.legacy.reservations import (
    awaited_shape,
    ended_reservations,
    overtaken_shape,
    reserve,
    reserved_shape,
)
from ringraft.state.model import ASSIGNED, TOKENS_PER_ENTRY, Done
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide import copies, gang
from ringraft.state.queue.decide.claimant import has_gang_to_collect, leased, spare_of, why_empty
from ringraft.state.queue.decide.item import item_event_data, lease_event_data
from ringraft.state.queue.decide.workers import postpone_expiry
from ringraft.state.queue.decision import NOTHING, Decision, EntryContext, PendingEvent
from ringraft.state.queue.records import Grant, Item, KeyRecord, ShapeKey
from ringraft.state.queue.scheduling.fair_share import FairQueue, only_turn
from ringraft.state.queue.scheduling.kept import narrowed
from ringraft.state.queue.scheduling.policy import (
    FreeCapacity,
    current_gang_reservation,
    has_room,
    is_allowed,
    is_binding,
    is_drained,
    offered_classes,
    room_for,
)
from ringraft.state.queue.tables import QueueTables


def claim(
    tables: QueueTables, op: ops.Claim, spare: FreeCapacity, count: int, lease_ms: int, at: EntryContext
) -> Decision:
    if count > 0 and (tables.indexes.unclaimed_grants or tables.preempt_reservations):
        # An item reserved by preemption goes before gangs. Otherwise a gang that was preempted on this node would
        # form and be preempted again.
        decision = gang.collect(tables, op, at) or preemption.claim_reserved(tables, op, spare, lease_ms, at)
        if decision is not None:
            return decision
    if tables.reservations or tables.indexes.kept:
        spare.reserve(reserved_shape(tables, op.work_types, spare))
    if count > 0 and tables.gang_reservations:
        if (decision := _join(tables, op, spare, lease_ms, at, is_bound=True)) is not None:
            return decision
    op = narrowed(tables, op, spare) if tables.indexes.kept else op
    if op.copies and (decision := copies.grant_copies(tables, op, spare, count, lease_ms, at)) is not None:
        return decision
    if count > 0 and tables.indexes.loop_leases and tables.version < copies.COPIES_SINCE:
        if (decision := tables.take_over(op, spare, count, lease_ms, at)) is not None:
            return decision
    if count > 0 and op.stopped_for and not spare.is_reserved:
        if (large := awaited_shape(tables, op.stopped_for, op.work_types, spare)) is not None:
            return _grant_without_overtaking(tables, op, Overtaking(large, 0), lease_ms, at)
    granted = _grant(tables, op, spare, min(count, 1) if spare.has_made_room else count, lease_ms, at)
    return granted if isinstance(granted, Decision) else _grant_without_overtaking(tables, op, granted, lease_ms, at)


class Overtaking(NamedTuple):
    """A claim would overtake an item of ``shape`` after this many grants."""

    shape: ShapeKey
    grants: int


def _grant_without_overtaking(
    tables: QueueTables, op: ops.Claim, overtaking: Overtaking, lease_ms: int, at: EntryContext
) -> Decision:
    """Grant the items that go first. If there are none, reserve the node, and grant one that fits beside."""
    spare = spare_of(tables, op)
    if not overtaking.grants:
        spare.reserve(overtaking.shape)
    decision = _grant(tables, op, spare, max(1, overtaking.grants), lease_ms, at)
    assert isinstance(decision, Decision)
    if not overtaking.grants:
        decision.records = {**decision.records, **reserve(tables, overtaking.shape, spare.node_id, at)}
    return decision


def _grant(
    tables: QueueTables, op: ops.Claim, spare: FreeCapacity, count: int, lease_ms: int, at: EntryContext
) -> Decision | Overtaking:
    """Grant up to ``count`` items in fair-share order."""
    maker = tables.item_maker(op, at, spare)
    made, join = (NOTHING, dict.items) if maker is None else (maker.items, maker.join)
    only = only_turn(tables, op.work_types, spare) if count == 1 and maker is None else None
    turns = only or FairQueue(tables, op.work_types, spare, join, partial(gang_may_take_turn, tables))
    # What has been made before the first turn is for other nodes, and stays PENDING.
    pending = dict(made) if made else NOTHING
    items: dict[str, Item | None] = {}
    events: list[PendingEvent] = [("WORK_ADDED", item_event_data(one.spec)) for one in made.values()] if made else []
    # The fair queue counts an item against ``spare`` before the item has a token. A shared GPU's id needs the token, so
    # the grants are counted again in ``granted``.
    granted: FreeCapacity | None = None
    shapes: list[ShapeKey] = []
    first_token = at.index * TOKENS_PER_ENTRY + at.grants
    expires_log_ms, expires_wall_ms = at.log_ms + lease_ms, at.wall_ms + lease_ms
    for token, name in enumerate(turns.take_up_to(count), first_token):
        item = made[name] if name in made else tables.items[name]
        if item.spec.new.gang_size:
            if items:
                turns.give_back()
                break
            return gangs.offer(tables, item, op, spare, lease_ms, at)
        grant = Grant(op.node_id, token, lease_ms, expires_log_ms, expires_wall_ms)
        queued = item
        if item.spec.new.class_key:
            item = tables.bound_late(item)
        shared_gpus: tuple[int, ...] = ()
        if item.spec.new.requirements:
            granted = granted or spare_of(tables, op)
            if not spare.is_reserved and (large := overtaken_shape(tables, queued, shapes, op.work_types, granted)):
                return Overtaking(large, len(items))
            shared_gpus = granted.take(item.spec.shape, token)
        shapes += (queued.spec.shape,)
        items[name] = leased(item, ASSIGNED, grant, item.progress, shared_gpus)
        if name in made:
            events.append(("WORK_ADDED", item_event_data(item.spec)))
        events.append(("WORK_CLAIMED", lease_event_data(item.spec, grant)))
    ended = ended_reservations(tables, shapes, spare) if tables.reservations else NOTHING
    if not items:
        reasons = why_empty(tables, op, room_for(tables, op.node_id), is_reserving=spare.is_reserved and count > 0)
        answer = Done({"claimed": [], "tokens": [], "reasons": reasons})
        if pending and maker is not None:
            return Decision(answer, {**pending}, events, added=len(pending), records={**maker.records(), **ended})
        decision = _offer_when_idle(tables, op, spare, lease_ms, at) if count > 0 else None
        return decision or Decision(answer, nodes=postpone_expiry(tables, spare.node_id, at), records=ended)
    claimed = [item.spec.work_id for item in items.values() if item is not None]
    tokens = list(range(first_token, first_token + len(items)))
    records = {**turns.submitters(), **(maker.records() if maker else {}), **gangs.withdraw(tables, spare.node_id)}
    leases = tuple(zip(items, tokens, strict=True))
    return Decision(
        Done({"claimed": claimed, "tokens": tokens, "reasons": {}}),
        {**pending, **items} if pending else items,
        events,
        turns.classes(),
        nodes=postpone_expiry(tables, spare.node_id, at),
        added=len(made),
        grants=len(items),
        clock=turns.clock(),
        records={**records, **ended},
        key_lifetime=KeyRecord("", "", b"", b"", until_log_ms=at.log_ms + tables.limits.key_grace_ms, leases=leases),
    )


def gang_may_take_turn(tables: QueueTables, shape: ShapeKey) -> bool:
    """Whether such a gang may reserve workers and keep them from other work, and no gang does so already."""
    if not is_binding(tables, shape):
        return False
    found = current_gang_reservation(tables)
    return found is None or not is_binding(tables, found.item.spec.shape)


def _join(
    tables: QueueTables, op: ops.Claim, spare: FreeCapacity, lease_ms: int, at: EntryContext, *, is_bound: bool
) -> Decision | None:
    """Offer the claiming node to the gang that is reserving workers; None if the node cannot be a member.

    With ``is_bound``, make the offer only if the gang may keep its reserved workers from other work.
    """
    found = current_gang_reservation(tables)
    if found is None or (is_bound and not is_binding(tables, found.item.spec.shape)):
        return None
    record, item = found
    if not may_offer(tables, item, spare, op.work_types) or not is_needed_for_gang(tables, record, spare):
        return None
    return gangs.offer(tables, item, op, spare, lease_ms, at)


def _offer_when_idle(
    tables: QueueTables, op: ops.Claim, spare: FreeCapacity, lease_ms: int, at: EntryContext
) -> Decision | None:
    """Offer a node that gets no other work to a gang, even if too few workers are registered for that gang."""
    if current_gang_reservation(tables) is not None:
        return _join(tables, op, spare, lease_ms, at, is_bound=False)
    may_come = partial(is_allowed, tables)
    turns = FairQueue(tables, op.work_types, spare, dict.items, may_come, only_gangs=True)
    name = turns.take()
    return None if name is None else gangs.offer(tables, tables.items[name], op, spare, lease_ms, at)


def unreserved_spare_of(tables: QueueTables, op: ops.Claim) -> FreeCapacity:
    """The free capacity of the claiming node, without what it keeps for a large item."""
    spare = spare_of(tables, op)
    if tables.reservations or tables.indexes.kept:
        spare.reserve(reserved_shape(tables, op.work_types, spare))
    return spare


def could_claim(tables: QueueTables, op: ops.Claim) -> bool:
    """Whether the claim would be granted anything now, apart from copies, or would reserve its node."""
    if op.max_items < 1 or room_for(tables, op.node_id) < 1 or is_drained(tables, op.node_id):
        return False
    spare = unreserved_spare_of(tables, op)
    if has_gang_to_collect(tables, op):
        return True
    gang, may_join = current_gang_reservation(tables), False
    if (
        gang is not None
        and may_offer(tables, gang.item, spare, op.work_types)
        and is_needed_for_gang(tables, gang.record, spare)
    ):
        may_join = not has_offered(gang.record, spare.node_id) or is_complete(tables, gang.record, spare)
        if is_binding(tables, gang.item.spec.shape):
            return may_join
    op = narrowed(tables, op, spare) if tables.indexes.kept else op
    return (
        may_join
        or tables.could_make_item(op, spare)
        or any(
            spare.refuses(shape) is None and spare.fits(shape)
            for key, of_class in offered_classes(tables, op.work_types)
            if has_room(tables, spare.node_id, key.work_type)
            for shape in of_class.shapes
            if not shape.gang_size or (is_allowed if gang is None else gang_may_take_turn)(tables, shape)
        )
    )
