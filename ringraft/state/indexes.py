"""What is derived from the records, so that no command scans them.

Nothing here is in the snapshot or the digest: ``restore`` builds it again by the same calls. All
orders are total (age, name), so that two replicas with equal records answer alike, however their
indexes came about. Only ``machine`` calls what changes an index.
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
"""More than any ``seq`` has; what is above them in a place is the priority."""


class ClassIndex:
    """How many items of a class are live and ready, and its shapes that have ready ones."""

    __slots__ = ("key", "live", "ready", "shapes")

    def __init__(self, key: ClassKey) -> None:
        self.key = key
        self.live = 0
        self.ready = 0
        self.shapes: dict[ShapeKey, Shape] = {}


class Shape:
    """Live items that can go to the same nodes; ``ready`` has the ids of the ready ones by ``span_context_of``."""

    __slots__ = ("key", "live", "of_class", "ready")

    def __init__(self, key: ShapeKey, of_class: ClassIndex) -> None:
        self.key = key
        self.live = 0
        self.of_class = of_class
        self.ready: OrderedIndex[str] = OrderedIndex()


def span_context_of(item: Item) -> int:
    """Where a ready item stands among those of its shape, and they among each other: by priority, then age."""
    return item.spec.seq - (item.priority << SEQ_BITS)


def priority_at(place: int) -> int:
    """Of the item that stands there."""
    return -(place >> SEQ_BITS)


def seq_at(place: int) -> int:
    """Of the item that stands there."""
    return place & ((1 << SEQ_BITS) - 1)


def standing(item: Item) -> str:
    """The item's state, PENDING told apart by what it waits for."""
    if item.state is not WorkState.PENDING:
        return item.state
    if item.wake_log_ms is not None:
        return RETRY_BACKOFF
    return READY if item.wake_wall_ms is None else NOT_BEFORE


class Indexes:
    """All indexes over ``items``, which the caller keeps up."""

    def __init__(self, items: Items) -> None:
        self._items = items
        self.shapes: dict[ShapeKey, Shape] = {}
        self.gangs: dict[ShapeKey, Shape] = {}
        """Those of ``shapes`` with ready items that need several workers."""
        self.classes: dict[ClassKey, ClassIndex] = {}
        self.changed_classes: dict[ClassKey, None] = {}
        """Those that the present installation has changed."""
        self.log_timers = LazyHeap()
        """(log_ms, seq, id): lease ends, time limits, back-offs, retirements."""
        self.wall_timers = LazyHeap()
        """(wall_ms, seq, id): items held by ``not_before``."""
        self.key_timers = LazyHeap()
        """(log_ms, key id)."""
        self.lock_timers = LazyHeap()
        """(log_ms, name): ends of locks."""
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
        """node id in lower case -> ids it holds."""
        self.held_types: dict[tuple[str, str], int] = {}
        """(node id in lower case, work type) -> items it holds."""
        self.live_of: dict[str, int] = {}
        """submitter -> live items."""
        self.leased_of: dict[str, int] = {}
        """submitter -> leases on its items."""
        self.loads: dict[str, Load] = {}
        """node id in lower case -> what its leases take of it; nothing where that is nothing."""
        self.untold: dict[str, dict[str, None]] = {}
        """node id in lower case -> gang items granted to it while it waited, and not told yet."""
        self.counts: dict[tuple[str, str], int] = {}
        """(work_type, standing) -> items."""
        self.minted: dict[str, dict[str, None]] = {}
        """campaign -> ids of its live items."""
        self.standing: dict[ClassKey, int] = {}
        """class -> campaigns that have not ended."""
        self.rules: dict[str, dict[str, None]] = {}
        """class_key -> campaigns of trainings by rule that have not ended."""
        self.births: OrderedIndex[KeyRecord] = OrderedIndex()
        """Idempotency keys that items were added with, by the ``seq`` of the first of them."""

    def holders(self) -> Iterator[dict[Any, Any] | list[Any]]:
        """Every container that grows with the number of items or keys, for whoever takes the state apart."""
        for heap in (self.log_timers, self.wall_timers, self.key_timers, self.lock_timers):
            yield from heap.holders()
        for order in (*self.pending.values(), *(shape.ready for shape in self.shapes.values())):
            yield from order.holders()
        yield from self.births.holders()
        yield from self.group_counts.holders()
        # A class and its shapes hold each other: taken apart, they leave no cycle.
        yield from (of_class.shapes for of_class in self.classes.values())
        yield from (self.unique, self.groups, self.dependents, self.leases)
        yield from self.minted.values()

    # -- items -------------------------------------------------------------------------------------------------

    def replace(self, old: Item | None, new: Item | None) -> None:
        """Follow one change of ``items``. An item changes its spec only as it is granted (``with_late_game``)."""
        either = old if new is None else new
        assert either is not None
        spec = either.spec
        was, now = standing(old) if old is not None else None, standing(new) if new is not None else None
        if spec.new.group is not None and was != now:
            self.group_counts.replace(spec.new.group, old, new)
        if old is None:
            self._enter(spec)
        elif old.spec is not spec:
            before = self._shape(old.spec)
            self._move(old.spec, was, None, old, None, before)
            self._part(old.spec, before)
            old = was = None
        if was != now:
            was_live, is_live = old is not None and old.end is None, new is not None and new.end is None
            shape = self._shape(spec) if was_live or is_live else None
            if is_live and not was_live and shape is not None:
                self._join(spec, shape)
            self._move(spec, was, now, old, new, shape)
            if was_live and not is_live and shape is not None:
                self._part(spec, shape)
        elif old is not None and new is not None and old.members is not new.members:
            if new.is_leased:
                for node_id in set(old.holders()).difference(new.holders()):
                    self._let_go(old, node_id)
                for node_id in set(new.holders()).difference(old.holders()):
                    self._take_hold(new, node_id)
            self._follow_members(spec, old, new)
        elif now == READY and old is not None and new is not None and old.set_priority != new.set_priority:
            ready = self.shapes[spec.shape].ready
            ready.remove(span_context_of(old))
            ready.put(span_context_of(new), spec.id)
        if new is None:
            self._leave(spec)
        # One that comes ready waits for no time, and has no timer yet.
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
        """The shape of an item that is live now or was; its class is noted as changed."""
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
        """The item is live from now on."""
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

    def _part(self, spec: ItemSpec, shape: Shape) -> None:
        """The item is live no longer."""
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
                self._take_hold(new, node_id)
        elif was_leased and not is_leased:
            assert old is not None
            for node_id in old.holders():
                self._let_go(old, node_id)
        if (old is not None and old.members) or (new is not None and new.members):
            self._follow_members(spec, old, new)

    def _take_hold(self, item: Item, node_id: str) -> None:
        spec = item.spec
        work_type = spec.new.work_type
        self.leases.setdefault(node_id, {})[spec.id] = None
        _count(self.leased_of, spec.submitter, 1)
        self.held_types[node_id, work_type] = self.held_types.get((node_id, work_type), 0) + 1
        if spec.new.requirements and any(need_of(spec.new.requirements)):
            self.loads.setdefault(node_id, Load()).add(spec.new.requirements, 1, item.shared_gpu_on(node_id))

    def _let_go(self, item: Item, node_id: str) -> None:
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
        """Who of a gang's members still has to be told."""
        for one, is_new in ((old, False), (new, True)):
            if one is None or not one.is_leased:
                continue
            for member in one.members:
                name = member.node_id.lower()
                if is_new and not member.is_told:
                    self.untold.setdefault(name, {})[spec.id] = None
                elif not is_new and not member.is_told:
                    del self.untold[name][spec.id]
                    if not self.untold[name]:
                        del self.untold[name]

    def _move_ready(self, spec: ItemSpec, shape: Shape, old: Item | None, new: Item | None) -> None:
        """One of the two is None: the item has become ready, or is so no longer."""
        of_class = shape.of_class
        if new is not None:
            if not shape.ready:
                of_class.shapes[spec.shape] = shape
                if spec.shape[5]:
                    self.gangs[spec.shape] = shape
            shape.ready.put(span_context_of(new), spec.id)
            of_class.ready += 1
        elif old is not None:
            shape.ready.remove(span_context_of(old))
            of_class.ready -= 1
            if not shape.ready:
                del of_class.shapes[spec.shape]
                self.gangs.pop(spec.shape, None)

    def _arm(self, spec: ItemSpec, item: Item | None) -> None:
        log_ms = wall_ms = None
        if item is not None:
            if item.wake_wall_ms is not None:
                wall_ms = item.due_wall_ms()
            # What a live item depends on is kept: its timer comes back with the last dependent's end.
            if item.end is None or spec.id not in self.dependents:
                log_ms = item.due_log_ms()
        _arm_one(self.log_timers, log_ms, spec)
        if wall_ms is not None or self.wall_timers:
            _arm_one(self.wall_timers, wall_ms, spec)

    # -- locks -------------------------------------------------------------------------------------------------

    def replace_lock(self, name: str, new: LockRecord | None) -> None:
        """Follow one change of the locks."""
        if new is None:
            self.lock_timers.drop(name)
        else:
            self.lock_timers.put(name, (new.expires_log_ms, name))

    # -- nodes -------------------------------------------------------------------------------------------------

    def replace_node(self, name: str, new: NodeRecord | None) -> None:
        """Follow one change of the nodes."""
        due_ms = None if new is None else new.due_log_ms()
        if due_ms is None:
            self.node_timers.drop(name)
        else:
            self.node_timers.put(name, (due_ms, name))

    # -- campaigns ---------------------------------------------------------------------------------------------

    def follow(self, kind: str, name: Any, old: Any, new: Any) -> None:
        """Follow one change of the records that a decision has as ``records``."""
        if kind == "campaign":
            self._replace_campaign(name, old, new)

    def _replace_campaign(self, name: str, old: CampaignRecord | None, new: CampaignRecord | None) -> None:
        """The class is noted when a campaign comes or ends."""
        either = old if new is None else new
        assert either is not None
        was, now = old is not None and not old.has_ended, new is not None and not new.has_ended
        if was == now:
            return
        order, key = either.order, (either.order.work_type, either.order.class_key, "")
        self.standing[key] = self.standing.get(key, 0) + (1 if now else -1)
        if not self.standing[key]:
            del self.standing[key]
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
        """Follow one change of the keys."""
        if old is not None:
            self.key_timers.drop((old.principal, old.key))
            if old.births:
                self.births.remove(old.births[0])
        if new is not None:
            due_ms = new.due_log_ms()
            if due_ms is not None:
                key_id = (new.principal, new.key)
                self.key_timers.put(key_id, (due_ms, key_id))
            if new.births:
                self.births.put(new.births[0], new)

    def key_with(self, spec: ItemSpec) -> KeyId | None:
        """The key that goes with an item: it was added with it, and all else that was is gone."""
        record = self.births.up_to(spec.seq)
        # What one command adds follows one another in age, and nothing else comes between.
        if record is None or record.births[-1] < spec.seq:
            return None
        held = takewhile(lambda one: one.spec.seq <= record.births[-1], self._items.after(record.births[0] - 1))
        return (record.principal, record.key) if sum(1 for _ in islice(held, 2)) == 1 else None


def _count(counts: dict[str, int], name: str, change: int) -> None:
    """Count up or down; who has none is not there."""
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
