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
from ringraft.state.matching import SUSPECT, Load, need_of
from ringraft.state.model import LEASED, LOOP_PREFIX, PENDING
from ringraft.state.queue.records import (
    CampaignRef,
    ClassKey,
    CopyRecord,
    Item,
    ItemSpec,
    KeyId,
    KeyRecord,
    LockRecord,
    NodeRecord,
    ShapeKey,
    class_of_shape,
    is_of_loop,
    possible_loop_of,
    source_of,
)
from ringraft.state.queue.storage.groups import GroupCounts
from ringraft.state.queue.storage.items import Items

RESTARTS_WARNED = 3
"""Fewer releases without progress may be bad luck."""

READY = "Ready"
NOT_BEFORE = "NotBefore"
RETRY_BACKOFF = "RetryBackoff"

SEQ_BITS = 56
"""A sort key holds the ``seq`` in this many low bits and the priority above them."""

DECIDING_TYPES = ("training", "plan")
"""The work types whose items lead to a new best model."""


class ClassIndex:
    """For one (work type, variant, submitter): counts of unfinished and ready items, and ready ones by requirements."""

    __slots__ = ("key", "live", "ready", "shapes")

    def __init__(self, key: ClassKey) -> None:
        self.key = key
        self.live = 0
        self.ready = 0
        self.shapes: dict[ShapeKey, Shape] = {}


class Shape:
    """Unfinished items that can run on the same nodes. ``ready`` holds the ready ones, sorted by ``sort_key``."""

    __slots__ = ("by_source", "key", "live", "of_class", "ready")

    def __init__(self, key: ShapeKey, of_class: ClassIndex) -> None:
        self.key = key
        self.live = 0
        self.of_class = of_class
        self.ready: OrderedIndex[str] = OrderedIndex()
        self.by_source: dict[str, OrderedIndex[str]] = {}
        """Those of ``ready`` that a loop or a campaign has made, by ``source_of``."""

    def count_of(self, source: str) -> int:
        """The number of ready items with this source."""
        if source:
            return len(self.by_source.get(source, ()))
        return len(self.ready) - sum(map(len, self.by_source.values()))


def sort_key(item: Item) -> int:
    """The sort key of a ready item: higher priority first, then older first."""
    spec, override = item.spec, item.set_priority
    return spec.seq - ((spec.new.priority if override is None else override) << SEQ_BITS)


def priority_at(place: int) -> int:
    """The priority in a sort key."""
    return -(place >> SEQ_BITS)


def seq_at(place: int) -> int:
    """The item's sequence number, extracted from its sort key."""
    return place & ((1 << SEQ_BITS) - 1)


def substate_of(item: Item) -> str:
    """The item's state, with PENDING split into READY, NOT_BEFORE and RETRY_BACKOFF."""
    if item.state is not PENDING:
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
        """The classes that may have to be created or removed after the current decision."""
        self._create_timers()
        self._create_lease_indexes()
        self.pending: dict[str, OrderedIndex[str]] = {}
        """work_type -> ids of its PENDING items by ``seq``."""
        self.unique: dict[str, str] = {}
        """unique_key -> id of the live item that has it."""
        self.groups: dict[str, dict[str, None]] = {}
        self.group_counts = GroupCounts()
        self.dependents: dict[str, list[tuple[int, str]]] = {}
        """id -> (seq, id) of the live items that depend on it, oldest first."""
        self.state_holders: dict[tuple[str, str], str] = {}
        """(variant, experiment) -> id of the leased training that has this trainer's state."""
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
        self.campaign_items: dict[str, dict[str, None]] = {}
        """campaign id -> ids of its live items."""
        self.steps: dict[tuple[str, str], dict[str, None]] = {}
        """The unfinished steps of loops and gauntlets, by variant and experiment."""
        self.loop_items: dict[str, dict[str, None]] = {}
        """loop id -> ids of its live items."""
        self.deciding_items: dict[tuple[str, str], dict[str, None]] = {}
        """(variant, experiment) -> ids of its live trainings and steps of plans."""
        self.run_items: dict[tuple[str, str], dict[str, None]] = {}
        """(variant, experiment) -> ids of all its live items."""
        self.follow_ups: dict[str, dict[str, int]] = {}
        """lower-case node id -> the ``seq`` of each live item that it added, by id."""
        self.restarted: dict[str, None] = {}
        """The ids of the live items that were released ``RESTARTS_WARNED`` times in a row without progress."""
        self.kept: dict[str, dict[str, None]] = {}
        """lower-case node id -> the ids of the live items that are kept for it."""
        self.kept_classes: dict[ClassKey, int] = {}
        """class -> number of campaigns that keep its fair-share record while it has no items."""
        self.rules: dict[str, dict[str, None]] = {}
        """class_key -> the training campaigns that have not ended."""
        self.generations: dict[str, list[int]] = {}
        """The key of a variant or an experiment -> the numbers of its generations, in rising order."""
        self.model_generations: dict[tuple[str, bytes], list[int]] = {}
        """(key, model) -> the generations that have this model, in rising order."""
        self.audit_shares: dict[str, dict[int, None]] = {}
        """role -> the numbers of its audit entries, in rising order."""
        self.node_tokens: dict[str, dict[str, None]] = {}
        """lower-case node id -> the ids of the tokens that name it."""
        self.add_keys: OrderedIndex[KeyRecord] = OrderedIndex()
        """The idempotency keys of adds, by the ``seq`` of their first item."""

    def _create_lease_indexes(self) -> None:
        self.leases: dict[str, dict[str, None]] = {}
        """lower-case node id -> ids of the items leased to it."""
        self.copies: dict[str, dict[str, None]] = {}
        """lower-case node id -> ids of the items of which it has a ``CopyRecord``."""
        self.held_types: dict[tuple[str, str], int] = {}
        """(lower-case node id, work type) -> number of leases."""
        self.loop_leases: dict[tuple[ShapeKey, str | None, bool], dict[str, None]] = {}
        """(shape, group, whether a campaign made them) -> ids of the leased items of loops."""
        self.running: dict[tuple[ShapeKey, str], int] = {}
        """(shape, source) -> number of leases whose programs have not exited."""

    def _create_timers(self) -> None:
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

    def containers(self) -> Iterator[dict[Any, Any] | list[Any]]:
        """Every container that grows with the number of items or keys, so that ``Tables.dismantle`` can free it."""
        for heap in (self.log_timers, self.wall_timers, self.key_timers, self.lock_timers):
            yield from heap.containers()
        for order in (*self.pending.values(), *(shape.ready for shape in self.shapes.values())):
            yield from order.containers()
        yield from self.add_keys.containers()
        yield from self.group_counts.containers()
        # A class and its shapes refer to each other. Emptying this dictionary breaks the cycle.
        yield from (of_class.shapes for of_class in self.classes.values())
        yield from (self.unique, self.groups, self.dependents, self.leases, self.model_generations)
        yield from self.campaign_items.values()
        yield from self.follow_ups.values()
        yield from self.run_items.values()

    def ready_of(self, key: ShapeKey, source: str) -> Iterator[tuple[int, str]]:
        """The (sort key, id) of a queue's ready items, in order."""
        shape = self.shapes.get(key)
        if shape is None or not shape.count_of(source):
            return iter(())
        if source:
            return iter(shape.by_source[source])
        if not shape.by_source:
            return iter(shape.ready)
        return (entry for entry in shape.ready if not source_of(self._items[entry[1]].spec))

    # -- items -------------------------------------------------------------------------------------------------

    def replace(self, old: Item | None, new: Item | None) -> None:
        """Update the indexes for one changed item. This runs at every step of every item, so it avoids calls."""
        was = now = None
        if old is not None:
            spec = old.spec
            was = old.state if old.state is not PENDING else substate_of(old)
        if new is not None:
            if old is not None and old.spec is not new.spec:
                # The item was bound to a game, or avoids other workers. Either may change its shape.
                self.replace(old, None)
                old = was = None
            spec = new.spec
            now = new.state if new.state is not PENDING else substate_of(new)
        if was is not now:
            self._move(spec, was, now, old, new)
        elif old is not None and new is not None:
            self._change_in_place(old, new)
        if (old is not None and old.members) or (new is not None and new.members):
            self._follow_members(spec, old, new)
        # A ready item that never failed has no timer, and neither had an item that did not exist.
        if now is not READY or old is not None or spec.retries is not None:
            self._arm(spec, new)

    def _move(self, spec: ItemSpec, was: str | None, now: str | None, old: Item | None, new: Item | None) -> None:
        """Re-index an item whose state (see ``substate_of``) changes from ``was`` to ``now``; None means absent."""
        work_type, counts = spec.new.work_type, self.counts
        if was is not None:
            key = work_type, was
            if left := counts[key] - 1:
                counts[key] = left
            else:
                del counts[key]
        if now is not None:
            key = work_type, now
            counts[key] = counts.get(key, 0) + 1
        if spec.new.group is not None:
            self._move_in_group(spec.new.group, spec.id, old, new)
        was_leased, is_leased = was in LEASED, now in LEASED
        if was_leased and is_leased:
            return
        was_live, is_live = old is not None and old.end is None, new is not None and new.end is None
        if not was_live and not is_live:
            return
        shape = self.shapes.get(spec.shape) or self._new_shape(spec.shape)
        if not was_live:
            self._start_live(spec, shape)
        was_pending = old is not None and old.state is PENDING
        if was_pending and (new is None or new.state is not PENDING):
            pending = self.pending[work_type]
            pending.remove(spec.seq)
            if not pending.size:
                del self.pending[work_type]
        elif not was_pending and new is not None and new.state is PENDING:
            if work_type not in self.pending:
                self.pending[work_type] = OrderedIndex()
            self.pending[work_type].put(spec.seq, spec.id)
        if old is not None:
            if was is READY:
                self._remove_ready(shape, old)
            elif was_leased:
                for node_id in old.holders():
                    self._count_lease(old, node_id, -1)
                if spec.new.has_state:
                    del self.state_holders[spec.new.class_key, spec.new.experiment]
        if new is not None:
            if now is READY:
                self._add_ready(shape, new)
            elif is_leased:
                for node_id in new.holders():
                    self._count_lease(new, node_id, 1)
                if spec.new.has_state:
                    self.state_holders[spec.new.class_key, spec.new.experiment] = spec.id
        if not is_live:
            self._end_live(spec, shape)

    def _change_in_place(self, old: Item, new: Item) -> None:
        """Re-index an item whose state is unchanged. Its priority or the use of its leases may have changed."""
        if old.members is not new.members and new.is_leased:
            for node_id in set(old.holders()).difference(new.holders()):
                self._count_lease(old, node_id, -1)
            for node_id in set(new.holders()).difference(old.holders()):
                self._count_lease(new, node_id, 1)
            for before, after in zip(old.members, new.members, strict=False):
                if before.gpu_name != after.gpu_name:
                    self._count_load(old, after.node_id.lower(), -1)
                    self._count_load(new, after.node_id.lower(), 1)
        elif (old.exited_token != new.exited_token or old.gpu_name != new.gpu_name) and new.is_leased:
            for node_id in new.holders():
                self._count_load(old, node_id, -1)
                self._count_load(new, node_id, 1)
        elif old.set_priority != new.set_priority and new.is_ready:
            shape = self.shapes[new.spec.shape]
            for ready in (shape.ready, shape.by_source.get(source_of(new.spec))):
                if ready is not None:
                    ready.remove(sort_key(old))
                    ready.put(sort_key(new), new.spec.id)

    def _move_in_group(self, group: str, name: str, old: Item | None, new: Item | None) -> None:
        self.group_counts.replace(group, old, new)
        if old is None:
            self.groups.setdefault(group, {})[name] = None
        elif new is None:
            del self.groups[group][name]
            if not self.groups[group]:
                del self.groups[group]

    def _new_shape(self, key: ShapeKey) -> Shape:
        class_key = class_of_shape(key)
        if class_key not in self.classes:
            self.classes[class_key] = ClassIndex(class_key)
        shape = self.shapes[key] = Shape(key, self.classes[class_key])
        return shape

    def _start_live(self, spec: ItemSpec, shape: Shape) -> None:
        """Add a new or retried item to the indexes of unfinished items."""
        of_class = shape.of_class
        if not of_class.live:
            self.changed_classes[of_class.key] = None
        shape.live += 1
        of_class.live += 1
        self.live_of[spec.submitter] = self.live_of.get(spec.submitter, 0) + 1
        if spec.new.unique_key is not None:
            self.unique[spec.new.unique_key] = spec.id
        if spec.minted is not None:
            self.campaign_items.setdefault(CampaignRef(*spec.minted).name, {})[spec.id] = None
        if spec.added_by:
            self.follow_ups.setdefault(spec.added_by, {})[spec.id] = spec.seq
        if spec.new.origin is not None or spec.id.startswith(LOOP_PREFIX):
            if loop_id := possible_loop_of(spec):
                self.loop_items.setdefault(loop_id, {})[spec.id] = None
            if spec.new.work_type == "plan":
                self.steps.setdefault((spec.new.class_key, spec.new.experiment), {})[spec.id] = None
        if spec.new.class_key:
            self.run_items.setdefault((spec.new.class_key, spec.new.experiment), {})[spec.id] = None
        if spec.new.class_key and spec.new.work_type in DECIDING_TYPES:
            self.deciding_items.setdefault((spec.new.class_key, spec.new.experiment), {})[spec.id] = None
        if spec.retries is not None and spec.retries.restarts >= RESTARTS_WARNED:
            self.restarted[spec.id] = None
        if spec.retries is not None and spec.retries.kept_for:
            self.kept.setdefault(spec.retries.kept_for, {})[spec.id] = None
        for name in spec.dependencies:
            waiting = self.dependents.setdefault(name, [])
            insort(waiting, (spec.seq, spec.id))
            if len(waiting) == 1 and self._is_final(name):
                self.log_timers.drop(name)

    def _end_live(self, spec: ItemSpec, shape: Shape) -> None:
        """Remove a finished item from the indexes of unfinished items."""
        of_class = shape.of_class
        shape.live -= 1
        of_class.live -= 1
        if not shape.live:
            del self.shapes[spec.shape]
            if not of_class.live:
                self.changed_classes[of_class.key] = None
        if left := self.live_of[spec.submitter] - 1:
            self.live_of[spec.submitter] = left
        else:
            del self.live_of[spec.submitter]
        if spec.new.unique_key is not None:
            del self.unique[spec.new.unique_key]
        if spec.minted is not None:
            campaign_name = CampaignRef(*spec.minted).name
            del self.campaign_items[campaign_name][spec.id]
            if not self.campaign_items[campaign_name]:
                del self.campaign_items[campaign_name]
        if spec.added_by:
            del self.follow_ups[spec.added_by][spec.id]
            if not self.follow_ups[spec.added_by]:
                del self.follow_ups[spec.added_by]
        if spec.new.origin is not None or spec.id.startswith(LOOP_PREFIX):
            if loop_id := possible_loop_of(spec):
                del self.loop_items[loop_id][spec.id]
                if not self.loop_items[loop_id]:
                    del self.loop_items[loop_id]
            if spec.new.work_type == "plan":
                run = spec.new.class_key, spec.new.experiment
                del self.steps[run][spec.id]
                if not self.steps[run]:
                    del self.steps[run]
        if spec.new.class_key:
            del self.run_items[run := (spec.new.class_key, spec.new.experiment)][spec.id]
            if not self.run_items[run]:
                del self.run_items[run]
        if spec.new.class_key and spec.new.work_type in DECIDING_TYPES:
            del self.deciding_items[key := (spec.new.class_key, spec.new.experiment)][spec.id]
            if not self.deciding_items[key]:
                del self.deciding_items[key]
        if spec.retries is not None:
            self.restarted.pop(spec.id, None)
            if node_id := spec.retries.kept_for:
                del self.kept[node_id][spec.id]
                if not self.kept[node_id]:
                    del self.kept[node_id]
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

    def _count_lease(self, item: Item, node_id: str, change: int) -> None:
        """Add (``change`` 1) or remove (-1) a node's lease on an item."""
        spec = item.spec
        held = self.leases.get(node_id)
        if held is None:
            self.leases[node_id] = {spec.id: None}
        elif change > 0:
            held[spec.id] = None
        else:
            del held[spec.id]
            if not held:
                del self.leases[node_id]
        if count := self.leased_of.get(spec.submitter, 0) + change:
            self.leased_of[spec.submitter] = count
        else:
            del self.leased_of[spec.submitter]
        key = node_id, spec.new.work_type
        if count := self.held_types.get(key, 0) + change:
            self.held_types[key] = count
        else:
            del self.held_types[key]
        self._count_load(item, node_id, change)
        if (spec.parent or spec.minted) and spec.new.class_key and is_of_loop(spec):
            alike = self.loop_leases.setdefault(kind := (spec.shape, spec.new.group, spec.minted is not None), {})
            if change > 0:
                alike[spec.id] = None
            else:
                del alike[spec.id]
                if not alike:
                    del self.loop_leases[kind]

    def _count_load(self, item: Item, node_id: str, change: int) -> None:
        """Add or remove the resources that a node's lease on an item uses."""
        if item.exited_token is not None and item.has_exited:
            return
        spec = item.spec
        key = spec.shape, source_of(spec) if spec.parent or spec.minted or spec.new.origin else ""
        if count := self.running.get(key, 0) + change:
            self.running[key] = count
        else:
            del self.running[key]
        requirements = spec.new.requirements
        is_suspect = spec.retries is not None and spec.retries.suspect_ms > 0
        if is_suspect or (requirements and any(need_of(requirements))):
            load = self.loads.get(node_id) or self.loads.setdefault(node_id, Load())
            load.add(item.held_on(node_id), change, item.shared_gpu_on(node_id))
            if is_suspect:
                load.add(SUSPECT, change)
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

    def _add_ready(self, shape: Shape, item: Item) -> None:
        if not shape.ready.size:
            shape.of_class.shapes[shape.key] = shape
            if shape.key.gang_size:
                self.gangs[shape.key] = shape
        shape.ready.put(sort_key(item), item.spec.id)
        shape.of_class.ready += 1
        spec = item.spec
        if (spec.parent or spec.minted or spec.new.origin) and (source := source_of(spec)):
            shape.by_source.setdefault(source, OrderedIndex()).put(sort_key(item), spec.id)

    def _remove_ready(self, shape: Shape, item: Item) -> None:
        shape.ready.remove(sort_key(item))
        shape.of_class.ready -= 1
        if shape.by_source and (source := source_of(item.spec)):
            shape.by_source[source].remove(sort_key(item))
            if not shape.by_source[source].size:
                del shape.by_source[source]
        if not shape.ready.size:
            del shape.of_class.shapes[shape.key]
            self.gangs.pop(shape.key, None)

    def _arm(self, spec: ItemSpec, item: Item | None) -> None:
        """Set or clear an item's timers."""
        name = spec.id
        # An item with live dependents is not retired. Its timer is set again when the last of them ends.
        log_ms = None if item is None or (item.end is not None and name in self.dependents) else item.due_log_ms()
        if log_ms is None:
            self.log_timers.drop(name)
        else:
            self.log_timers.put(name, (log_ms, spec.seq, name))
        if item is not None and item.wake_wall_ms is not None and item.wake_log_ms is None:
            self.wall_timers.put(name, (item.wake_wall_ms, spec.seq, name))
        elif self.wall_timers.size:
            self.wall_timers.drop(name)

    # -- copies ------------------------------------------------------------------------------------------------

    def replace_copy(self, old: CopyRecord | None, new: CopyRecord | None) -> None:
        """Update the indexes for one changed copy. It uses its node's resources like any lease."""
        if old is not None:
            self._count_copy(old, -1)
            del self.copies[old.holder][old.id]
            if not self.copies[old.holder]:
                del self.copies[old.holder]
        if new is not None:
            self._count_copy(new, 1)
            self.copies.setdefault(new.holder, {})[new.id] = None

    def _count_copy(self, copy: CopyRecord, change: int) -> None:
        key = (copy.holder, copy.work_type)
        self.held_types[key] = self.held_types.get(key, 0) + change
        if not self.held_types[key]:
            del self.held_types[key]
        if copy.requirements and any(need_of(copy.requirements)):
            load = self.loads.setdefault(copy.holder, Load())
            load.add(copy.requirements, change, next(iter(copy.shared_gpus), None))
            if not load:
                del self.loads[copy.holder]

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
