"""Up to version 12: how a gang collected its workers.

A claiming worker that could run a gang item makes an offer for it and waits. The offers are stored in a gang
reservation (``GatheringRecord``). When there are enough, one entry grants the item to all members, each with its own
token. Each member receives its grant in its next claim, and its long poll is woken for that. There is one gang
reservation at a time, so two gangs cannot each hold half of their workers. A reservation times out in log time.

A reservation is binding while enough workers are registered and up, and the submitter's lease quota is large enough. A
worker in a binding reservation is granted nothing else, or a stream of single items would starve the gang. For the same
reason, the submitter's leases are reserved for the gang as they become free.

A binding reservation that times out counts as its class's turn. It starts a cooldown of the same length, in which no
reservation is binding and the item backs off. Gangs that never form therefore waste at most half of the workers' time.
A reservation that starts among idle workers during the cooldown gets its full timeout afterwards. The shape that timed
out then yields to gangs that have waited longer, and its next timeout is doubled to outlast long-running items.

A busy worker may offer too, and is granted nothing more until it is free. So a gang can form among workers that are
never all idle at once. No more workers are reserved than the gang needs.

A worker with preemptible work (``preemption``) records a planned preemption when it renews its leases. It stops the
work only after every other member has offered or planned one too, so nothing is preempted for a gang that cannot form.
"""

from __future__ import annotations

from collections.abc import Iterator

from ringraft.state.queue.records import GangOffer, GatheringRecord, Item, PlannedPreemption
from ringraft.state.queue.scheduling.policy import FreeCapacity, has_leases, has_room, room_for
from ringraft.state.queue.tables import QueueTables

OFFER_MS = 65_000
"""How long a node stays in a gang reservation without claiming again: longer than a claim's long poll."""


def may_offer(tables: QueueTables, item: Item, spare: FreeCapacity, work_types: tuple[str, ...] | None) -> bool:
    """Whether a node that claims these work types could be a member of the item's gang."""
    shape = item.spec.shape
    if work_types is not None and shape.work_type not in work_types:
        return False
    return has_room(tables, spare.node_id, shape.work_type) and spare.refuses(shape) is None and spare.fits(shape)


def valid_offers(tables: QueueTables, record: GatheringRecord, log_ms: int) -> Iterator[GangOffer]:
    """The offers to join a gang that have not expired and whose nodes are up, not drained and within their limits."""
    for offer in record.offers:
        name = offer.node_id.lower()
        node = tables.nodes.get(name)
        is_there = (node is None or node.is_up) and name not in tables.drained
        work_type = tables.items[record.work_id].spec.shape.work_type
        if (
            offer.until_log_ms > log_ms
            and is_there
            and room_for(tables, name) > 0
            and has_room(tables, name, work_type)
        ):
            yield offer


def valid_planned_preemptions(tables: QueueTables, record: GatheringRecord, log_ms: int) -> Iterator[PlannedPreemption]:
    """The preemptions planned for a gang that have not expired and whose nodes are up and not drained."""
    for planned in record.promises:
        node = tables.nodes.get(planned.node_id)
        if planned.until_log_ms > log_ms and node is not None and node.is_up and planned.node_id not in tables.drained:
            yield planned


def is_needed_for_gang(tables: QueueTables, record: GatheringRecord, spare: FreeCapacity) -> bool:
    """Whether to reserve this node for the gang: the node has already offered, is free, or the gang lacks workers.

    While the submitter's quota blocks the gang, a free node is reserved only if the gang has too few free workers.
    """
    item = tables.items[record.work_id]
    if has_offered(record, spare.node_id):
        return True
    others = list(valid_offers(tables, record, tables.log_ms))
    if spare.has(item.spec.shape):
        if has_leases(tables, item.spec.shape):
            return True
        others = [one for one in others if is_free(tables, one.node_id, item)]
    return len(others) < item.spec.shape.gang_size


def is_free(tables: QueueTables, node_id: str, item: Item) -> bool:
    """Whether the item fits beside a node's current leases."""
    node = tables.nodes.get(node_id.lower())
    return node is None or FreeCapacity(tables, node_id.lower(), node.capabilities).has(item.spec.shape)


def is_complete(tables: QueueTables, record: GatheringRecord, spare: FreeCapacity) -> bool:
    """Whether a claim by this node would complete the gang."""
    item = tables.items[record.work_id]
    others = [one for one in valid_offers(tables, record, tables.log_ms) if one.node_id.lower() != spare.node_id]
    free = sum(1 for one in others if is_free(tables, one.node_id, item))
    is_free_too = spare.has(item.spec.shape) and has_leases(tables, item.spec.shape)
    return is_free_too and free + 1 >= item.spec.shape.gang_size


def has_offered(record: GatheringRecord, node_id: str) -> bool:
    """Whether a node (lower-case id) has offered to join the gang."""
    return any(offer.node_id.lower() == node_id for offer in record.offers)
