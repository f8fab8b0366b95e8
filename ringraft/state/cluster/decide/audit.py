"""The audit trail of administrators' requests.

The trail is replicated, so the owner of one node cannot erase it.
"""

from __future__ import annotations

from ringraft.state.cluster import commands as ops
from ringraft.state.cluster.records import AuditRecord, ClusterTables
from ringraft.state.model import Done, Rejected
from ringraft.state.queue.decision import Decision, EntryContext, RecordId, decides

AUDIT_MAX = 1000
"""The most records in the audit trail. Older ones are dropped."""

UNPRIVILEGED_MAX = AUDIT_MAX // 10
DETAIL_CHARS_MAX = 512


@decides(ops.Audit)
def note(tables: ClusterTables, op: ops.Audit, at: EntryContext) -> Decision | Rejected:
    trail = tables.audit
    number = next(reversed(trail)) + 1 if trail else 1
    record = AuditRecord(number, at.wall_ms, op.by, op.action, op.detail[:DETAIL_CHARS_MAX], op.node_id, op.request_id)
    over = [("audit", one) for one in list(trail)[: max(0, len(trail) + 1 - AUDIT_MAX)]]
    return Decision(Done({"number": number}), records={**dict.fromkeys(over), ("audit", number): record})


def with_unprivileged(
    tables: ClusterTables, by: str, action: str, detail: str, at: EntryContext
) -> dict[RecordId, AuditRecord | None]:
    """Record an action that any submitter may take. Many of them replace each other, and not the administrators'."""
    trail = tables.audit
    number = next(reversed(trail), 0) + 1
    records: dict[RecordId, AuditRecord | None] = {}
    alike = [one.number for one in trail.values() if one.action == action]
    if len(alike) >= UNPRIVILEGED_MAX:
        records["audit", alike[0]] = None
    elif len(trail) >= AUDIT_MAX:
        records["audit", next(iter(trail))] = None
    records["audit", number] = AuditRecord(number, at.wall_ms, by, action, detail[:DETAIL_CHARS_MAX], "", "")
    return records
