"""Draining nodes: a drained node is granted no new work.

The drain is replicated, so it survives the node's restart and every leader sees it.
"""

from __future__ import annotations

from ringraft.state.cluster import commands as ops
from ringraft.state.cluster.records import ClusterTables
from ringraft.state.model import Done, Rejected
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decide.failing_workers import Effects, keys_of
from ringraft.state.queue.decision import Decision, EntryContext, decides
from ringraft.state.queue.records import DrainedRecord

DRAINED_MAX = 4096
"""The most nodes that can be drained at once."""


@decides(ops.DrainNode)
def drain(tables: ClusterTables, op: ops.DrainNode, at: EntryContext) -> Decision | Rejected:
    node_id = original_id(tables, op.node_id)
    if node_id is None:
        return Rejected("not_found", f"no node {op.node_id} is known; see ringraft node list")
    answer, name = Done({"status": "drained", "node_id": node_id}), node_id.lower()
    if name in tables.drained:
        return Decision(answer, key_lifetime=key_lifetime(tables, at))
    if len(tables.drained) >= DRAINED_MAX:
        return Rejected("conflict", f"{DRAINED_MAX} nodes are drained, which is the limit: undrain one first")
    record = DrainedRecord(node_id, at.wall_ms, op.by)
    events = (("NODE_DRAINED", {"node_id": node_id, "by": op.by}),)
    return Decision(answer, events=events, records={("drained", name): record}, key_lifetime=key_lifetime(tables, at))


@decides(ops.UndrainNode)
def undrain(tables: ClusterTables, op: ops.UndrainNode, at: EntryContext) -> Decision | Rejected:
    name = op.node_id.lower()
    drained = tables.drained.get(name)
    node_id = original_id(tables, op.node_id) if drained is None else drained.node_id
    if node_id is None:
        return Rejected("not_found", f"no node {op.node_id} is known; see ringraft node list")
    if (why := tables.why_stays_drained(node_id)) is not None:
        return Rejected("conflict", why)
    effects = Effects(tables, at)
    effects.clear(keys_of(tables, name))
    if drained is not None:
        effects.records["drained", name] = None
        effects.events.append(("NODE_UNDRAINED", {"node_id": node_id}))
    answer = Done({"status": "undrained", "node_id": node_id})
    return Decision(answer, events=effects.events, records=effects.records, key_lifetime=key_lifetime(tables, at))


def original_id(tables: ClusterTables, node_id: str) -> str | None:
    """The id of a node or voter in its original letter case; None if it is unknown."""
    name = node_id.lower()
    record = tables.nodes.get(name) or tables.voters.get(name)
    return None if record is None else record.node_id
