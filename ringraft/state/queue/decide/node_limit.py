"""Limits on how many items of a work type a node may hold.

They count leases, not the node's own load reports: an overloaded node may report nothing and look idle.
"""

from __future__ import annotations

from ringraft.bounds import NODE_LIMIT_MAX
from ringraft.state.model import Done, Rejected
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decision import Decision, EntryContext, decides
from ringraft.state.queue.records import NodeLimitRecord
from ringraft.state.queue.scheduling.policy import EVERY_NODE
from ringraft.state.queue.tables import QueueTables

NODE_LIMITS_MAX = 4096
"""The most limits that can be set."""


@decides(ops.SetNodeLimits)
def set_limits(tables: QueueTables, op: ops.SetNodeLimits, at: EntryContext) -> Decision | Rejected:
    faults = []
    given: dict[tuple[str, str], NodeLimitRecord | None] = {}
    for number, (node_id, work_type, limit) in enumerate(op.limits):
        if limit is not None and not 0 <= limit <= NODE_LIMIT_MAX:
            faults.append((f"/limits/{number}/limit", f"{limit} is not from 0 to {NODE_LIMIT_MAX}"))
        name = node_id.lower()
        given[name, work_type] = None if limit is None else NodeLimitRecord(name, work_type, limit)
    if faults:
        return Rejected("invalid_field", f"the limit {faults[0][1]}", tuple(faults))
    changed = {key: record for key, record in given.items() if tables.node_limits.get(key) != record}
    gone = {key for key, record in changed.items() if record is None}
    if len((tables.node_limits.keys() | changed.keys()) - gone) > NODE_LIMITS_MAX:
        return Rejected("conflict", f"there would be more than {NODE_LIMITS_MAX} node limits: set some to null first")
    listed = [
        {"node_id": key[0], "work_type": key[1], "limit": None if record is None else record.limit}
        for key, record in changed.items()
    ]
    events = (("NODE_LIMITS_CHANGED", {"name": EVERY_NODE, "limits": listed}),) if changed else ()
    records = {("node_limit", key): record for key, record in changed.items()}
    answer = Done({"status": "set", "count": len(changed)})
    return Decision(answer, events=events, records=records, key_lifetime=key_lifetime(tables, at))
