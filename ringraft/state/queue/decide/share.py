"""Submitters' weights and quotas."""

from __future__ import annotations

from ringraft.bounds import WEIGHT_MAX
from ringraft.state.model import TOKENS_PER_ENTRY, Done, Rejected
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decision import Decision, EntryContext, RecordId, decides
from ringraft.state.queue.records import LENGTH_MAX, LengthRecord, ShareRecord
from ringraft.state.queue.scheduling.policy import OPERATOR
from ringraft.state.queue.tables import QueueTables

SHARES_MAX = 1024
"""The most submitters with a weight or quota of their own."""

BOUNDS = {"weight": (1, WEIGHT_MAX), "items": (0, 1 << 32), "leases": (0, TOKENS_PER_ENTRY)}
"""The allowed range of a submitter's weight and of its two quotas."""


@decides(ops.SetShares)
def set_shares(tables: QueueTables, op: ops.SetShares, at: EntryContext) -> Decision | Rejected:
    faults = []
    given: dict[str, ShareRecord] = {}
    for number, (submitter, part, value) in enumerate(op.changes):
        least, most = BOUNDS.get(part, (0, -1))
        if value is not None and not least <= value <= most:
            message = (
                f"{value} is not from {least} to {most}" if part in BOUNDS else f"is not one of {', '.join(BOUNDS)}"
            )
            faults.append((f"/changes/{number}/{part}", message))
            continue
        name = "" if submitter == OPERATOR else submitter
        one = given.get(name) or tables.shares.get(name) or ShareRecord(name)
        parts = {"weight": one.weight, "items": one.items, "leases": one.leases, part: value}
        given[name] = ShareRecord(name, parts["weight"], parts["items"], parts["leases"])
    if faults:
        return Rejected("invalid_field", f"the share {faults[0][1]}", tuple(faults))
    changed = {name: one if one != ShareRecord(name) else None for name, one in given.items()}
    changed = {name: one for name, one in changed.items() if tables.shares.get(name) != one}
    gone = {name for name, one in changed.items() if one is None}
    if len((tables.shares.keys() | changed.keys()) - gone) > SHARES_MAX:
        return Rejected("conflict", f"there would be more than {SHARES_MAX} shares: set some to null first")
    events = (("SHARES_CHANGED", {"submitters": [name or OPERATOR for name in changed]}),) if changed else ()
    answer = Done({"status": "set", "count": len(changed)})
    records = {("share", name): one for name, one in changed.items()}
    return Decision(answer, events=events, records=records, key_lifetime=key_lifetime(tables, at))


@decides(ops.SetLengths)
def set_lengths(tables: QueueTables, op: ops.SetLengths, at: EntryContext) -> Decision | Rejected:
    records: dict[RecordId, LengthRecord | None] = {("length", key): None for key in tables.lengths}
    for work_type, name, length in op.lengths:
        if not 1 <= length <= LENGTH_MAX:
            return Rejected("invalid_field", f"the length {length} of {name} is not from 1 to {LENGTH_MAX}")
        records["length", (work_type, name)] = LengthRecord(work_type, name, length)
    return Decision(Done({}), records=records)
