"""Adding items: singly, in batches, and as follow-ups of a completed item.

A schedule stores the reason why its item was rejected. The rejection texts in this module are therefore replicated
state, and cannot be reworded without a new command version.
"""

from __future__ import annotations

from collections.abc import Sequence, Set
from dataclasses import replace
from itertools import chain
from typing import Any

from ringraft.bounds import AVOIDED_NODES_MAX, GANG_SIZE_MAX
from ringraft.state.matching import requirements_fault
from ringraft.state.model import COMPLETED, PENDING, STATE_NAMES, Done, Limits, NewItem, Rejected, WorkState
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide.checkpoint import OUTPUT_SINCE
from ringraft.state.queue.decide.item import cancelled, item_event_data, place, unblocked_state
from ringraft.state.queue.decide.retries import avoiding
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, decides
from ringraft.state.queue.records import SEQS_PER_ENTRY, Item, ItemSpec, KeyRecord, ShapeKey, class_of_shape
from ringraft.state.queue.scheduling.policy import OPERATOR, share_of, unsatisfiable_because
from ringraft.state.queue.tables import QueueTables

FAILURE_POLICIES = ("cancel", "run", "wait")
AVOIDED_SHAPES_MAX = 16
"""The most different ``avoided_nodes`` in one command. Further ones have no effect."""

Fault = tuple[str, str, str]
"""(code, JSON pointer into the request, message)."""


@decides(ops.Add)
def add(tables: QueueTables, op: ops.Add, at: EntryContext) -> Decision | Rejected:
    planned = NewItems(tables, at, parent=None, submitter=op.by, trace=op.trace)
    fault = planned.plan((op.item,), ("",))
    if fault is not None:
        return fault
    return Decision(
        Done(planned.answers[0]),
        planned.items,
        planned.events,
        added=len(planned.items),
        key_lifetime=planned.key_lifetime(),
    )


@decides(ops.AddBatch)
def add_batch(tables: QueueTables, op: ops.AddBatch, at: EntryContext) -> Decision | Rejected:
    limit = tables.limits.batch_items_max
    if not 0 < len(op.items) <= limit:
        return Rejected(
            "invalid_field",
            f"items has {len(op.items)} items; send 1 to {limit} at once",
            (("/items", f"1 to {limit} items"),),
        )
    planned = NewItems(tables, at, parent=None, submitter=op.by, trace=op.trace)
    fault = planned.plan(op.items, [f"/items/{number}" for number in range(len(op.items))])
    if fault is not None:
        return fault
    return Decision(
        Done({"items": planned.answers}),
        planned.items,
        planned.events,
        added=len(planned.items),
        key_lifetime=planned.key_lifetime(),
    )


class NewItems:
    """The items that one command adds. All are validated first, so an error in one rejects them all.

    ``finishing`` is the item that the same command completes. It counts as COMPLETED and its unique key as free. The
    new items inherit its submitter, author and trace. ``added_by`` has the worker that chose the requested items, and
    the one that chose ``then``.
    """

    def __init__(
        self,
        tables: QueueTables,
        at: EntryContext,
        parent: str | None,
        finishing: Item | None = None,
        submitter: str = "",
        trace: str = "",
        added_by: tuple[str, str] = ("", ""),
        author: str = "",
    ) -> None:
        self._added_by = added_by
        self._tables = tables
        self._at = at
        self._id_prefix = f"w{at.index:x}-"
        self._parent = parent
        self._finishing = finishing
        self._submitter = submitter if finishing is None else finishing.spec.submitter
        self._author = author if finishing is None else finishing.spec.author
        self._trace = trace if finishing is None else finishing.spec.trace
        self.items: dict[str, Item | None] = {}
        """The new items, oldest first."""
        self.answers: list[dict[str, Any]] = []
        """The answer for each requested item, in request order."""
        self.events: list[PendingEvent] = []
        self._unique: dict[str, str] = {}

    def plan(
        self,
        requested: Sequence[NewItem],
        pointers: Sequence[str],
        then: NewItem | None = None,
        earlier: Sequence[Fault] = (),
    ) -> Rejected | None:
        """Validate and prepare the ``requested`` items and ``then``, which depends on all of them.

        ``pointers`` are their JSON pointers in the request. A rejection lists the ``earlier`` errors in the rest of the
        request, then those of every item in request order. Capacity is checked only if there are no such errors.
        """
        asked = list(zip(requested, pointers, strict=True))
        if then is not None:
            asked.append((then, "/then"))
        tables = self._tables
        faults = [field_faults(new, pointer, tables.limits) for new, pointer in asked]
        fresh: list[tuple[Item, int]] = []
        needs_others = False
        for number, (new, pointer) in enumerate(asked):
            if number == len(requested):
                spawned = (answer["work_id"] for answer in self.answers)
                new = replace(new, depends_on=tuple(dict.fromkeys((*new.depends_on, *spawned))))
            existing = None if new.work_id is None else self._find(new.work_id.lower())
            if existing is not None and (
                not tables.is_same_request(existing.spec.new, new) or existing.spec.parent != self._parent
            ):
                message = f"{new.work_id} is the id of another work item"
                faults[number].append(("work_id_taken", f"{pointer}/work_id", message))
                continue
            if existing is None and new.unique_key is not None:
                existing = self._with_unique_key(new.unique_key)
            if existing is not None:
                self.answers.append({"status": "exists", "work_id": existing.spec.work_id})
                continue
            item = self._create(tables.bound(new, self._finishing), self._added_by[number == len(requested)])
            if new.rerun_of:
                item = self._as_rerun(item, f"{pointer}/rerun_of", faults[number])
            fresh.append((item, number))
            needs_others = needs_others or new.strict or bool(new.depends_on)
            self.answers.append({"status": "added", "work_id": item.spec.work_id})
        if needs_others:
            self._check_dependencies(fresh, [pointer for _, pointer in asked], faults)
        in_order = [*earlier, *chain.from_iterable(faults)]
        if in_order:
            return refusal(in_order)
        if not fresh:
            return None
        fault = self._check_room(fresh)
        if fault is None:
            self._settle(fresh)
        return fault

    def key_lifetime(self) -> KeyRecord | None:
        births = tuple([item.spec.seq for item in self.items.values() if item is not None])
        return KeyRecord("", "", b"", b"", births=births) if births else None

    def _find(self, name: str) -> Item | None:
        found = self.items.get(name)
        return found if found is not None else self._tables.items.get(name)

    def _with_unique_key(self, key: str) -> Item | None:
        name = self._unique.get(key) or self._tables.indexes.unique.get(key)
        if name is None or (self._finishing is not None and name == self._finishing.spec.id):
            return None
        return self._find(name)

    def _create(self, new: NewItem, added_by: str) -> Item:
        at = self._at
        position = at.added + len(self.items)
        assert position < SEQS_PER_ENTRY
        work_id = new.work_id if new.work_id is not None else self._generate_id(position)
        seq = at.index * SEQS_PER_ENTRY + position
        spec = ItemSpec(
            work_id,
            seq,
            new,
            self._parent,
            at.wall_ms,
            None,
            self._submitter,
            self._trace,
            None,
            added_by,
            self._author,
        )
        item = Item(spec, PENDING)
        self.items[spec.id] = item
        if new.unique_key is not None:
            self._unique[new.unique_key] = spec.id
        return item

    def _as_rerun(self, item: Item, pointer: str, faults: list[Fault]) -> Item:
        """Check the earlier item of a rerun, and give the new item its checkpoint if it asks for that."""
        new = item.spec.new
        earlier = self._tables.item(new.rerun_of)
        if earlier is None:
            faults.append(("not_found", pointer, f"there is no work item {new.rerun_of} to run again"))
        elif not earlier.is_final:
            faults.append(("invalid_field", pointer, f"{new.rerun_of} is {earlier.state.value}: cancel it first"))
        elif (earlier.spec.new.work_type, earlier.spec.new.group) != (new.work_type, new.group):
            faults.append(("invalid_field", pointer, f"{new.rerun_of} has another work type or group: give the same"))
        elif new.resumes and earlier.state is not COMPLETED:
            item = item._replace(checkpoint=earlier.checkpoint, progress=earlier.progress)
            if self._tables.version >= OUTPUT_SINCE and earlier.checkpoint and earlier.checkpoint.output is None:
                item = item._replace(partial_artifacts=earlier.partial_artifacts)
            self.items[item.spec.id] = item
        return item

    def _generate_id(self, position: int) -> str:
        base = name = f"{self._id_prefix}{position:x}"
        suffix = 0
        while name in self.items or name in self._tables.items:
            suffix += 1
            name = f"{base}.{suffix}"
        return name

    def _check_dependencies(
        self, fresh: list[tuple[Item, int]], pointers: Sequence[str], faults: list[list[Fault]]
    ) -> None:
        """Add to each item's ``faults`` the errors that depend on other items or on the registered workers."""
        in_cycles = cyclic({item.spec.id: item.spec.dependencies for item, _ in fresh})
        for item, number in fresh:
            own, pointer = faults[number], pointers[number]
            are_requirements_read = all(at != f"{pointer}/requirements" for _, at, _ in own)
            for position, name in enumerate(item.spec.new.depends_on):
                if self._find(name.lower()) is None:
                    message = f"{name} is unknown or retired: add it first, or leave it out"
                    own.append(("unknown_dependency", f"{pointer}/depends_on/{position}", message))
            if item.spec.id in in_cycles:
                message = f"{item.spec.work_id} depends on itself through {', '.join(item.spec.new.depends_on)}"
                own.append(("dependency_cycle", f"{pointer}/depends_on", message))
            if item.spec.new.strict and are_requirements_read:
                why = unsatisfiable_because(self._tables, item.spec.shape)
                if why is not None:
                    own.append(("unsatisfiable", f"{pointer}/requirements", why))

    def _check_room(self, fresh: list[tuple[Item, int]]) -> Rejected | None:
        """Check the queue's capacity limits. Capacity used only by the item being completed counts as free."""
        tables, limits, indexes = self._tables, self._tables.limits, self._tables.indexes
        if len(tables.items) + len(self.items) > limits.items_max:
            return full("items_max", limits.items_max, f"{len(tables.items)} items are held")
        most = share_of(tables, self._submitter, "items") if tables.shares and self._finishing is None else None
        if most is not None and indexes.live_of.get(self._submitter, 0) + len(self.items) > most:
            # Stored text. Format: "<quota> live items are what <submitter> may have at once, and <now live> are: …".
            message = f"{most} live items are what {self._submitter or OPERATOR} may have at once"
            return Rejected(
                "queue_full", f"{message}, and {indexes.live_of.get(self._submitter, 0)} are: wait for some"
            )
        if len(fresh) > min(limits.shapes_max - len(indexes.shapes), limits.classes_max - len(tables.classes)):
            if (fault := self._check_kinds({item.spec.shape for item, _ in fresh})) is not None:
                return fault
        groups: dict[str, int] = {}
        waiting: dict[str, int] = {}
        for item, _ in fresh:
            spec = item.spec
            if spec.new.group is not None:
                groups[spec.new.group] = groups.get(spec.new.group, 0) + 1
            for name in spec.dependencies:
                waiting[name] = waiting.get(name, 0) + 1
        for group, count in groups.items():
            is_over = len(indexes.groups.get(group, ())) + count > limits.group_items_max
            if is_over and not tables.may_outgrow(group, self._parent):
                return full("group_items_max", limits.group_items_max, f"items in the group {group}")
        for name, count in waiting.items():
            if len(indexes.dependents.get(name, ())) + count > limits.dependents_max:
                return full("dependents_max", limits.dependents_max, f"live items that depend on {name}")
        return None

    def _check_kinds(self, shapes: set[ShapeKey]) -> Rejected | None:
        """Check the limits on the shapes and the classes of unfinished items."""
        tables, limits, indexes = self._tables, self._tables.limits, self._tables.indexes
        new_shapes = len(shapes - indexes.shapes.keys())
        if new_shapes and len(indexes.shapes) + new_shapes - self._freed(shapes) > limits.shapes_max:
            return full("shapes_max", limits.shapes_max, "distinct requirements of live items")
        classes = {class_of_shape(shape) for shape in shapes}
        new_classes = len(classes - tables.classes.keys())
        if new_classes and len(tables.classes) + new_classes - self._freed(classes) > limits.classes_max:
            return full("classes_max", limits.classes_max, "classes of live items")
        return None

    def _freed(self, planned: Set[Any]) -> int:
        """1 if completing the item frees a place under ``shapes_max`` or ``classes_max``, else 0.

        Those limits count the distinct requirements (shapes) and the distinct (work type, variant, submitter) triples
        (classes) of unfinished items. ``planned`` holds either the shapes or the classes of the new items, and so
        selects which are counted.
        """
        if self._finishing is None:
            return 0
        indexes, shape = self._tables.indexes, self._finishing.spec.shape
        own = class_of_shape(shape)
        is_last_of_class = indexes.classes[own].live == 1 and own not in planned
        is_last_of_shape = indexes.shapes[shape].live == 1 and shape not in planned
        return int(is_last_of_class if len(next(iter(planned))) == len(own) else is_last_of_shape)

    def _settle(self, fresh: list[tuple[Item, int]]) -> None:
        """Set each new item's initial state.

        Dependencies in the same batch count as unfinished, even if they are cancelled here.
        """
        at, limits = self._at, self._tables.limits
        changed: dict[str, Item] = {}
        shape = why = None
        # Avoided workers make new shapes, which ``_check_room`` has not counted.
        avoided: frozenset[object] = frozenset()
        room = min(AVOIDED_SHAPES_MAX, limits.shapes_max - len(self._tables.indexes.shapes) - len(fresh))
        # Without errors, every requested item has an answer, so an item's number is also that of its answer.
        for item, number in fresh:
            spec = item.spec
            self.events.append(("WORK_ADDED", item_event_data(spec)))
            if spec.dependencies or spec.new.not_before_wall_ms is not None or spec.new.origin is not None:
                state = unblocked_state(spec, self._state_of)
                if state is WorkState.CANCELLED:
                    broken = next(name for name in spec.dependencies if self._state_of(spec, name) in BROKEN)
                    reason = f"its dependency {broken} is {self._state_of(spec, broken)}"
                    item, event = cancelled(item, at, limits, reason)
                    self.events.append(event)
                else:
                    item = place(item, state, at)
                changed[spec.id] = item
            if spec.new.avoided_nodes and len(avoided := avoided | {(spec.shape, spec.new.avoided_nodes)}) <= room:
                item = changed[spec.id] = avoiding(self._tables, item, at)
            if spec.shape is not shape:
                shape, why = spec.shape, unsatisfiable_because(self._tables, spec.shape)
            answer = self.answers[number]
            answer["state"] = STATE_NAMES[item.state]
            answer["index"] = at.index
            answer["warnings"] = [why] if why is not None else []
        self.items.update(changed)

    def _state_of(self, _: ItemSpec, name: str) -> WorkState | None:
        done = self._finishing
        if done is not None and done.spec.id == name:
            return COMPLETED
        item = self._find(name)
        return item.state if item is not None else None


BROKEN = (WorkState.FAILED, WorkState.CANCELLED)


def cyclic(dependencies: dict[str, tuple[str, ...]]) -> set[str]:
    """The names in a dependency graph that are on a cycle or between two cycles. Unknown dependencies are ignored."""
    below = {name: [one for one in names if one in dependencies] for name, names in dependencies.items()}
    left = _nodes_reaching_cycle(below)
    above: dict[str, list[str]] = {name: [] for name in left}
    for name in left:
        for one in below[name]:
            if one in left:
                above[one].append(name)
    return _nodes_reaching_cycle(above)


def _nodes_reaching_cycle(edges: dict[str, list[str]]) -> set[str]:
    """The nodes of a directed graph from which a cycle can be reached."""
    predecessors: dict[str, list[str]] = {}
    open_count = {name: len(targets) for name, targets in edges.items()}
    for name, targets in edges.items():
        for target in targets:
            predecessors.setdefault(target, []).append(name)
    ends = [name for name, count in open_count.items() if not count]
    while ends:
        name = ends.pop()
        del open_count[name]
        for predecessor in predecessors.get(name, ()):
            open_count[predecessor] -= 1
            if not open_count[predecessor]:
                ends.append(predecessor)
    return set(open_count)


def field_faults(new: NewItem, pointer: str, limits: Limits) -> list[Fault]:
    """The fields of an item that exceed a limit or are out of range."""
    faults = []
    if len(new.config) > limits.payload_bytes_max:
        message = f"{len(new.config)} bytes; at most {limits.payload_bytes_max} (payload_bytes_max)"
        faults.append(("too_large", f"{pointer}/config", message))
    if len(new.requirements) > limits.payload_bytes_max:
        message = f"{len(new.requirements)} bytes; at most {limits.payload_bytes_max} (payload_bytes_max)"
        faults.append(("too_large", f"{pointer}/requirements", message))
    if not 0 <= new.priority <= 100:
        faults.append(("invalid_field", f"{pointer}/priority", f"{new.priority} is not from 0 to 100"))
    if new.max_attempts < 1:
        faults.append(("invalid_field", f"{pointer}/max_attempts", f"{new.max_attempts} is less than 1"))
    if new.timeout_ms is not None and new.timeout_ms < 1:
        faults.append(("invalid_field", f"{pointer}/timeout_s", "must be more than 0, or null"))
    if new.on_dependency_failure not in FAILURE_POLICIES:
        message = f"{new.on_dependency_failure} is none of {', '.join(FAILURE_POLICIES)}"
        faults.append(("invalid_field", f"{pointer}/on_dependency_failure", message))
    if len(new.depends_on) > limits.depends_on_max:
        message = f"{len(new.depends_on)} ids; at most {limits.depends_on_max} (depends_on_max)"
        faults.append(("invalid_field", f"{pointer}/depends_on", message))
    if len(new.excluded_nodes) > limits.excluded_nodes_max:
        message = f"{len(new.excluded_nodes)} nodes; at most {limits.excluded_nodes_max} (excluded_nodes_max)"
        faults.append(("invalid_field", f"{pointer}/excluded_nodes", message))
    if len(new.avoided_nodes) > AVOIDED_NODES_MAX:
        message = f"{len(new.avoided_nodes)} nodes; at most {AVOIDED_NODES_MAX}"
        faults.append(("invalid_field", f"{pointer}/avoided_nodes", message))
    if not 0 <= new.gang_size <= GANG_SIZE_MAX or (new.gang_size and new.gang_timeout_ms < 1):
        message = f"size {new.gang_size} must be from 1 to {GANG_SIZE_MAX}, and timeout_s more than 0"
        faults.append(("invalid_field", f"{pointer}/gang", message))
    if new.requirements:
        fault = requirements_fault(new.requirements)
        if fault is not None:
            faults.append(("invalid_field", f"{pointer}/requirements", fault))
    return faults


def refusal(faults: Sequence[Fault]) -> Rejected:
    """Combine errors into one rejection, with the code of the first."""
    code, _, message = faults[0]
    return Rejected(code, message, tuple((pointer, message) for _, pointer, message in faults))


def full(limit: str, value: int, message: str) -> Rejected:
    return Rejected(
        "queue_full", f"{limit} of {value} is reached ({message}): wait until some are finished and retired"
    )
