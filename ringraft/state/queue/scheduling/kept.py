"""Up to version 12: a training that is kept for the worker that has its games. Such items outlive an upgrade.

The worker is the target in the item's shape, so other workers' claims pay nothing for the rule. The worker itself is
reserved for the item (``reservations``). The leader frees the item when the worker is not going to take it soon.
"""

from __future__ import annotations

from dataclasses import replace

from ringraft.state.legacy.reservations import RESERVATIONS_SINCE
from ringraft.state.queue.commands import Claim
from ringraft.state.queue.records import Item, Retries, ShapeKey, class_of_shape
from ringraft.state.queue.scheduling.policy import (
    FreeCapacity,
    has_room,
    is_drained,
    limit_of,
    offered_classes,
    worker_refused_because,
)
from ringraft.state.queue.tables import QueueTables


def is_well(tables: QueueTables, shape: ShapeKey, node_id: str) -> bool:
    """Whether a worker (lower-case id) is up, may run such an item, and has not failed its last one of that type."""
    node = tables.nodes.get(node_id)
    if node is None or not node.is_worker or not node.is_up or is_drained(tables, node_id):
        return False
    if (node_id, shape.work_type) in tables.worker_faults or limit_of(tables, node_id, shape.work_type) == 0:
        return False
    return worker_refused_because(tables, shape, node) is None


def kept(item: Item, node_id: str, log_ms: int, check_log_ms: int = 0) -> Item:
    """Keep a ready item for a worker (lower-case id). It must be an item of a variant, and avoid no workers."""
    known = item.spec.retries or Retries()
    timed = replace(known, kept_for=node_id, since_log_ms=log_ms, check_log_ms=check_log_ms, idle_checks=0)
    return item._replace(spec=replace(item.spec, retries=timed))


def freed(item: Item) -> Item:
    """The item for any worker."""
    known = item.spec.retries
    if known is None or not known.kept_for:
        return item
    rest = replace(known, kept_for="", since_log_ms=0, check_log_ms=0, idle_checks=0)
    return item._replace(spec=replace(item.spec, retries=None if rest == Retries() else rest))


def narrowed(tables: QueueTables, op: Claim, spare: FreeCapacity) -> Claim:
    """Before there were reservations: the claim for only the work types of what is kept for its node."""
    if tables.version >= RESERVATIONS_SINCE:
        return op
    items = (tables.items[name] for name in tables.indexes.kept.get(spare.node_id, ()))
    if not (shapes := [item.spec.shape for item in items if item.is_ready]):
        return op
    offered = {
        key for key, _ in offered_classes(tables, op.work_types) if has_room(tables, spare.node_id, key.work_type)
    }
    work_types = {
        shape.work_type
        for shape in shapes
        if class_of_shape(shape) in offered and spare.refuses(shape) is None and tables.state_holder(shape) is None
    }
    return replace(op, work_types=tuple(sorted(work_types))) if work_types else op
