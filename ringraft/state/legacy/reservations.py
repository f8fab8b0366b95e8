"""Version 12: how an item gets room that is larger than what its worker frees at a time.

Without them, each GPU would be refilled as soon as it is free, and an item for all of them would never start.

A claim *overtakes* an item if it starts a later one on resources that the item needs. Instead, the worker is
reserved: the item's CPUs, memory and GPUs count as taken there, and the item is the next one that starts once it fits.
Work that fits beside it goes on, and so do the items of its class that have a higher priority.

Only the first item of a shape has its turn, so a shape has one reservation, and a worker has one. An item that is kept
for a worker always has its turn there. A reservation binds only while its item could start on the idle worker.

Nobody knows when a running item ends. So the reservation moves to another worker that has replaced all its work
meanwhile. Each stay lasts at least as long as all earlier ones together, so one of them outlasts the running items.

A gang needs several workers at one moment, and collects them in ``gang_offers``.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from ringraft.state.matching import need_of
from ringraft.state.model import TOKENS_PER_ENTRY
from ringraft.state.queue.decision import EntryContext, RecordId
from ringraft.state.queue.records import Item, ReservationRecord, ShapeKey, class_of_shape
from ringraft.state.queue.scheduling.policy import FreeCapacity, due_at, has_room, is_drained, offered_classes
from ringraft.state.queue.storage.indexes import SEQ_BITS, priority_at, sort_key
from ringraft.state.queue.tables import QueueTables

RESERVATIONS_SINCE = 12

WorkTypes = tuple[str, ...] | None


def waiting_shapes(tables: QueueTables, work_types: WorkTypes, spare: FreeCapacity) -> dict[ShapeKey, int]:
    """Return the shapes that would start on this worker if it were idle, each with the sort key of its first item."""
    places: dict[ShapeKey, int] = {}
    for shape, priority in tables.shapes_on_demand(work_types, spare):
        # Such an item is younger than all queued ones.
        place = (1 << SEQ_BITS) - 1 - (priority << SEQ_BITS)
        places[shape] = min(place, places.get(shape, place))
    for key, of_class in offered_classes(tables, work_types):
        if not has_room(tables, spare.node_id, key.work_type):
            continue
        for shape, queued in of_class.shapes.items():
            first = queued.ready.top()
            if first is not None and not shape.gang_size:
                places[shape] = min(first[0], places.get(shape, first[0]))
    return {
        shape: place
        for shape, place in places.items()
        if spare.refuses(shape) is None and tables.state_holder(shape) is None
    }


def reserved_shape(tables: QueueTables, work_types: WorkTypes, spare: FreeCapacity) -> ShapeKey | None:
    """Return the shape for which the worker makes room, or None."""
    record, kept_ids = tables.reservations.get(spare.node_id), tables.indexes.kept.get(spare.node_id, ())
    if tables.version < RESERVATIONS_SINCE or (record is None and not kept_ids):
        return None
    places = waiting_shapes(tables, work_types, spare)
    for item in sorted((tables.items[work_id] for work_id in kept_ids), key=sort_key):
        if item.is_ready and item.spec.shape in places:
            return item.spec.shape
    if record is None or record.shape not in places:
        return None
    more_urgent = [
        shape
        for shape, place in places.items()
        if class_of_shape(shape) == class_of_shape(record.shape)
        and priority_at(place) > priority_at(places[record.shape])
        and (spare.has(shape) or _reservation_of(tables, shape) is None)
    ]
    return min(more_urgent, key=lambda shape: (places[shape], shape.requirements), default=record.shape)


def reserved_workers(tables: QueueTables) -> dict[str, ShapeKey]:
    """Return the shape for which each registered worker (lower-case id) makes room, if it does."""
    shapes = {}
    for node_id in sorted({*tables.reservations, *tables.indexes.kept}):
        node = tables.nodes.get(node_id)
        if node is None or not _is_in_service(tables, node_id):
            continue
        shape = reserved_shape(tables, node.work_types, FreeCapacity(tables, node_id, node.capabilities))
        if shape is not None:
            shapes[node_id] = shape
    return shapes


def overtaken_shape(
    tables: QueueTables, item: Item, earlier: Collection[ShapeKey], work_types: WorkTypes, spare: FreeCapacity
) -> ShapeKey | None:
    """Return the first shape that starting ``item`` would overtake, and for which this worker may be reserved.

    ``earlier`` are the shapes of the items that the claim has taken before, which ``spare`` has counted.
    """
    own = item.spec.shape
    if tables.version < RESERVATIONS_SINCE or not spare.is_loaded:
        return None
    if not _uses_resources(tables, own):
        return None
    own_class = class_of_shape(own)
    served = {class_of_shape(shape) for shape in earlier}

    def goes_first(shape: ShapeKey, place: int) -> bool:
        key = class_of_shape(shape)
        if key == own_class:
            return place < sort_key(item)
        if tables.yields_to(item, shape):
            return True
        return key not in served and (own_class in served or due_at(tables, key) < due_at(tables, own_class))

    overtaken = [
        (due_at(tables, class_of_shape(shape)), place, shape.requirements, shape)
        for shape, place in waiting_shapes(tables, work_types, spare).items()
        if not spare.has_resources(shape)
        and goes_first(shape, place)
        and not spare.fits_beside(own, shape)
        and may_reserve(tables, shape, spare.node_id)
    ]
    return min(overtaken, key=lambda entry: entry[:-1])[-1] if overtaken else None


def awaited_shape(
    tables: QueueTables, key: tuple[str, ...], work_types: WorkTypes, spare: FreeCapacity
) -> ShapeKey | None:
    """Return the shape that may reserve this worker for a class whose turn it is. None if one of its items fits."""
    places = {
        shape: at for shape, at in waiting_shapes(tables, work_types, spare).items() if class_of_shape(shape) == key
    }
    if any(map(spare.has_resources, places)):
        return None
    able = (shape for shape in places if may_reserve(tables, shape, spare.node_id))
    return min(able, key=lambda shape: (places[shape], shape.requirements), default=None)


def reserve(tables: QueueTables, shape: ShapeKey, node_id: str, at: EntryContext) -> dict[RecordId, Any]:
    """Return the changes that reserve a worker. They also remove the reservations of those that are down or drained."""
    changes: dict[RecordId, Any] = {
        ("reservation", other_id): None
        for other_id, other in tables.reservations.items()
        if other.shape == shape or not _is_in_service(tables, other_id)
    }
    previous = _reservation_of(tables, shape)
    first_log_ms = at.log_ms if previous is None else previous.first_log_ms
    changes["reservation", node_id] = ReservationRecord(node_id, shape, at.index, at.log_ms, first_log_ms)
    return changes


def ended_reservations(tables: QueueTables, granted: Collection[ShapeKey], spare: FreeCapacity) -> dict[RecordId, Any]:
    """Return the changes that end the reservations for the granted shapes, and the worker's own unless it binds."""
    return {
        ("reservation", node_id): None
        for node_id, record in tables.reservations.items()
        if record.shape in granted or (node_id == spare.node_id and not spare.is_reserved)
    }


def _uses_resources(tables: QueueTables, shape: ShapeKey) -> bool:
    return any(need_of(tables.requirements_of(shape)))


def _is_in_service(tables: QueueTables, node_id: str) -> bool:
    node = tables.nodes.get(node_id)
    is_up = node_id in tables.indexes.leases if node is None else node.is_up
    return is_up and not is_drained(tables, node_id)


def _reservation_of(tables: QueueTables, shape: ShapeKey) -> ReservationRecord | None:
    """Return the shape's reservation, unless its worker is down or drained."""
    for node_id, record in tables.reservations.items():
        if record.shape == shape and _is_in_service(tables, node_id):
            return record
    return None


def may_reserve(tables: QueueTables, shape: ShapeKey, node_id: str) -> bool:
    """Return whether the shape has no reservation, or this worker would have made room sooner than the reserved one."""
    record = _reservation_of(tables, shape)
    if record is None:
        return True
    if tables.log_ms - record.since_log_ms <= record.since_log_ms - record.first_log_ms:
        return False
    for work_id in tables.indexes.leases.get(node_id, ()):
        item = tables.items[work_id]
        assert item.grant is not None
        if item.grant.token // TOKENS_PER_ENTRY <= record.index and _uses_resources(tables, item.spec.shape):
            return False
    return True
