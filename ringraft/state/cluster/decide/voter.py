"""Changes to the voter configuration, one at a time.

A change names the configuration that it was based on (``basis``), so of two concurrent changes only the first takes
effect. No change takes effect before the proposing leader has begun its term. Any two configurations that can be in
force at once therefore differ by one change, and their majorities overlap.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from ringraft.bounds import VOTERS_MAX
from ringraft.state.cluster import commands as ops
from ringraft.state.cluster.records import ClusterTables, VoterRecord
from ringraft.state.model import Done, Epoch, Rejected
from ringraft.state.queue.decision import Decision, EntryContext, decides


def try_again(detail: str) -> Rejected:
    """A temporary rejection: the change may succeed if it is proposed again on the current state."""
    return Rejected("conflict", f"{detail}; try again", members={"try_again": True})


def _refused(tables: ClusterTables, at: EntryContext, basis: int) -> Rejected | None:
    """The reason why the set of voters cannot be changed now, or None."""
    if at.epoch != tables.epoch or at.index <= tables.begun_index:
        return try_again("the leader has not yet committed the first entry of its term")
    if at.index == tables.voters_index:
        return try_again("this log entry already has a membership change, and only one is allowed")
    if basis != tables.voters_index:
        message = f"the change was based on the voters at entry {basis}, but entry {tables.voters_index} changed them"
        return try_again(message)
    return None


@decides(ops.FormVoters)
def form(tables: ClusterTables, op: ops.FormVoters, at: EntryContext) -> Decision | Rejected:
    fault = _refused(tables, at, 0)
    if fault is not None:
        return fault
    if tables.voters:
        return Rejected("conflict", f"the cluster is already formed: {_names(tables)}")
    rows = {founder.node_id.lower(): founder for founder in op.founders}
    if not 0 < len(op.founders) <= VOTERS_MAX or len(rows) != len(op.founders):
        message = f"a cluster needs 1 to {VOTERS_MAX} initial voters with different ids, not {len(op.founders)}"
        return Rejected("invalid_field", message, (("/founders", message),))
    if not op.formation_id or not all(founder.is_voter for founder in op.founders):
        message = "a new cluster needs a formation id, and all its initial nodes must be voters"
        return Rejected("invalid_field", message, (("/founders", message),))
    event = ("VOTERS_FORMED", {"voters": [founder.node_id for founder in op.founders]})
    return _changed(at, rows, "formed", event, formation_id=op.formation_id)


@decides(ops.Refound)
def refound(tables: ClusterTables, op: ops.Refound, at: EntryContext) -> Decision | Rejected:
    if at.epoch.generation <= tables.epoch.generation:
        return Rejected("conflict", f"generation {at.epoch.generation} is not newer than {tables.epoch.generation}")
    rows: dict[str, VoterRecord | None] = {record.node_id.lower(): record for record in op.voters}
    if not 0 < len(op.voters) <= VOTERS_MAX or len(rows) != len(op.voters):
        message = f"a cluster needs 1 to {VOTERS_MAX} voters and learners with different ids, not {len(op.voters)}"
        return Rejected("invalid_field", message)
    if not op.formation_id or not any(record.is_voter for record in op.voters):
        return Rejected("invalid_field", "a cluster needs a formation id and at least one voter")
    gone: dict[str, VoterRecord | None] = {name: None for name in tables.voters}
    event = ("CLUSTER_REFOUNDED", {"voters": [record.node_id for record in op.voters if record.is_voter]})
    decision = _changed(at, gone | rows, "refounded", event, formation_id=op.formation_id, epoch=at.epoch)
    if op.is_copy:
        decision.records = tables.after_copying(op.formation_id, at)
    if op.suspends_tokens:
        valid = (token for token in tables.tokens.values() if not token.is_revoked)
        suspended = {("token", token.token_id): replace(token, is_suspended=True) for token in valid}
        decision.records = {**suspended, **decision.records}  # Those of the original's rented machines are revoked.
    return decision


@decides(ops.AnnounceVoter)
def announce(tables: ClusterTables, op: ops.AnnounceVoter, at: EntryContext) -> Decision | Rejected:
    """Update a node's voter record. This never changes who votes, nor a data directory id that is already recorded."""
    record = tables.voters.get(op.node_id.lower())
    if record is None:
        return _not_a_voter(tables, op.node_id)
    fault = _older(record, op)
    if fault is not None:
        return fault
    if record.data_id not in ("", op.data_id):
        message = f"{op.node_id} is registered with another data directory: it must catch up and be promoted to voter"
        return Rejected("conflict", message)
    given = _announced(record, op, at)
    if given == record:
        return Decision(Done({"status": "exists"}))
    return Decision(Done({"status": "announced"}), voters={op.node_id.lower(): given})


@decides(ops.AdmitVoter)
def admit(tables: ClusterTables, op: ops.AdmitVoter, at: EntryContext) -> Decision | Rejected:
    record = tables.voters.get(op.node_id.lower())
    fault = _refused(tables, at, op.basis)
    if fault is not None:
        return fault
    if record is None:
        return _not_a_voter(tables, op.node_id)
    admitted = replace(_announced(record, op, at), is_voter=True)
    if admitted == record:
        return Decision(Done({"status": "exists"}))
    event = ("VOTER_ADMITTED", {"node_id": record.node_id, "incarnation": op.incarnation})
    return _changed(at, {op.node_id.lower(): admitted}, "admitted", event)


@decides(ops.AddLearner)
def add_learner(tables: ClusterTables, op: ops.AddLearner, at: EntryContext) -> Decision | Rejected:
    fault = _refused(tables, at, op.basis)
    if fault is not None:
        return fault
    name = op.node_id.lower()
    record = tables.voters.get(name)
    if record is not None:
        if record.is_voter or record.address == op.address:
            return Decision(Done({"status": "exists"}))
        record = replace(record, address=op.address)
    elif len(tables.voters) >= VOTERS_MAX:
        return Rejected("conflict", f"the cluster already has {VOTERS_MAX} voters and learners; remove one first")
    elif not tables.voters:
        return try_again("the cluster is not formed yet")
    else:
        record = VoterRecord(op.node_id, op.address, changed_wall_ms=at.wall_ms)
    event = ("LEARNER_ADDED", {"node_id": record.node_id, "address": op.address})
    return _changed(at, {name: record}, "added", event)


@decides(ops.RemoveVoter)
def remove(tables: ClusterTables, op: ops.RemoveVoter, at: EntryContext) -> Decision | Rejected:
    fault = _refused(tables, at, op.basis)
    if fault is not None:
        return fault
    record = tables.voters.get(op.node_id.lower())
    if record is None:
        return _not_a_voter(tables, op.node_id)
    if record.is_voter and sum(one.is_voter for one in tables.voters.values()) == 1:
        return Rejected("conflict", f"{record.node_id} is the last voter: add another one first")
    event = ("VOTER_REMOVED", {"node_id": record.node_id})
    return _changed(at, {op.node_id.lower(): None}, "removed", event)


def _changed(
    at: EntryContext,
    voters: Mapping[str, VoterRecord | None],
    status: str,
    event: tuple[str, dict[str, Any]],
    formation_id: str | None = None,
    epoch: Epoch | None = None,
) -> Decision:
    done = Done({"status": status, "index": at.index})
    return Decision(done, events=(event,), voters=voters, changes_voters=True, formation_id=formation_id, epoch=epoch)


def _announced(record: VoterRecord, op: ops.AnnounceVoter | ops.AdmitVoter, at: EntryContext) -> VoterRecord:
    """The voter record, updated with the node's announcement."""
    given = replace(
        record,
        address=op.address or record.address,
        data_id=op.data_id,
        incarnation=op.incarnation,
        command_version=op.command_version,
    )
    return given if given == record else replace(given, changed_wall_ms=at.wall_ms)


def _older(record: VoterRecord, op: ops.AnnounceVoter) -> Rejected | None:
    if op.data_id != record.data_id or op.incarnation >= record.incarnation:
        return None
    message = f"{record.node_id} is registered with the newer incarnation {record.incarnation}, not {op.incarnation}"
    return Rejected("conflict", message)


def _not_a_voter(tables: ClusterTables, node_id: str) -> Rejected:
    return Rejected(
        "not_found", f"{node_id} is not a voter or learner of this cluster; its members are {_names(tables)}"
    )


def _names(tables: ClusterTables) -> str:
    return ", ".join(record.node_id for record in tables.voters.values()) or "not known yet"
