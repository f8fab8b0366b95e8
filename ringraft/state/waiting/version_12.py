"""Up to version 12: why an item waits for its turn, for room or for its gang."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ringraft.state.legacy.gang_offers import (
    is_needed_for_gang,
    may_offer,
    valid_offers,
    valid_planned_preemptions,
)
from ringraft.state.legacy.reservations import reserved_workers
from ringraft.state.queue.scheduling.policy import (
    FreeCapacity,
    cooldown_until,
    current_gang_reservation,
    due_at,
    is_binding,
    offered_classes,
    yields_to_others,
)
from ringraft.state.records import (
    ClassKey,
    Item,
    NodeRecord,
    ShapeKey,
    class_of_shape,
)
from ringraft.state.tables import Tables
from ringraft.state.training.campaigns import class_of, competing, shape_of
from ringraft.state.waiting.standing import (
    BUSY,
    PAIR_CHECKS_MAX,
    RESERVED,
    Reason,
    can_take,
    listed,
)


def why_busy(tables: Tables, one: Item, rejections: dict[str, str]) -> str:
    """Explain that no suitable worker has room, and name the one that makes room for this item or for another."""
    reserved = reserved_workers(tables)
    for node_id, shape in reserved.items():
        if shape == one.spec.shape:
            first = first_of(tables, shape)
            whom = "it" if first == one.spec.work_id else f"{first}, which has the same requirements and goes first"
            message = f"{tables.nodes[node_id].node_id} is reserved for {whom}, and takes no smaller work until it fits"
            running = sorted(tables.items[name].spec.work_id for name in tables.indexes.leases.get(node_id, ()))
            return f"{message}; it still runs {listed(running)}" if running else message
    for node_id, code in rejections.items():
        if code == RESERVED:
            message = f"{node_id} has room, but is reserved for {first_of(tables, reserved[node_id.lower()])}"
            return f"{message}, whose turn it is: wait until that has started, or start another worker"
    busy = [node_id for node_id, code in rejections.items() if code == BUSY]
    message = f"every suitable worker that is up ({listed(busy)}) has too few free resources for it"
    return f"{message}: when it has its turn, one of them takes no smaller work until it fits"


def first_of(tables: Tables, shape: ShapeKey) -> str:
    """Name the next item of a shape. A campaign creates its item only when that fits."""
    queued = tables.indexes.shapes.get(shape)
    first = None if queued is None else queued.ready.top()
    if first is None:
        return f"the next {shape.work_type} item of {shape.variant or 'a campaign'}"
    return tables.items[first[-1]].spec.work_id


def gang_reasons(tables: Tables, one: Item) -> Iterator[Reason]:
    """The GangWait reason: how many of its workers a gang item has reserved so far."""
    size = one.spec.shape.gang_size
    if not size:
        return
    record = tables.gang_reservations.get(one.spec.id)
    offers = [] if record is None else [offer.node_id for offer in valid_offers(tables, record, tables.log_ms)]
    message = f"it needs {size} workers at once and has {len(offers)}"
    if record is not None:
        left_s = max(0, record.until_log_ms - tables.log_ms) / 1000
        message += f" ({listed(offers)})" if offers else ""
        preempting = sum(not planned.is_done for planned in valid_planned_preemptions(tables, record, tables.log_ms))
        message += f", {preempting} would preempt lower-priority work for it" if preempting else ""
        yield "GangWait", f"{message}; the reservation times out in {left_s:g} s"
        return
    others = [tables.items[name].spec.work_id for name in tables.gang_reservations]
    cooldown_ms = cooldown_until(tables) - tables.log_ms
    if others:
        message += f": the gang of {others[0]} is reserving workers first"
    elif cooldown_ms > 0:
        message += f": a gang timed out, and workers can be reserved again in {cooldown_ms / 1000:g} s"
    elif yields_to_others(tables, one.spec.shape):
        message += ": a gang with the same requirements timed out before, so another gang goes first"
    yield "GangWait", message


def competitors_of(tables: Tables, one: Item, fitting: Sequence[NodeRecord]) -> list[ClassKey]:
    """The fair-share classes (work type, variant, submitter) served before the item's on a suitable worker, in order.

    Each other submitter is represented by its first class.
    """
    own = class_of_shape(one.spec.shape)
    own_due = due_at(tables, own)
    campaign_shapes: dict[ClassKey, list[ShapeKey]] = {}
    for campaign in competing(tables):
        campaign_shapes.setdefault(class_of(campaign.order), []).append(shape_of(tables, campaign.order))
    offered = {key: of_class.shapes for key, of_class in offered_classes(tables, None)}
    earlier = sorted(due for key in offered.keys() | campaign_shapes.keys() if (due := due_at(tables, key)) < own_due)
    competitors: list[ClassKey] = []
    others: set[str] = set()
    checks_left = PAIR_CHECKS_MAX
    for *_, key in earlier:
        if key.submitter in others:
            continue
        shapes = [*offered.get(key, ()), *campaign_shapes.get(key, ())]
        checks_left -= len(shapes) * len(fitting)
        if checks_left < 0:
            break
        if any(can_take(tables, shape, fitting) for shape in shapes):
            competitors.append(key)
            others |= {key.submitter} - {own.submitter}
    return competitors


def held_for_a_gang(tables: Tables, one: Item | None) -> set[str]:
    """The lower-case ids of the nodes that are reserved for a gang other than ``one``."""
    found = current_gang_reservation(tables)
    if found is None or found.item is one or not is_binding(tables, found.item.spec.shape):
        return set()
    return {
        name
        for name, node in tables.nodes.items()
        if may_offer(tables, found.item, spare := FreeCapacity(tables, name, node.capabilities), node.work_types)
        and is_needed_for_gang(tables, found.record, spare)
    }
