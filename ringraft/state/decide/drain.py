"""Nodes that are to have no more work: before an update, or because something is wrong with them."""

from __future__ import annotations

from ringraft.state import commands as ops
from ringraft.state.decide.control import remembered
from ringraft.state.model import Done, Rejected
from ringraft.state.records import DrainedRecord
from ringraft.state.tables import Decision, EntryContext, Tables

DRAINED_MAX = 4096
"""Nodes drained at once; part of what apply does."""


def drain(tables: Tables, op: ops.DrainNode, at: EntryContext) -> Decision | Rejected:
    known = spelled(tables, op.node_id)
    if known is None:
        return Rejected("not_found", f"no node {op.node_id} is known; GET /peers lists those that are")
    answer, name = Done({"status": "drained", "node_id": known}), known.lower()
    if name in tables.drained:
        return Decision(answer, remembered=remembered(tables, at))
    if len(tables.drained) >= DRAINED_MAX:
        return Rejected("conflict", f"{DRAINED_MAX} nodes are drained, the most there may be: undrain one first")
    record = DrainedRecord(known, at.wall_ms, op.by)
    events = (("NODE_DRAINED", {"node_id": known, "by": op.by}),)
    return Decision(answer, events=events, records={("drained", name): record}, remembered=remembered(tables, at))


def undrain(tables: Tables, op: ops.UndrainNode, at: EntryContext) -> Decision | Rejected:
    name = op.node_id.lower()
    drained = tables.drained.get(name)
    if drained is None:
        known = spelled(tables, op.node_id)
        if known is None:
            return Rejected("not_found", f"no node {op.node_id} is known; GET /peers lists those that are")
        return Decision(Done({"status": "undrained", "node_id": known}), remembered=remembered(tables, at))
    answer = Done({"status": "undrained", "node_id": drained.node_id})
    events = (("NODE_UNDRAINED", {"node_id": drained.node_id}),)
    return Decision(answer, events=events, records={("drained", name): None}, remembered=remembered(tables, at))


def spelled(tables: Tables, node_id: str) -> str | None:
    """The id of a node or voter as it writes it itself; None when neither is known."""
    name = node_id.lower()
    record = tables.nodes.get(name) or tables.voters.get(name)
    return None if record is None else record.node_id
