"""Distrusting a worker: it gets no more work, and what it has completed does not count.

The record is the only authority. Datasets and ratings read it, so trusting the worker again brings its games and
results back. The worker is also drained, which everything that counts or places workers already respects.
"""

from __future__ import annotations

from dataclasses import replace
from heapq import nlargest
from typing import Any

from ringraft.bounds import BAN_REASON_CHARS_MAX
from ringraft.state.cluster import commands as ops
from ringraft.state.cluster.decide.drain import DRAINED_MAX, original_id
from ringraft.state.cluster.records import ClusterTables
from ringraft.state.model import RUNNING, Done, Rejected
from ringraft.state.queue.decide.checkpoint import with_gang_delay
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decide.item import after_failed_attempt, cancelled, failed_event, lease_event_data, requeued
from ringraft.state.queue.decide.workers import held_by
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, RecordId, decides
from ringraft.state.queue.records import DistrustRecord, DrainedRecord, Item

DISTRUSTS_MAX = 4096
FOLLOW_UPS_MAX = 2000
"""The most follow-ups that one command cancels."""
DRAINED_BY = "distrust"
STARTS_ONCE_SINCE = 14
"""Since this version, a ban ends a running item whose ``max_attempts`` is 1, so that it does not start twice."""


@decides(ops.DistrustNode)
def distrust(tables: ClusterTables, op: ops.DistrustNode, at: EntryContext) -> Decision | Rejected:
    name = op.node_id.lower()
    ban = tables.distrusts.get(name)
    if not name or op.since_wall_ms < 0:
        return Rejected("invalid_field", "a ban needs a node id, and a time from 1970 on")
    if ban is None and len(tables.distrusts) >= DISTRUSTS_MAX:
        return Rejected("conflict", f"{DISTRUSTS_MAX} nodes are banned, which is the limit: unban one first")
    node_id = ban.node_id if ban else original_id(tables, name) or op.node_id
    record = ban or DistrustRecord(node_id, 0, at.wall_ms, op.by)
    record = replace(
        record, since_wall_ms=min(op.since_wall_ms, at.wall_ms), why=op.why[:BAN_REASON_CHARS_MAX] or record.why
    )
    records: dict[RecordId, Any] = {("distrust", name): record}
    events: list[PendingEvent] = []
    if record != ban:
        events.append(("NODE_DISTRUSTED", {"node_id": node_id, "by": op.by, "why": record.why}))
    if name in tables.nodes and name not in tables.drained and len(tables.drained) < DRAINED_MAX:
        records["drained", name] = DrainedRecord(node_id, at.wall_ms, DRAINED_BY)
        events.append(("NODE_DRAINED", {"node_id": node_id, "by": op.by}))
    items: dict[str, Item | None] = {}
    reason = f"{node_id} is distrusted"
    for item in follow_ups_of(tables, name, record.since_wall_ms):
        items[item.spec.id], event = cancelled(item, at, tables.limits, f"{node_id} added it, and is distrusted")
        events.append(event)
    follow_ups = len(items)
    for item in held_by(tables, name):
        if item.spec.id not in items and item.grant is not None:
            back = _taken_back(tables, item, reason, at)
            # Its checkpoint and progress would let the next attempt continue from what this worker wrote.
            items[item.spec.id] = back._replace(checkpoint=None, progress=None)
            data = lease_event_data(item.spec, item.grant) | {"reason": "distrusted"}
            events.append(
                failed_event(tables, back, data | {"attempt": 1}) if back.is_final else ("WORK_RELEASED", data)
            )
    records |= tables.after_distrust(record, at)
    done = Done(
        {"status": "distrusted", "node_id": node_id, "released": len(items) - follow_ups, "cancelled": follow_ups}
    )
    return Decision(done, items, events, records=records, key_lifetime=key_lifetime(tables, at))


def _taken_back(tables: ClusterTables, item: Item, reason: str, at: EntryContext) -> Item:
    if tables.version >= STARTS_ONCE_SINCE and item.state is RUNNING and item.spec.new.max_attempts == 1:
        return after_failed_attempt(item, at, tables.limits, "released", reason=reason)
    return with_gang_delay(tables, requeued(item, at, tables.limits, "released", reason), at)


def follow_ups_of(tables: ClusterTables, name: str, since_wall_ms: int) -> list[Item]:
    """The unfinished items that a node (lower-case id) has added since that time, newest first.

    There are at most ``FOLLOW_UPS_MAX``. A repeated command cancels the next ones.
    """
    live = tables.indexes.follow_ups.get(name, {})
    newest = (tables.items[work_id] for work_id in nlargest(FOLLOW_UPS_MAX, live, key=live.__getitem__))
    return [item for item in newest if item.spec.created_wall_ms >= since_wall_ms]


@decides(ops.TrustNode)
def trust(tables: ClusterTables, op: ops.TrustNode, at: EntryContext) -> Decision | Rejected:
    name = op.node_id.lower()
    ban = tables.distrusts.get(name)
    node_id = ban.node_id if ban else original_id(tables, name) or tables.outlier_id(name)
    if node_id is None:
        return Rejected("not_found", f"no node {op.node_id} is known or banned; see ringraft node list")
    records: dict[RecordId, Any] = {**tables.after_trust(node_id, at)}
    events: list[PendingEvent] = []
    if ban is not None:
        records["distrust", name] = None
        events.append(("NODE_TRUSTED", {"node_id": node_id, "by": op.by}))
        drained = tables.drained.get(name)
        if drained is None or drained.by == DRAINED_BY:
            records |= {} if drained is None else {("drained", name): None}
            events.append(("NODE_UNDRAINED", {"node_id": node_id}))
    answer = Done({"status": "trusted", "node_id": node_id})
    return Decision(answer, events=events, records=records, key_lifetime=key_lifetime(tables, at))
