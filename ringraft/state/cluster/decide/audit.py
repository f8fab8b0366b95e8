"""The newest part of the audit log. It is replicated, so the owner of one node cannot erase it.

Each role has its own share, so an entry replaces only an older one of the same role. The voters' archives keep more.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ringraft.bounds import AUDIT_DETAIL_CHARS_MAX
from ringraft.state.cluster import commands as ops
from ringraft.state.cluster.decide.credential import ROLES
from ringraft.state.cluster.records import AuditRecord, ClusterTables
from ringraft.state.legacy import audit as legacy
from ringraft.state.model import AuditNote, Done, Rejected
from ringraft.state.queue.decision import Decision, EntryContext, RecordId, decides
from ringraft.state.queue.storage.indexes import Indexes

AUDIT_MAX = 1000
"""The most entries of one role in the state. Older ones are dropped."""
SHARES_SINCE = 10
ACTION_CHARS_MAX = 128
CLUSTER = "cluster"
"""The share of what the cluster does by itself."""
ID_FIELDS = ("work_id", "campaign_id", "schedule_id", "id")
"""The fields of an outcome that name what the command has created or changed."""

Records = dict[RecordId, AuditRecord | None]


def role_of(author: str) -> str:
    """A token's name starts with its role. ``anybody`` is the admin of a cluster without a secret."""
    role = "admin" if author == "anybody" else author.partition(":")[0]
    return role if role in ROLES else CLUSTER


@decides(ops.Audit)
def note(tables: ClusterTables, op: ops.Audit, at: EntryContext) -> Decision | Rejected:
    record = _numbered(tables, AuditNote(op.by, op.action, (), op.detail, op.node_id, op.request_id), op.detail, at)
    records = _appended(tables, record) if tables.version >= SHARES_SINCE else legacy.with_request(tables, record)
    return Decision(Done({"number": record.number}), records=records)


def with_note(tables: ClusterTables, note: AuditNote, outcome: Mapping[str, Any], at: EntryContext) -> Records:
    """Record a command that was applied. Only its outcome has an id that the cluster has generated."""
    names = (outcome[name] for name in ID_FIELDS if isinstance(outcome.get(name), str))
    name = next(names, "")
    detail = note.detail if name in note.detail else f"{name}: {note.detail}"
    return _appended(tables, _numbered(tables, note, detail, at))


def with_loop_set(tables: ClusterTables, by: str, detail: str, at: EntryContext) -> Records:
    """Since ``SHARES_SINCE`` the command brings its own note."""
    if tables.version >= SHARES_SINCE:
        return {}
    return legacy.with_loop_set(tables, _numbered(tables, AuditNote(by, "POST /loop/set"), detail, at))


def _numbered(tables: ClusterTables, note: AuditNote, detail: str, at: EntryContext) -> AuditRecord:
    number = next(reversed(tables.audit), 0) + 1
    detail = detail[:AUDIT_DETAIL_CHARS_MAX]
    return AuditRecord(number, at.wall_ms, note.by, note.action, detail, note.node_id, note.request_id, note.effects)


def _appended(tables: ClusterTables, record: AuditRecord) -> Records:
    share = tables.indexes.audit_shares.get(role_of(record.by), {})
    records: Records = {("audit", next(iter(share))): None} if len(share) >= AUDIT_MAX else {}
    return records | {("audit", record.number): record}


def index_entry(indexes: Indexes, old: AuditRecord | None, new: AuditRecord | None) -> None:
    """Index an entry that is added or removed."""
    if new is not None:
        indexes.audit_shares.setdefault(role_of(new.by), {})[new.number] = None
    elif old is not None:
        del indexes.audit_shares[role_of(old.by)][old.number]
