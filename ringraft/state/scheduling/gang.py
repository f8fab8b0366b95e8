"""Gangs: items that need several workers at once.

Theory of operation. A worker that claims and could have a gang item makes an offer for it, which is kept in the
state as a *gathering*; it is answered that it waits. As soon as as many nodes have offered as the item needs, one
entry grants all of them, each with a token of its own, and each is told at its next claim, for which its parked one
is woken. There is one gathering at a time, so no two gangs can hold half of their workers each. It ends in log time.

While enough workers are registered and up, and its submitter may have as many leases, a gathering is *firm*: who has
offered is granted nothing else meanwhile, or a gang would never come together beside a stream of single items. For the
same reason its submitter's leases are kept for it as they become free. Otherwise an offer binds nobody.

After a firm one that was in vain its class has had its turn, and no gathering is firm for as long: so however many
gangs never come together, at most half of the workers' time is lost to them. One that begins meanwhile, among workers
that have nothing else, has its own time after that. The item steps back for as long. Then gangs of its *shape* (who
can run one can run all) let others go first that have waited for longer: so each has its time, however many before it
never come together. The next of that shape is gathered for twice as long: who runs long items is free some time.

A worker that still runs something else beside which the item does not fit may offer too, and is granted nothing more
until it is free: so a gang comes together among workers that are never all idle. No more than it needs are held back.

A worker whose lower work may be preempted (``decide/preempt.py``) promises to end it when it renews its leases. It does
so once all others of the gang have offered or promised: nothing is ended for a gang that cannot come together.

The attempt of a gang is one: any member's failure, release or lost lease ends it for all. Rank 0 speaks for all of
them when it completes the item; the others' completion ends their own part.
"""

from __future__ import annotations

from collections.abc import Iterator

from ringraft.state.records import GatheringRecord, Item, Member, Offer, Promise, ShapeKey
from ringraft.state.scheduling.policy import (
    Spare,
    has_leases,
    has_room,
    room_for,
)
from ringraft.state.tables import Tables

OFFER_MS = 65_000
"""How long an offer holds without another claim of its node: longer than a claim may wait."""


def size_of(shape: ShapeKey) -> int:
    """How many workers items of this shape need at once; 0 for those that any one worker can run."""
    return shape[5]


def may_offer(tables: Tables, item: Item, spare: Spare, work_types: tuple[str, ...] | None) -> bool:
    """Whether a node that claims so could be one of the item's workers."""
    shape = item.spec.shape
    if work_types is not None and shape[0] not in work_types:
        return False
    return has_room(tables, spare.node_id, shape[0]) and (spare.refuses(shape) is None)


def standing_offers(tables: Tables, record: GatheringRecord, log_ms: int) -> Iterator[Offer]:
    """The offers that still hold: of nodes that are up, not drained, and have room."""
    for offer in record.offers:
        node_id, _, until_log_ms = offer
        name = node_id.lower()
        node = tables.nodes.get(name)
        is_there = (node is None or node.is_up) and name not in tables.drained
        work_type = tables.items[record.work_id].spec.shape[0]
        if until_log_ms > log_ms and is_there and room_for(tables, name) > 0 and has_room(tables, name, work_type):
            yield offer


def standing_promises(tables: Tables, record: GatheringRecord, log_ms: int) -> Iterator[Promise]:
    """The promises that still hold: of nodes that are up and not drained."""
    for promise in record.promises:
        node = tables.nodes.get(promise[0])
        if promise[1] > log_ms and node is not None and node.is_up and promise[0] not in tables.drained:
            yield promise


def has_place(tables: Tables, record: GatheringRecord, spare: Spare) -> bool:
    """Whether a node that may offer is wanted: it has offered, it is free, or fewer have offered than are needed.
    While its leases are not free a gang needs no more workers than it has."""
    item = tables.items[record.work_id]
    if has_offered(record, spare.node_id):
        return True
    others = list(standing_offers(tables, record, tables.log_ms))
    if spare.has(item.spec.shape):
        if has_leases(tables, item.spec.shape):
            return True
        others = [one for one in others if is_free(tables, one[0], item)]
    return len(others) < size_of(item.spec.shape)


def is_free(tables: Tables, node_id: str, item: Item) -> bool:
    """Whether a node that has offered has no other lease in the item's way."""
    node = tables.nodes.get(node_id.lower())
    return node is None or Spare(tables, node_id.lower(), node.capabilities).has(item.spec.shape)


def is_complete(tables: Tables, record: GatheringRecord, spare: Spare) -> bool:
    """Whether a claim of this node would bring the gang together."""
    item = tables.items[record.work_id]
    others = [one for one in standing_offers(tables, record, tables.log_ms) if one[0].lower() != spare.node_id]
    free = sum(1 for one in others if is_free(tables, one[0], item))
    is_free_too = spare.has(item.spec.shape) and has_leases(tables, item.spec.shape)
    return is_free_too and free + 1 >= size_of(item.spec.shape)


def has_offered(record: GatheringRecord, node_id: str) -> bool:
    """Whether a node (lower-case id) has made an offer."""
    return any(offer[0].lower() == node_id for offer in record.offers)


def member_with(item: Item, token: int) -> Member | None:
    """The member that was granted with this token."""
    return next((member for member in item.members if member.token == token), None)


def member_on(item: Item, node_id: str) -> Member | None:
    """The member on a node (lower-case id)."""
    return next((member for member in item.members if member.node_id.lower() == node_id), None)
