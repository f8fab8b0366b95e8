"""Node registration, status and expiry; leader epochs; and the consensus and membership modes.

Rented machines get new names every day, so a node that stays down is forgotten after the retention period.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import islice
from typing import Any

from ringraft.state.cluster import commands as ops
from ringraft.state.cluster.decide import enrolment
from ringraft.state.cluster.decide.limits import changed_settings
from ringraft.state.cluster.decide.voter import try_again
from ringraft.state.cluster.records import ClusterTables
from ringraft.state.matching import capabilities_fault
from ringraft.state.model import Done, Epoch, Rejected, WorkState
from ringraft.state.queue.decide import failing_workers, lost_machines
from ringraft.state.queue.decide.item import failed_event, lease_event_data, requeued
from ringraft.state.queue.decide.workers import RETIRES_SINCE, forget_at, held_by
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, RecordId, decides
from ringraft.state.queue.records import Item, NodeRecord
from ringraft.state.queue.scheduling.offers import offer_fault

MODES = ("raft", "bully", "hybrid")
MEMBERSHIP_MODES = ("http", "swim", "hybrid")
RESOURCES_SINCE = 13
"""From this version, every voter tells samples of resources from a program's own metrics."""


DOWN_NODE_SCAN_MAX = 64
"""The most down nodes that are examined to make room for a new node."""


@decides(ops.RegisterNode)
def register_node(tables: ClusterTables, op: ops.RegisterNode, at: EntryContext) -> Decision | Rejected:
    fault = capabilities_fault(op.capabilities)
    if fault is not None:
        return Rejected("invalid_field", f"capabilities {fault}", (("/capabilities", fault),))
    if (fault := offer_fault(op.games)) is not None:
        return Rejected("invalid_field", f"games {fault}", (("/games", fault),))
    name = op.node_id.lower()
    old = tables.nodes.get(name)
    if old is not None and op.incarnation < old.incarnation:
        message = f"{op.node_id} is registered with the newer incarnation {old.incarnation}, not {op.incarnation}"
        return Rejected("conflict", message)
    is_new = old is None or op.incarnation > old.incarnation
    items: dict[str, Item | None] = {}
    events: list[PendingEvent] = []
    if old is not None and 0 < old.incarnation < op.incarnation:
        for item in held_by(tables, name):
            items[item.spec.id], emitted = _superseded(tables, item, op.node_id, at)
            events += emitted
    if is_new and not _was_reported_online(old):
        events.append(("HOST_ONLINE", {"node_id": op.node_id, "incarnation": op.incarnation}))
    record = NodeRecord(
        op.node_id,
        op.incarnation,
        op.roles,
        op.work_types,
        op.capabilities,
        op.addresses,
        op.version,
        is_up=True if is_new or old is None else old.is_up,
        changed_wall_ms=at.wall_ms,
        games=op.games,
        price=None if op.price is None else max(0, min(op.price, PRICE_MAX)),
        slots=max(0, op.slots),
    )
    if not record.is_up:
        # A registration shows that the node still exists.
        record = replace(record, retire_log_ms=forget_at(tables, at))
    if old is not None and replace(record, changed_wall_ms=old.changed_wall_ms) == old:
        record = old
    answer = {"status": "registered", "freed": len(items), **({"knows_games": True} if op.games else {})}
    if op.price is not None:
        answer["knows_price"] = True
    if op.games and tables.version >= RESOURCES_SINCE:
        answer["knows_resources"] = True
    decision = _store_node(tables, record, Done(answer), items, events, at)
    if is_new and tables.worker_faults and isinstance(decision, Decision):
        decision.records = {**decision.records, **failing_workers.after_restart(tables, name, at)}
    return decision


def _store_node(
    tables: ClusterTables,
    record: NodeRecord,
    answer: Done,
    items: dict[str, Item | None],
    events: list[PendingEvent],
    at: EntryContext,
) -> Decision | Rejected:
    """Store a node's record. If the table is full, evict a node that is down."""
    name, limit = record.node_id.lower(), tables.limits.nodes_max
    token = enrolment.after_return(tables, name, at)
    if name in tables.nodes or len(tables.nodes) < limit:
        return Decision(answer, items, events, nodes={name: record}, records=token)
    gone = _longest_down(tables)
    if gone is None:
        message = f"the limit of {limit} nodes (nodes_max) is reached, and no down node can be evicted: raise the limit"
        return Rejected("queue_full", message)
    nodes, records, event = _forgotten(tables, gone, at)
    return Decision(answer, items, [event, *events], nodes={**nodes, name: record}, records=records | token)


def _longest_down(tables: ClusterTables) -> str | None:
    """The lower-case id of the node that has been down longest, among those that may be forgotten."""
    if tables.version >= RETIRES_SINCE:
        for entry in islice(tables.indexes.node_timers.walk(), DOWN_NODE_SCAN_MAX):
            if _may_forget(tables, entry[-1]):
                return str(entry[-1])
    return None


def _may_forget(tables: ClusterTables, name: str) -> bool:
    """Whether a down node may be forgotten. A lease holder may still report, and a drain must not be lost."""
    return name not in tables.indexes.leases and name not in tables.drained


def _forgotten(
    tables: ClusterTables, name: str, at: EntryContext
) -> tuple[dict[str, NodeRecord | None], dict[RecordId, Any], PendingEvent]:
    """The records that change when a node is removed, and its event."""
    records: dict[RecordId, Any] = dict(tables.after_forgetting(name))
    records |= {("worker_fault", key): None for key in failing_workers.keys_of(tables, name)}
    records |= enrolment.after_forgetting(tables, name, at)
    return {name: None}, records, ("HOST_FORGOTTEN", {"node_id": tables.nodes[name].node_id})


def due(tables: ClusterTables, name: str, at: EntryContext) -> Decision:
    """Forget a node that has been down for the retention period. If it has leases or is drained, check again later."""
    record = tables.nodes[name]
    is_gone = name not in tables.indexes.leases and enrolment.is_gone_for_good(tables, name, at)
    if record.retire_log_ms is None or not (is_gone or _may_forget(tables, name)):
        return Decision(Done({}), nodes={name: replace(record, retire_log_ms=forget_at(tables, at))})
    nodes, records, event = _forgotten(tables, name, at)
    return Decision(Done({}), events=(event,), nodes=nodes, records=records)


def _superseded(tables: ClusterTables, item: Item, node_id: str, at: EntryContext) -> tuple[Item, list[PendingEvent]]:
    """End a lease of a node's previous incarnation. The attempt counts only if it had started."""
    assert item.grant is not None
    data = lease_event_data(item.spec, item.grant) | {"reason": "superseded"}
    if item.state is not WorkState.RUNNING:
        return requeued(item, at, tables.limits, "superseded"), [("WORK_RELEASED", data)]
    reason = f"{node_id} was restarted"
    after = lost_machines.after_lost_machine(tables, item, node_id.lower(), at, "superseded", reason)
    events: list[PendingEvent] = [("WORK_RELEASED", data)]
    if after.state is WorkState.FAILED:
        events.append(failed_event(tables, after, data))
    return after, events


@decides(ops.NodeStatus)
def node_status(tables: ClusterTables, op: ops.NodeStatus, at: EntryContext) -> Decision | Rejected:
    name = op.node_id.lower()
    old = tables.nodes.get(name)
    if old is None:
        if not op.up:
            return Decision(Done({}))
        record = NodeRecord(op.node_id, 0, changed_wall_ms=at.wall_ms)
    elif op.incarnation < old.incarnation or op.up == old.is_up:
        return Decision(Done({}))
    else:
        retire_log_ms = None if op.up else forget_at(tables, at)
        record = replace(
            old, is_up=op.up, has_left=op.has_left, changed_wall_ms=at.wall_ms, retire_log_ms=retire_log_ms
        )
        if op.up and _will_register(old, op):
            return Decision(Done({}), nodes={name: record})
    kind = "HOST_ONLINE" if op.up else "HOST_OFFLINE"
    data = {"node_id": record.node_id, "incarnation": op.incarnation}
    return _store_node(tables, record, Done({}), {}, [(kind, data)], at)


def _was_reported_online(old: NodeRecord | None) -> bool:
    """Whether HOST_ONLINE was already emitted by a status change before the node's first registration."""
    return old is not None and old.is_up and old.incarnation == 0


def _will_register(old: NodeRecord, op: ops.NodeStatus) -> bool:
    """Whether this is a restarted worker, whose coming registration will emit HOST_ONLINE."""
    return 0 < old.incarnation < op.incarnation


@decides(ops.Begin)
def begin(tables: ClusterTables, op: ops.Begin, at: EntryContext) -> Decision | Rejected:
    if at.epoch == tables.epoch:
        return Decision(Done({}))
    data = {"leader_id": op.leader_id, "term": at.epoch.number}
    events = (*_leader_lost(tables), ("LEADER_ELECTED", data))
    return Decision(Done({}), events=events, epoch=at.epoch, begun_by=op.leader_id)


def _leader_lost(tables: ClusterTables) -> tuple[PendingEvent, ...]:
    """The LEADER_LOST event. No entry can be written without a leader, so the entry that ends the epoch emits it."""
    if not tables.begun_by:
        return ()
    return (("LEADER_LOST", {"leader_id": tables.begun_by, "term": tables.epoch.number}),)


@decides(ops.SetMode)
def set_mode(tables: ClusterTables, op: ops.SetMode, at: EntryContext) -> Decision | Rejected:
    if op.mode not in MODES:
        message = f"{op.mode!r} is not one of {', '.join(MODES)}"
        return Rejected("invalid_field", f"mode {message}", (("/mode", message),))
    if op.mode == tables.mode:
        return Decision(Done({"status": "exists", "mode": op.mode}))
    if at.epoch != tables.epoch or op.before != tables.mode:
        return try_again(f"the change expected mode {op.before or 'none'}, but the mode is {tables.mode or 'none'}")
    answer, records = Done({"status": "set", "mode": op.mode}), changed_settings(tables, at)
    if not tables.mode:
        return Decision(answer, mode=op.mode, records=records)
    events = (*_leader_lost(tables), ("CONSENSUS_MODE_CHANGED", {"mode": op.mode, "before": tables.mode}))
    epoch = Epoch(tables.epoch.generation + 1, 0)
    return Decision(answer, events=events, mode=op.mode, epoch=epoch, records=records)


@decides(ops.SetMembership)
def set_membership(tables: ClusterTables, op: ops.SetMembership, at: EntryContext) -> Decision | Rejected:
    if op.mode not in MEMBERSHIP_MODES:
        message = f"{op.mode!r} is not one of {', '.join(MEMBERSHIP_MODES)}"
        return Rejected("invalid_field", f"membership {message}", (("/mode", message),))
    before = tables.membership
    if op.mode == before:
        return Decision(Done({"status": "exists", "mode": op.mode}))
    if op.before != before:
        return try_again(f"the change expected membership mode {op.before or 'none'}, but it is {before or 'none'}")
    events = (("MEMBERSHIP_MODE_CHANGED", {"mode": op.mode, "before": before}),) if before else ()
    answer = Done({"status": "set", "mode": op.mode})
    return Decision(answer, events=events, membership=op.mode, records=changed_settings(tables, at))


@decides(ops.LocalRefused)
def local_refused(tables: ClusterTables, op: ops.LocalRefused, at: EntryContext) -> Decision | Rejected:
    detail = op.detail[: tables.limits.error_chars_max]
    data = {"node_id": op.node_id, "verb": op.verb, "key": op.key, "code": op.code, "detail": detail}
    return Decision(Done({}), events=(("WORK_LOCAL_REFUSED", data),))


PRICE_MAX = 10**12
"""In millionths of a dollar per hour."""
