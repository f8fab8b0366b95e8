"""Quarantine: a variant whose items fail quickly on several nodes is not granted until an operator releases it.

Only consecutive failures soon after the start of an attempt count, and any completion resets the count. Several nodes
are required because one node with a full disk fails everything. Items without a variant are never quarantined, because
they share nothing but their work type. The failures of a worker that is out of service do not count, and no quarantine
begins while a worker without failures is still running an item of the variant.
"""

from __future__ import annotations

from ringraft.state.model import Done, Rejected
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decide.retries import RETRIES_SINCE
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, RecordId, decides
from ringraft.state.queue.records import FaultRecord, Item
from ringraft.state.queue.scheduling.policy import is_quarantined
from ringraft.state.queue.scheduling.suspension import suspension_of
from ringraft.state.queue.tables import QueueTables

FAULTS_MAX = 4096
"""The most variants that are tracked or quarantined. Failures of further variants are not counted."""

ERROR_CHARS_MAX = 200
"""Length of the error excerpt stored with a quarantine. The items have the full text."""


def after_failure(
    tables: QueueTables, item: Item, error: str, at: EntryContext
) -> tuple[dict[RecordId, FaultRecord | None], list[PendingEvent]]:
    """Count the failure of the item's current attempt against its variant."""
    new, grant, limits = item.spec.new, item.grant, tables.limits
    if not new.class_key or grant is None or suspension_of(tables, grant.node_id.lower(), new.work_type):
        return {}, []
    if grant.started_log_ms is not None and at.log_ms - grant.started_log_ms > limits.quarantine_fast_ms:
        return {}, []
    if tables.is_excused(item):
        return {}, []
    key = new.work_type, new.class_key
    before = tables.faults.get(key)
    if before is None:
        if len(tables.faults) >= FAULTS_MAX:
            return {}, []
        before = FaultRecord(*key, 0, (), "")
    elif before.since_wall_ms is not None:
        return {}, []
    node_id, nodes = grant.node_id.lower(), before.nodes
    if node_id not in nodes and len(nodes) < limits.quarantine_nodes:
        nodes = (*nodes, node_id)
    failures = before.failures + 1
    is_over = failures >= limits.quarantine_failures and len(nodes) >= limits.quarantine_nodes
    is_over = is_over and not (tables.version >= RETRIES_SINCE and _runs_elsewhere(tables, item))
    excerpt = error[:ERROR_CHARS_MAX]
    after = FaultRecord(*key, failures, nodes, excerpt, at.wall_ms if is_over else None)
    data = {"work_type": key[0], "config": key[1], "failures": failures, "nodes": list(nodes), "error": excerpt}
    return {("fault", key): after}, [("CONFIG_QUARANTINED", data)] if is_over else []


def _runs_elsewhere(tables: QueueTables, item: Item) -> bool:
    """Whether a registered worker that has not been failing holds another item of the variant."""
    key = item.spec.shape.type_and_variant
    return any(
        tables.items[work_id].spec.shape.type_and_variant == key
        for name, held in tables.indexes.leases.items()
        if name in tables.nodes and name not in item.holders() and (name, key[0]) not in tables.worker_faults
        for work_id in held
    )


def after_success(tables: QueueTables, item: Item) -> dict[RecordId, FaultRecord | None]:
    """Reset the failure count of the item's config. An existing quarantine remains."""
    if not tables.faults:
        return {}
    key = item.spec.shape.type_and_variant
    known = tables.faults.get(key)
    return {("fault", key): None} if known is not None and known.since_wall_ms is None else {}


@decides(ops.LiftQuarantine)
def lift(tables: QueueTables, op: ops.LiftQuarantine, at: EntryContext) -> Decision | Rejected:
    key = op.work_type, op.class_key
    if not is_quarantined(tables, key):
        return Rejected("not_found", f"{op.work_type}/{op.class_key} is not in quarantine")
    data = {"work_type": op.work_type, "config": op.class_key}
    answer, events = Done({"status": "lifted", **data}), (("CONFIG_QUARANTINE_LIFTED", data),)
    return Decision(answer, events=events, records={("fault", key): None}, key_lifetime=key_lifetime(tables, at))
