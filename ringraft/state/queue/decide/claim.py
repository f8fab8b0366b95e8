"""The lease commands: claim, start, renew and release."""

from __future__ import annotations

from functools import partial
from typing import Any, NamedTuple

from ringraft.state.matching import capabilities_fault
from ringraft.state.model import ASSIGNED, RUNNING, TOKENS_PER_ENTRY, WAITING_CHARS_MAX, Done, Rejected, WorkState
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide import copies, gang, preempt, reclaim
from ringraft.state.queue.decide.checkpoint import with_gang_delay
from ringraft.state.queue.decide.item import check_token, failed_event, item_event_data, lease_event_data, wrong_state
from ringraft.state.queue.decide.restarts import released
from ringraft.state.queue.decide.workers import postpone_expiry
from ringraft.state.queue.decision import NOTHING, Decision, EntryContext, PendingEvent, decides
from ringraft.state.queue.records import Grant, Item, KeyRecord, ShapeKey
from ringraft.state.queue.scheduling.fair_share import FairQueue, only_turn
from ringraft.state.queue.scheduling.gang import (
    has_offered,
    is_complete,
    is_needed_for_gang,
    may_offer,
    member_with,
)
from ringraft.state.queue.scheduling.kept import freed, narrowed
from ringraft.state.queue.scheduling.offers import offer_fault
from ringraft.state.queue.scheduling.policy import (
    DRAINING,
    FreeCapacity,
    current_gang_reservation,
    has_room,
    is_allowed,
    is_binding,
    is_drained,
    is_quarantined,
    leases_left,
    offered_classes,
    room_for,
)
from ringraft.state.queue.scheduling.reservations import (
    awaited_shape,
    ended_reservations,
    overtaken_shape,
    reserve,
    reserved_shape,
)
from ringraft.state.queue.scheduling.suspension import suspension_of
from ringraft.state.queue.storage.indexes import NOT_BEFORE, READY, RETRY_BACKOFF
from ringraft.state.queue.tables import QueueTables

MEMBER_DONE_SINCE = 5
"""Since this version, a late renewal by a gang member that has completed is rejected. Before, it revived the lease."""


@decides(ops.Claim)
def claim(tables: QueueTables, op: ops.Claim, at: EntryContext) -> Decision | Rejected:
    limits = tables.limits
    lease_ms = op.lease_ms if op.lease_ms is not None else limits.lease_default_ms
    fault = _fault(tables, op, lease_ms)
    if fault is None and op.held:
        fault = reclaim.claim_fault(tables, op)
    if fault is not None:
        return fault
    room = room_for(tables, op.node_id)
    if is_drained(tables, op.node_id):
        return Decision(Done({"claimed": [], "tokens": [], "reasons": why_empty(tables, op, room)}))
    spare = spare_of(tables, op)
    count = min(op.max_items, limits.claim_items_max, room, TOKENS_PER_ENTRY - at.grants)
    if count > 0 and (tables.indexes.unclaimed_grants or tables.preempt_reservations):
        # An item reserved by preemption goes before gangs. Otherwise a gang that was preempted on this node would
        # form and be preempted again.
        decision = gang.collect(tables, op, at) or preempt.claim_reserved(tables, op, spare, lease_ms, at)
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
            return gang.offer(tables, item, op, spare, lease_ms, at)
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
        items[name] = _leased(item, ASSIGNED, grant, item.progress, shared_gpus)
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
    records = {**turns.submitters(), **(maker.records() if maker else {}), **gang.withdraw(tables, spare.node_id)}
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
    return gang.offer(tables, item, op, spare, lease_ms, at)


def _offer_when_idle(
    tables: QueueTables, op: ops.Claim, spare: FreeCapacity, lease_ms: int, at: EntryContext
) -> Decision | None:
    """Offer a node that gets no other work to a gang, even if too few workers are registered for that gang."""
    if current_gang_reservation(tables) is not None:
        return _join(tables, op, spare, lease_ms, at, is_bound=False)
    may_come = partial(is_allowed, tables)
    turns = FairQueue(tables, op.work_types, spare, dict.items, may_come, only_gangs=True)
    name = turns.take()
    return None if name is None else gang.offer(tables, tables.items[name], op, spare, lease_ms, at)


def _leased(item: Item, state: WorkState, grant: Grant, progress: bytes | None, shared_gpus: tuple[int, ...]) -> Item:
    spec, attempt, error, history, priority = item.spec, item.attempt, item.error, item.history, item.set_priority
    return Item(
        spec,
        state,
        attempt,
        None,
        None,
        grant,
        progress,
        error,
        history,
        None,
        priority,
        item.members,
        shared_gpus,
        item.checkpoint,
        item.exited_token if item.exited_token == grant.token else None,
        item.wait if item.wait is not None and item.wait[0] == grant.token else None,
        partial_artifacts=item.partial_artifacts,
    )


def _fault(tables: QueueTables, op: ops.Claim, lease_ms: int) -> Rejected | None:
    limits = tables.limits
    faults = []
    if op.max_items < 1:
        faults.append(("/max_items", f"{op.max_items} is not from 1 to {limits.claim_items_max}"))
    if not limits.lease_min_ms <= lease_ms <= limits.lease_max_ms:
        message = f"{lease_ms / 1000} s is not from {limits.lease_min_ms / 1000} to {limits.lease_max_ms / 1000} s"
        faults.append(("/lease_s", message))
    if op.capabilities:
        fault = capabilities_fault(op.capabilities)
        if fault is not None:
            faults.append(("/capabilities", fault))
    if op.games and (fault := offer_fault(op.games)) is not None:
        faults.append(("/games", fault))
    return Rejected("invalid_field", faults[0][1], tuple(faults)) if faults else None


def capabilities_of(tables: QueueTables, op: ops.Claim) -> bytes:
    """The capabilities in the claim, else those that the node registered, else none."""
    if op.capabilities is not None:
        return op.capabilities
    node = tables.nodes.get(op.node_id.lower())
    return b"" if node is None else node.capabilities


def spare_of(tables: QueueTables, op: ops.Claim) -> FreeCapacity:
    """The free capacity of the claiming node."""
    return FreeCapacity(tables, op.node_id.lower(), capabilities_of(tables, op), op.games)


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
    if any(_asks_for(tables, op, work_id) for work_id in tables.indexes.unclaimed_grants.get(spare.node_id, ())):
        return True
    found, may_join = current_gang_reservation(tables), False
    if (
        found is not None
        and may_offer(tables, found.item, spare, op.work_types)
        and is_needed_for_gang(tables, found.record, spare)
    ):
        may_join = not has_offered(found.record, spare.node_id) or is_complete(tables, found.record, spare)
        if is_binding(tables, found.item.spec.shape):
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
            if not shape.gang_size or (is_allowed if found is None else gang_may_take_turn)(tables, shape)
        )
    )


def _asks_for(tables: QueueTables, op: ops.Claim, work_id: str) -> bool:
    return op.work_types is None or tables.items[work_id].spec.shape.work_type in op.work_types


def why_empty(tables: QueueTables, op: ops.Claim, room: int, *, is_reserving: bool = False) -> dict[str, int]:
    """Count the items of the requested types that this claim could not get, by reason."""
    spare = spare_of(tables, op)
    is_off = is_drained(tables, op.node_id)
    # A drained node always gets this reason, even if the queue is empty.
    reasons: dict[str, int] = {DRAINING: 0} if is_off else {}
    for class_key, of_class in offered_classes(tables, op.work_types):
        is_full = room < 1 or not has_room(tables, spare.node_id, class_key.work_type)
        fits = DRAINING if is_off else "QuotaExceeded" if is_full else "Ready"
        if fits == "QuotaExceeded" and suspension_of(tables, spare.node_id, class_key.work_type) is not None:
            fits = "WorkersUnhealthy"
        for key, shape in of_class.shapes.items():
            refused = spare.refuses(key)
            code = "NoMatchingWorker" if refused is not None else fits
            if code == "Ready" and (not spare.fits(key) or is_reserving):
                code = "WorkersBusy"
            if code == "Ready" and key.gang_size:
                code = "GangWait"
            reasons[code] = reasons.get(code, 0) + len(shape.ready)
    for class_key, of_class in tables.indexes.classes.items() if tables.faults or tables.shares else ():
        is_asked = op.work_types is None or class_key.work_type in op.work_types
        if not of_class.ready or not is_asked or class_key.work_type in tables.paused:
            continue
        if is_quarantined(tables, class_key):
            reasons["Held"] = reasons.get("Held", 0) + of_class.ready
        elif leases_left(tables, class_key.submitter) <= 0:
            reasons["QuotaExceeded"] = reasons.get("QuotaExceeded", 0) + of_class.ready
    waiting = {NOT_BEFORE: "NotBefore", RETRY_BACKOFF: "RetryBackoff", WorkState.BLOCKED.value: "DependencyWait"}
    for (work_type, substate), count in tables.indexes.counts.items():
        if op.work_types is not None and work_type not in op.work_types:
            continue
        why = waiting.get(substate)
        if work_type in tables.paused and (why is not None or substate == READY):
            why = "QueuePaused"
        if why is not None:
            reasons[why] = reasons.get(why, 0) + count
    return dict(sorted(reasons.items()))


@decides(ops.Start)
def start(tables: QueueTables, op: ops.Start, at: EntryContext) -> Decision | Rejected:
    if tables.copies and (copy := tables.copy_with(op.work_id, op.token, op.holder)) is not None:
        return copies.start(copy, at)
    item = check_token(tables, op.work_id, op.token, op.holder, "start")
    if isinstance(item, Rejected):
        return item
    if item.state is RUNNING:
        return Decision(Done({"status": "running"}))
    if item.state is not ASSIGNED:
        return wrong_state(item, "only an ASSIGNED item can be started: claim again")
    old = item.grant
    assert old is not None
    grant = Grant(old.node_id, old.token, old.lease_ms, old.expires_log_ms, old.expires_wall_ms, at.log_ms, at.wall_ms)
    running = _leased(item, RUNNING, grant, item.progress, item.shared_gpus)
    return Decision(
        Done({"status": "running"}), {item.spec.id: running}, (("WORK_STARTED", lease_event_data(item.spec, grant)),)
    )


@decides(ops.Renew)
def renew(tables: QueueTables, op: ops.Renew, at: EntryContext) -> Decision | Rejected:
    limit = max(tables.limits.node_leases_max, tables.limits.batch_items_max)
    if len(op.leases) > limit:
        message = f"{len(op.leases)} leases; at most {limit} at once"
        return Rejected("invalid_field", message, (("/leases", message),))
    items: dict[str, Item | None] = {}
    answers = [_renew_one(tables, op.node_id, ref, at, items) for ref in op.leases]
    exits: list[PendingEvent] = []
    for ref, answer in zip(op.leases, answers, strict=True):
        item = items.get(ref.work_id.lower()) if ref.has_exited and answer["ok"] else None
        if item is not None and item.grant is not None and item.state is RUNNING:
            if not item.members and not item.has_exited:
                items[item.spec.id] = item._replace(exited_token=ref.token)
                exits.append(("WORK_EXITED", lease_event_data(item.spec, item.grant)))
    renewed_copies = copies.renew(tables, op, answers, at) if tables.copies else NOTHING
    decision = preempt.make_room(tables, op, items, answers, at) or Decision(Done({"leases": answers}), items)
    if renewed_copies:
        decision.records = {**decision.records, **renewed_copies}
    if exits:
        decision.events = (*exits, *decision.events)
    return decision


def _renew_one(
    tables: QueueTables, node_id: str, ref: ops.LeaseRef, at: EntryContext, items: dict[str, Item | None]
) -> dict[str, Any]:
    item = items.get(ref.work_id.lower()) or tables.item(ref.work_id)
    if item is not None and item.state is WorkState.CANCELLED and item.grant is not None:
        holder = item.grant if item.grant.token == ref.token else member_with(item, ref.token)
        if holder is not None and holder.node_id.lower() == node_id.lower():
            return {"work_id": ref.work_id, "ok": True, "expires_at_wall_ms": None, "cancel": True}
    found = check_token(tables, ref.work_id, ref.token, node_id, "renew")
    if isinstance(found, Rejected):
        return {"work_id": ref.work_id, "ok": False, "code": found.code}
    assert item is not None and item.grant is not None
    if not item.is_leased:
        return {"work_id": ref.work_id, "ok": False, "code": "wrong_state"}
    if ref.progress is not None and len(ref.progress) > tables.limits.payload_bytes_max:
        return {"work_id": ref.work_id, "ok": False, "code": "too_large"}
    if ref.waiting is not None and ref.token == item.grant.token:
        item = item._replace(wait=(ref.token, ref.waiting[:WAITING_CHARS_MAX]) if ref.waiting else None)
    assert item.grant is not None
    if item.members:
        own = member_with(item, ref.token)
        if own is not None and own.is_done and tables.version >= MEMBER_DONE_SINCE:
            return {"work_id": ref.work_id, "ok": False, "code": "wrong_state"}
        extended, member = gang.renewed(item, ref.token, at)
        if ref.progress is not None and ref.token == item.grant.token:
            # Only rank 0 reports the gang's progress.
            extended = extended._replace(progress=ref.progress)
        items[item.spec.id] = extended
        return {"work_id": ref.work_id, "ok": True, "expires_at_wall_ms": member.expires_wall_ms, "cancel": False}
    expires_wall_ms = at.wall_ms + item.grant.lease_ms
    grant = item.grant._replace(expires_log_ms=at.log_ms + item.grant.lease_ms, expires_wall_ms=expires_wall_ms)
    progress = item.progress if ref.progress is None else ref.progress
    items[item.spec.id] = _leased(item, item.state, grant, progress, item.shared_gpus)
    return {"work_id": ref.work_id, "ok": True, "expires_at_wall_ms": expires_wall_ms, "cancel": False}


@decides(ops.Release)
def release(tables: QueueTables, op: ops.Release, at: EntryContext) -> Decision | Rejected:
    if tables.copies and (copy := tables.copy_with(op.work_id, op.token, op.holder)) is not None:
        return copies.release(tables, copy, at)
    item = check_token(tables, op.work_id, op.token, op.holder, "release")
    if isinstance(item, Rejected):
        return item
    assert item.grant is not None
    if item.grant.verdict == "released":
        return Decision(Done({"status": "released"}))
    if not item.is_leased:
        return wrong_state(item, "only an active lease can be released")
    back = with_gang_delay(tables, released(tables, item, at, "released"), at)
    data = lease_event_data(item.spec, item.grant)
    event = failed_event(tables, back, data | {"attempt": back.attempt}) if back.is_final else ("WORK_RELEASED", data)
    return Decision(Done({"status": "released"}), {item.spec.id: back}, (event,))


@decides(ops.FreeItem)
def free_item(tables: QueueTables, op: ops.FreeItem, at: EntryContext) -> Decision | Rejected:
    if op.work_id not in tables.indexes.kept.get(op.kept_for, ()):
        return Rejected("conflict", f"{op.work_id} is not kept for {op.kept_for}")
    return Decision(Done({}), {op.work_id: freed(tables.items[op.work_id])})
