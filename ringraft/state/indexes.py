"""Indexes derived from the records, so that no command has to scan them.

Indexes are not part of the snapshot or the digest; a restore rebuilds them. Every order is total, so replicas with
equal records give equal answers however their indexes were built. Only ``machine`` and ``snapshot`` update them.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator
from itertools import islice, takewhile
from typing import Any

from ringraft.state.containers.lazy_heap import LazyHeap
from ringraft.state.containers.ordered_index import OrderedIndex
from ringraft.state.groups import GroupCounts
from ringraft.state.items import Items
from ringraft.state.matching import Load, need_of
from ringraft.state.model import LEASED, WorkState
from ringraft.state.records import (
    CampaignRecord,
    ClassKey,
    Item,
    ItemSpec,
    KeyId,
    KeyRecord,
    LockRecord,
    NodeRecord,
    ShapeKey,
    class_of_shape,
)

READY = "Ready"
NOT_BEFORE = "NotBefore"
RETRY_BACKOFF = "RetryBackoff"

SEQ_BITS = 56
"""A sort key holds the ``seq`` in this many low bits and the priority above them."""


class ClassIndex:
    """A class's counts of live and ready items, and its shapes that have ready items."""

    __slots__ = ("key", "live", "ready", "shapes")

    def __init__(self, key: ClassKey) -> None:
        self.key = key
        self.live = 0
        self.ready = 0
        self.shapes: dict[ShapeKey, Shape] = {}


class Shape:
    """Live items that can run on the same nodes. ``ready`` holds the ready ones, sorted by ``sort_key``."""

    __slots__ = ("key", "live", "of_class", "ready")

    def __init__(self, key: ShapeKey, of_class: ClassIndex) -> None:
        self.key = key
        self.live = 0
        self.of_class = of_class
        self.ready: OrderedIndex[str] = OrderedIndex()


def sort_key(item: Item) -> int:
    """The sort key of a ready item: higher priority first, then older first."""
    return item.spec.seq - (item.priority << SEQ_BITS)


def priority_at(place: int) -> int:
    """The priority in a sort key."""
    return -(place >> SEQ_BITS)


def seq_at(place: int) -> int:
    """The ``seq`` in a sort key."""
    return place & ((1 << SEQ_BITS) - 1)


def substate_of(item: Item) -> str:
    """The item's state, with PENDING split into READY, NOT_BEFORE and RETRY_BACKOFF."""
    if item.state is not WorkState.PENDING:
        return item.state
    if item.wake_log_ms is not None:
        return RETRY_BACKOFF
    return READY if item.wake_wall_ms is None else NOT_BEFORE


class Indexes:
    """All indexes over ``items``. The caller reports each change."""

    def __init__(self, items: Items) -> None:
        self._items = items
        self.shapes: dict[ShapeKey, Shape] = {}
        self.gangs: dict[ShapeKey, Shape] = {}
        """The gang shapes that have ready items."""
        self.classes: dict[ClassKey, ClassIndex] = {}
        self.changed_classes: dict[ClassKey, None] = {}
        """The classes changed by the decision that is being installed."""
        self.log_timers = LazyHeap()
        """(log_ms, seq, id): lease expiries, timeouts, backoffs and retirements."""
        self.wall_timers = LazyHeap()
        """(wall_ms, seq, id): items held by ``not_before``."""
        self.key_timers = LazyHeap()
        """(log_ms, key id)."""
        self.lock_timers = LazyHeap()
        """(log_ms, name): lock expiries."""
        self.node_timers = LazyHeap()
        """(log_ms, lower-case id) of nodes that are down."""
        self.pending: dict[str, OrderedIndex[str]] = {}
        """work_type -> ids of its PENDING items by ``seq``."""
        self.unique: dict[str, str] = {}
        """unique_key -> id of the live item that has it."""
        self.groups: dict[str, dict[str, None]] = {}
        self.group_counts = GroupCounts()
        self.dependents: dict[str, list[tuple[int, str]]] = {}
        """id -> (seq, id) of the live items that depend on it, oldest first."""
        self.leases: dict[str, dict[str, None]] = {}
        """lower-case node id -> ids of the items leased to it."""
        self.held_types: dict[tuple[str, str], int] = {}
        """(lower-case node id, work type) -> number of leases."""
        self.live_of: dict[str, int] = {}
        """submitter -> number of live items."""
        self.leased_of: dict[str, int] = {}
        """submitter -> number of leases on its items."""
        self.loads: dict[str, Load] = {}
        """lower-case node id -> the resources that its leases use; absent if they use none."""
        self.unclaimed_grants: dict[str, dict[str, None]] = {}
        """lower-case node id -> gang items that were granted to it and that it has not claimed yet."""
        self.counts: dict[tuple[str, str], int] = {}
        """(work_type, substate) -> number of items."""
        self.minted: dict[str, dict[str, None]] = {}
        """campaign -> ids of its live items."""
        self.open_campaigns: dict[ClassKey, int] = {}
        """class -> number of campaigns that have not ended."""
        self.rules: dict[str, dict[str, None]] = {}
        """class_key -> the training campaigns that have not ended."""
        self.add_keys: OrderedIndex[KeyRecord] = OrderedIndex()
        """The idempotency keys of adds, by the ``seq`` of their first item."""

    def containers(self) -> Iterator[dict[Any, Any] | list[Any]]:
        """Every container that grows with the number of items or keys, for ``Tables.dismantle``."""
        for heap in (self.log_timers, self.wall_timers, self.key_timers, self.lock_timers):
            yield from heap.containers()
        for order in (*self.pending.values(), *(shape.ready for shape in self.shapes.values())):
            yield from order.containers()
        yield from self.add_keys.containers()
        yield from self.group_counts.containers()
        # A class and its shapes refer to each other. Emptying this dictionary breaks the cycle.
        yield from (of_class.shapes for of_class in self.classes.values())
        yield from (self.unique, self.groups, self.dependents, self.leases)
        yield from self.minted.values()

    # -- items -------------------------------------------------------------------------------------------------

    def replace(self, old: Item | None, new: Item | None) -> None:
        """Update the indexes for one changed item. A spec changes only at a grant (``with_late_game``)."""
        either = old if new is None else new
        assert either is not None
        spec = either.spec
        was, now = substate_of(old) if old is not None else None, substate_of(new) if new is not None else None
        if spec.new.group is not None and was != now:
            self.group_counts.replace(spec.new.group, old, new)
        if old is None:
            self._enter(spec)
        elif old.spec is not spec:
            before = self._shape(old.spec)
            self._move(old.spec, was, None, old, None, before)
            self._end_live(old.spec, before)
            old = was = None
        if was != now:
            was_live, is_live = old is not None and old.end is None, new is not None and new.end is None
            shape = self._shape(spec) if was_live or is_live else None
            if is_live and not was_live and shape is not None:
                self._join(spec, shape)
            self._move(spec, was, now, old, new, shape)
            if was_live and not is_live and shape is not None:
                self._end_live(spec, shape)
        elif old is not None and new is not None and old.members is not new.members:
            if new.is_leased:
                for node_id in set(old.holders()).difference(new.holders()):
                    self._remove_lease(old, node_id)
                for node_id in set(new.holders()).difference(old.holders()):
                    self._add_lease(new, node_id)
            self._follow_members(spec, old, new)
        elif now == READY and old is not None and new is not None and old.set_priority != new.set_priority:
            ready = self.shapes[spec.shape].ready
            ready.remove(sort_key(old))
            ready.put(sort_key(new), spec.id)
        if new is None:
            self._leave(spec)
        # A new ready item has no timer.
        if old is not None or now != READY:
            self._arm(spec, new)

    def _enter(self, spec: ItemSpec) -> None:
        if spec.new.group is not None:
            self.groups.setdefault(spec.new.group, {})[spec.id] = None

    def _leave(self, spec: ItemSpec) -> None:
        group = spec.new.group
        if group is not None:
            del self.groups[group][spec.id]
            if not self.groups[group]:
                del self.groups[group]

    def _shape(self, spec: ItemSpec) -> Shape:
        """Get or create the shape of an item, and mark its class as changed."""
        shape = self.shapes.get(spec.shape)
        if shape is None:
            class_key = class_of_shape(spec.shape)
            of_class = self.classes.get(class_key)
            if of_class is None:
                of_class = self.classes[class_key] = ClassIndex(class_key)
            shape = self.shapes[spec.shape] = Shape(spec.shape, of_class)
        of_class = shape.of_class
        self.changed_classes[of_class.key] = None
        return shape

    def _join(self, spec: ItemSpec, shape: Shape) -> None:
        """Index an item that has become live."""
        spec.share(shape.key)
        shape.live += 1
        shape.of_class.live += 1
        _count(self.live_of, spec.submitter, 1)
        if spec.new.unique_key is not None:
            self.unique[spec.new.unique_key] = spec.id
        if spec.minted is not None:
            self.minted.setdefault(spec.minted[0], {})[spec.id] = None
        for name in spec.dependencies:
            waiting = self.dependents.setdefault(name, [])
            insort(waiting, (spec.seq, spec.id))
            if len(waiting) == 1:
                self.log_timers.drop(name) if self._is_final(name) else None

    def _end_live(self, spec: ItemSpec, shape: Shape) -> None:
        """Unindex an item that is no longer live."""
        shape.live -= 1
        if not shape.live:
            del self.shapes[spec.shape]
        shape.of_class.live -= 1
        _count(self.live_of, spec.submitter, -1)
        if spec.new.unique_key is not None:
            del self.unique[spec.new.unique_key]
        if spec.minted is not None:
            del self.minted[spec.minted[0]][spec.id]
            if not self.minted[spec.minted[0]]:
                del self.minted[spec.minted[0]]
        for name in spec.dependencies:
            waiting = self.dependents[name]
            del waiting[bisect_left(waiting, (spec.seq, spec.id))]
            if not waiting:
                del self.dependents[name]
                dependency = self._items.get(name)
                if dependency is not None:
                    self._arm(dependency.spec, dependency)

    def _is_final(self, name: str) -> bool:
        item = self._items.get(name)
        return item is not None and item.end is not None

    def _move(
        self, spec: ItemSpec, was: str | None, now: str | None, old: Item | None, new: Item | None, shape: Shape | None
    ) -> None:
        work_type = spec.new.work_type
        if was is not None:
            left = self.counts[work_type, was] - 1
            if left:
                self.counts[work_type, was] = left
            else:
                del self.counts[work_type, was]
        if now is not None:
            self.counts[work_type, now] = self.counts.get((work_type, now), 0) + 1
        if shape is not None and (was == READY or now == READY):
            self._move_ready(spec, shape, old if was == READY else None, new if now == READY else None)
        was_state, is_state = old.state if old is not None else None, new.state if new is not None else None
        was_pending, is_pending = was_state is WorkState.PENDING, is_state is WorkState.PENDING
        if is_pending and not was_pending:
            pending = self.pending.get(work_type)
            if pending is None:
                pending = self.pending[work_type] = OrderedIndex()
            pending.put(spec.seq, spec.id)
        elif was_pending and not is_pending:
            pending = self.pending[work_type]
            pending.remove(spec.seq)
            if not pending:
                del self.pending[work_type]
        was_leased, is_leased = was_state in LEASED, is_state in LEASED
        if is_leased and not was_leased:
            assert new is not None
            for node_id in new.holders():
                self._add_lease(new, node_id)
        elif was_leased and not is_leased:
            assert old is not None
            for node_id in old.holders():
                self._remove_lease(old, node_id)
        if (old is not None and old.members) or (new is not None and new.members):
            self._follow_members(spec, old, new)

    def _add_lease(self, item: Item, node_id: str) -> None:
        spec = item.spec
        work_type = spec.new.work_type
        self.leases.setdefault(node_id, {})[spec.id] = None
        _count(self.leased_of, spec.submitter, 1)
        self.held_types[node_id, work_type] = self.held_types.get((node_id, work_type), 0) + 1
        if spec.new.requirements and any(need_of(spec.new.requirements)):
            self.loads.setdefault(node_id, Load()).add(spec.new.requirements, 1, item.shared_gpu_on(node_id))

    def _remove_lease(self, item: Item, node_id: str) -> None:
        spec = item.spec
        work_type = spec.new.work_type
        held = self.leases[node_id]
        del held[spec.id]
        if not held:
            del self.leases[node_id]
        _count(self.leased_of, spec.submitter, -1)
        left = self.held_types[node_id, work_type] - 1
        if left:
            self.held_types[node_id, work_type] = left
        else:
            del self.held_types[node_id, work_type]
        if spec.new.requirements and any(need_of(spec.new.requirements)):
            load = self.loads[node_id]
            load.add(spec.new.requirements, -1, item.shared_gpu_on(node_id))
            if not load:
                del self.loads[node_id]

    def _follow_members(self, spec: ItemSpec, old: Item | None, new: Item | None) -> None:
        """Update the index of gang members that have not claimed their grant."""
        for one, is_new in ((old, False), (new, True)):
            if one is None or not one.is_leased:
                continue
            for member in one.members:
                name = member.node_id.lower()
                if is_new and not member.is_told:
                    self.unclaimed_grants.setdefault(name, {})[spec.id] = None
                elif not is_new and not member.is_told:
                    del self.unclaimed_grants[name][spec.id]
                    if not self.unclaimed_grants[name]:
                        del self.unclaimed_grants[name]

    def _move_ready(self, spec: ItemSpec, shape: Shape, old: Item | None, new: Item | None) -> None:
        """Add ``new`` to the ready items or remove ``old`` from them. One of the two is None."""
        of_class = shape.of_class
        if new is not None:
            if not shape.ready:
                of_class.shapes[spec.shape] = shape
                if spec.shape[5]:
                    self.gangs[spec.shape] = shape
            shape.ready.put(sort_key(new), spec.id)
            of_class.ready += 1
        elif old is not None:
            shape.ready.remove(sort_key(old))
            of_class.ready -= 1
            if not shape.ready:
                del of_class.shapes[spec.shape]
                self.gangs.pop(spec.shape, None)

    def _arm(self, spec: ItemSpec, item: Item | None) -> None:
        log_ms = wall_ms = None
        if item is not None:
            if item.wake_wall_ms is not None:
                wall_ms = item.due_wall_ms()
            # An item with live dependents is not retired. Its timer is set again when the last of them ends.
            if item.end is None or spec.id not in self.dependents:
                log_ms = item.due_log_ms()
        _arm_one(self.log_timers, log_ms, spec)
        if wall_ms is not None or self.wall_timers:
            _arm_one(self.wall_timers, wall_ms, spec)

    # -- locks -------------------------------------------------------------------------------------------------

    def replace_lock(self, name: str, new: LockRecord | None) -> None:
        """Update the indexes for one changed lock."""
        if new is None:
            self.lock_timers.drop(name)
        else:
            self.lock_timers.put(name, (new.expires_log_ms, name))

    # -- nodes -------------------------------------------------------------------------------------------------

    def replace_node(self, name: str, new: NodeRecord | None) -> None:
        """Update the indexes for one changed node."""
        due_ms = None if new is None else new.due_log_ms()
        if due_ms is None:
            self.node_timers.drop(name)
        else:
            self.node_timers.put(name, (due_ms, name))

    # -- campaigns ---------------------------------------------------------------------------------------------

    def follow(self, kind: str, name: Any, old: Any, new: Any) -> None:
        """Update the indexes for one changed record of ``Decision.records``."""
        if kind == "campaign":
            self._replace_campaign(name, old, new)

    def _replace_campaign(self, name: str, old: CampaignRecord | None, new: CampaignRecord | None) -> None:
        """Index a campaign that starts or ends, and mark its class as changed."""
        either = old if new is None else new
        assert either is not None
        was, now = old is not None and not old.has_ended, new is not None and not new.has_ended
        if was == now:
            return
        order, key = either.order, (either.order.work_type, either.order.class_key, "")
        self.open_campaigns[key] = self.open_campaigns.get(key, 0) + (1 if now else -1)
        if not self.open_campaigns[key]:
            del self.open_campaigns[key]
        self.changed_classes[key] = None
        if order.games is None:
            return
        names = self.rules.setdefault(order.class_key, {})
        if now:
            names[name] = None
        else:
            del names[name]
            if not names:
                del self.rules[order.class_key]

    # -- keys --------------------------------------------------------------------------------------------------

    def replace_key(self, old: KeyRecord | None, new: KeyRecord | None) -> None:
        """Update the indexes for one changed idempotency key."""
        if old is not None:
            self.key_timers.drop((old.principal, old.key))
            if old.births:
                self.add_keys.remove(old.births[0])
        if new is not None:
            due_ms = new.due_log_ms()
            if due_ms is not None:
                key_id = (new.principal, new.key)
                self.key_timers.put(key_id, (due_ms, key_id))
            if new.births:
                self.add_keys.put(new.births[0], new)

    def key_with(self, spec: ItemSpec) -> KeyId | None:
        """The idempotency key that added this item, if the item is the last remaining one of that command."""
        record = self.add_keys.up_to(spec.seq)
        # The items of one command have consecutive ``seq`` values.
        if record is None or record.births[-1] < spec.seq:
            return None
        held = takewhile(lambda one: one.spec.seq <= record.births[-1], self._items.after(record.births[0] - 1))
        return (record.principal, record.key) if sum(1 for _ in islice(held, 2)) == 1 else None


def _count(counts: dict[str, int], name: str, change: int) -> None:
    """Change a count, and remove it at zero."""
    left = counts.get(name, 0) + change
    if left:
        counts[name] = left
    else:
        del counts[name]


def _arm_one(timers: LazyHeap, due_ms: int | None, spec: ItemSpec) -> None:
    present = timers.live.get(spec.id)
    if due_ms is None:
        if present is not None:
            timers.drop(spec.id)
    elif present is None or present[0] != due_ms:
        timers.put(spec.id, (due_ms, spec.seq, spec.id))
