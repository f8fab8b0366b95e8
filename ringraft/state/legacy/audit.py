"""Up to version 9: one audit trail for all roles, in which only ``loop set`` had a share of its own."""

from __future__ import annotations

from ringraft.state.cluster.records import AuditRecord, ClusterTables
from ringraft.state.queue.decision import RecordId

ENTRIES_MAX = 1000
LOOP_SETS_MAX = 100


def with_request(tables: ClusterTables, record: AuditRecord) -> dict[RecordId, AuditRecord | None]:
    trail = tables.audit
    over = [("audit", number) for number in list(trail)[: max(0, len(trail) + 1 - ENTRIES_MAX)]]
    return {**dict.fromkeys(over), ("audit", record.number): record}


def with_loop_set(tables: ClusterTables, record: AuditRecord) -> dict[RecordId, AuditRecord | None]:
    trail = tables.audit
    records: dict[RecordId, AuditRecord | None] = {}
    alike = [entry.number for entry in trail.values() if entry.action == record.action]
    if len(alike) >= LOOP_SETS_MAX:
        records["audit", alike[0]] = None
    elif len(trail) >= ENTRIES_MAX:
        records["audit", next(iter(trail))] = None
    records["audit", record.number] = record
    return records
