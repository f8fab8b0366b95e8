"""Gangs: items that run on several workers at once.

The claim of the last free member names the others, and one entry grants the item to all, each with its own token. The
others receive their grants in their next claims, and their long polls are woken for that.

The members share one attempt: any member's failure, release or expiry ends it for all. Rank 0 supplies the item's
progress, result and follow-up items. Another member's completion ends only its own lease, and adds its files.
"""

from __future__ import annotations

from collections.abc import Sequence

from ringraft.state.model import TOKENS_PER_ENTRY, Done, WorkState
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide.item import item_event_data
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent
from ringraft.state.queue.records import (
    Grant,
    Item,
    KeyRecord,
    Member,
    QueueKey,
    ShapeKey,
    member_on,
)
from ringraft.state.queue.scheduling.picks import may_start
from ringraft.state.queue.scheduling.policy import (
    FreeCapacity,
    has_leases,
    has_room,
    is_drained,
    room_for,
)
from ringraft.state.queue.tables import QueueTables


def grant_picked(
    tables: QueueTables, queue: QueueKey, op: ops.Claim, spare: FreeCapacity, lease_ms: int, at: EntryContext
) -> Decision | None:
    """Grant a queue's first gang to the claim's members. None if it no longer fits on one of them."""
    shape, leases = queue.shape, [*op.members, (op.node_id, lease_ms)]
    first = next(tables.indexes.ready_of(shape, queue.source), None)
    names = {node_id.lower() for node_id, _ in leases}
    if first is None or not len(leases) == len(names) == shape.gang_size:
        return None
    if at.grants + shape.gang_size > TOKENS_PER_ENTRY or not has_leases(tables, shape):
        return None
    if not may_start(tables, shape, spare) or not all(_may_join(tables, shape, name) for name in names):
        return None
    return grant_to_all(tables, tables.bound_late(tables.items[first[1]]), leases, op, spare, at)


def _may_join(tables: QueueTables, shape: ShapeKey, node_id: str) -> bool:
    """Only the leader has seen the member's claim, which may have other capabilities than it has registered."""
    if node_id in shape.excluded_nodes:
        return False
    if is_drained(tables, node_id) or room_for(tables, node_id) < 1 or not has_room(tables, node_id, shape.work_type):
        return False
    node = tables.nodes.get(node_id)
    return node is None or FreeCapacity(tables, node_id, node.capabilities).has(shape)


def grant_to_all(
    tables: QueueTables,
    item: Item,
    leases: Sequence[tuple[str, int]],
    op: ops.Claim,
    spare: FreeCapacity,
    at: EntryContext,
) -> Decision:
    """``leases`` has each member's node id and lease time, by rank."""
    first_token = at.index * TOKENS_PER_ENTRY + at.grants
    members = tuple(
        Member(
            node_id,
            first_token + rank,
            lease_ms,
            at.log_ms + lease_ms,
            at.wall_ms + lease_ms,
            is_told=node_id.lower() == op.node_id.lower(),
        )
        for rank, (node_id, lease_ms) in enumerate(leases)
    )
    shared_gpus: tuple[int, ...] = ()
    for member in members:
        name = member.node_id.lower()
        node = tables.nodes.get(name)
        left = spare if member.is_told else FreeCapacity(tables, name, b"" if node is None else node.capabilities)
        shared_gpus += left.take(item.spec.shape, member.token)
    granted = with_members(
        item._replace(state=WorkState.ASSIGNED, shared_gpus=shared_gpus), members, Grant("", 0, 0, 0, 0)
    )
    [token] = [member.token for member in members if member.is_told]
    data = {**item_event_data(item.spec), "nodes": [member.node_id for member in members]}
    events: list[PendingEvent] = [("GANG_FORMED", data)]
    for member in members:
        events.append(
            ("WORK_CLAIMED", {**item_event_data(item.spec), "node_id": member.node_id, "token": member.token})
        )
    return Decision(
        Done({"claimed": [item.spec.work_id], "tokens": [token], "reasons": {}}),
        {item.spec.id: granted},
        events,
        grants=len(members),
        key_lifetime=grant_key_lifetime(tables, item, token, at),
    )


def with_members(item: Item, members: tuple[Member, ...], grant: Grant) -> Item:
    """Set a gang's members. The item's grant is rank 0's and expires with the earliest active member."""
    first = members[0]
    live = [member for member in members if not member.is_done]
    return item._replace(
        grant=grant._replace(
            node_id=first.node_id,
            token=first.token,
            lease_ms=first.lease_ms,
            expires_log_ms=min(member.expires_log_ms for member in live),
            expires_wall_ms=min(member.expires_wall_ms for member in live),
        ),
        members=members,
    )


def renewed(
    item: Item, token: int, at: EntryContext, *, is_done: bool = False, gpu_name: str = ""
) -> tuple[Item, Member]:
    """Extend one member's lease from now, or end it with ``is_done``."""
    assert item.grant is not None
    members = tuple(
        member
        if member.token != token
        else member._replace(
            expires_log_ms=at.log_ms + member.lease_ms,
            expires_wall_ms=at.wall_ms + member.lease_ms,
            is_told=True,
            is_done=is_done,
            gpu_name=gpu_name or member.gpu_name,
        )
        for member in item.members
    )
    return with_members(item, members, item.grant), next(member for member in members if member.token == token)


def collect(tables: QueueTables, op: ops.Claim, at: EntryContext) -> Decision | None:
    """Deliver a gang item that was granted while the claiming node waited, and restart the node's lease.

    Returns None if there is no such item.
    """
    node_id = op.node_id.lower()
    unclaimed_grants = [tables.items[work_id] for work_id in tables.indexes.unclaimed_grants.get(node_id, ())]
    # Sort by age, because the index's order differs after a restore.
    for item in sorted(unclaimed_grants, key=lambda one: one.spec.seq):
        if op.work_types is not None and item.spec.shape.work_type not in op.work_types:
            continue
        member = member_on(item, node_id)
        assert member is not None
        claimed, _ = renewed(item, member.token, at)
        answer = Done({"claimed": [item.spec.work_id], "tokens": [member.token], "reasons": {}})
        return Decision(
            answer, {item.spec.id: claimed}, key_lifetime=grant_key_lifetime(tables, item, member.token, at)
        )
    return None


def grant_key_lifetime(tables: QueueTables, item: Item, token: int, at: EntryContext) -> KeyRecord:
    """The idempotency record of a claim that was granted one lease."""
    until_log_ms = at.log_ms + tables.limits.key_grace_ms
    return KeyRecord("", "", b"", b"", until_log_ms=until_log_ms, leases=((item.spec.id, token),))
