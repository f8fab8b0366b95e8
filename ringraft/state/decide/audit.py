"""The audit trail of administrators' requests, and the queue reset.

The trail is replicated, so the owner of one node cannot erase it.
"""

from __future__ import annotations

from ringraft.state import commands as ops
from ringraft.state.decide.item import cancelled
from ringraft.state.model import Done, Rejected
from ringraft.state.records import AuditRecord, Item
from ringraft.state.tables import Decision, EntryContext, PendingEvent, Tables

AUDIT_MAX = 1000
"""The most records in the audit trail. Older ones are dropped."""

DETAIL_CHARS_MAX = 512

RESET_ITEMS = 1000
RESET_SCAN_MAX = 8192
"""The most items that one ``ResetQueue`` command cancels, and the most that it examines."""


def note(tables: Tables, op: ops.Audit, at: EntryContext) -> Decision | Rejected:
    trail = tables.audit
    number = next(reversed(trail)) + 1 if trail else 1
    record = AuditRecord(number, at.wall_ms, op.by, op.action, op.detail[:DETAIL_CHARS_MAX], op.node_id, op.request_id)
    over = [("audit", one) for one in list(trail)[: max(0, len(trail) + 1 - AUDIT_MAX)]]
    return Decision(Done({"number": number}), records={**dict.fromkeys(over), ("audit", number): record})


def reset_queue(tables: Tables, op: ops.ResetQueue, at: EntryContext) -> Decision | Rejected:
    """Cancel the next page of unfinished items, oldest first."""
    items: dict[str, Item | None] = {}
    events: list[PendingEvent] = []
    after_seq, is_whole = op.after_seq, True
    for examined, item in enumerate(tables.items.after(op.after_seq)):
        if len(items) >= RESET_ITEMS or examined >= RESET_SCAN_MAX:
            is_whole = False
            break
        after_seq = item.spec.seq
        if not item.is_final:
            items[item.spec.id], event = cancelled(item, at, tables.limits, "the queue was reset")
            events.append(event)
    done = Done({"count": len(items), "after_seq": None if is_whole else after_seq})
    return Decision(done, items, events)
