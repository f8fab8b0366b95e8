"""Scheduling rules: which items a node may get, and the fair-share order of submitters, work types and variants.

``fair_share`` takes items in that order.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import NamedTuple

from ringraft.bounds import EVERYBODY, WEIGHT_DEFAULT
from ringraft.state.matching import GPU_FRACTIONS_SINCE, WHOLE_GPU, Load, mismatch, need_of, with_gpu_name
from ringraft.state.matching import share_of as node_share_of
from ringraft.state.model import TOKENS_PER_ENTRY, Limits
from ringraft.state.queue.records import (
    SCHEDULER_SINCE,
    SEQS_PER_ENTRY,
    USUAL_LENGTH,
    ClassKey,
    ClassRecord,
    ConfigKey,
    GangTimeout,
    GatheringRecord,
    Item,
    NodeRecord,
    ShapeKey,
    StateKey,
    SubmitterRecord,
    overlap,
)
from ringraft.state.queue.scheduling.offers import NO_CODE, TOO_OLD
from ringraft.state.queue.scheduling.run_items import is_run_shape, needs_newer_release, run_refusal, why_no_worker
from ringraft.state.queue.scheduling.suspension import suspended_limit, suspension_of
from ringraft.state.queue.storage.indexes import ClassIndex, Shape, seq_at
from ringraft.state.queue.tables import QueueTables

DRAINING = "node_draining"
"""The reason given for a drained node's empty claim."""

TURN = 1 << 16
"""The virtual time that one grant costs a class with the default weight."""


EVERY_NODE = "*"
"""As a node id: each node without a limit of its own."""


LOADS_COUNT_SINCE = 5
"""Since this version, a node's leases are subtracted from its capabilities."""

OPERATOR = "admin"
"""The display name of the unnamed submitter: campaigns, schedules and callers with the cluster secret."""

SHARES_SINCE = 5
"""Since this version, submitters take turns before their classes do."""

NO_SHARED_GPU = -1
"""An id that no shared GPU has."""

SATISFIABLE_MAX = 8192
"""The most shapes in the satisfiability cache."""


def refused_because(
    tables: QueueTables, shape: ShapeKey, node_id: str, capabilities: bytes, offer: bytes
) -> str | None:
    """The first reason why a node (lower-case id) cannot run items with these requirements, or None.

    The order is target_node, excluded_nodes, the code to run, release, gpu, cpus, memory_gb, labels.
    """
    if shape.target_node is not None and shape.target_node != node_id:
        return "target_node"
    if node_id in shape.excluded_nodes:
        return "excluded_nodes"
    if is_run_shape(shape):
        if (why := run_refusal(shape.requirements, offer)) is not None:
            return why
        if needs_newer_release(tables, shape, node_id):
            return TOO_OLD
    elif (why := tables.refusal(shape, node_id, offer)) is not None:
        return why
    return mismatch(tables.requirements_of(shape), capabilities, tables.version)


def worker_refused_because(tables: QueueTables, shape: ShapeKey, node: NodeRecord) -> str | None:
    """The first reason why a registered worker cannot run such an item, including its work type, or None."""
    if node.work_types is not None and shape.work_type not in node.work_types:
        return NO_CODE if is_run_shape(shape) else "work_type"
    return refused_because(tables, shape, node.node_id.lower(), node.capabilities, tables.registered_offer(node))


def unsatisfiable_because(tables: QueueTables, shape: ShapeKey) -> str | None:
    """Explain why no registered worker can run items with these requirements; None if one can.

    The text is replicated state, because an add's idempotency record stores it as a warning.
    """
    memo = tables.satisfiable
    if shape not in memo:
        if len(memo) >= SATISFIABLE_MAX:
            memo.clear()
        memo[shape] = _ask_all_workers(tables, shape)
    return memo[shape]


def _ask_all_workers(tables: QueueTables, shape: ShapeKey) -> str | None:
    workers, fitting, needed = 0, 0, max(1, shape.gang_size)
    reasons: dict[str, int] = {}
    for node in tables.nodes.values():
        if node.is_worker:
            why = worker_refused_because(tables, shape, node)
            workers += 1
            if why is not None:
                reasons[why] = reasons.get(why, 0) + 1
                continue
            fitting += 1
            if fitting >= needed:
                return None
    if not workers:
        return "no worker is registered yet"
    if not fitting and (explanation := why_no_worker(shape, workers, reasons, tables.version)) is not None:
        return explanation
    if not fitting and (explanation := tables.why_refused(shape, workers, reasons)) is not None:
        return explanation
    # Stored text: "refused 2 by gpu, 1 by work_type" counts the workers by the first requirement that each one fails.
    message = ", ".join(f"{count} by {why}" for why, count in sorted(reasons.items()))
    if fitting:
        refused = f" (refused {message})" if message else ""
        return f"it needs {needed} workers at once, and {fitting} of the {workers} registered can run it{refused}"
    return f"none of the {workers} registered workers can run it (refused {message})"


def able_workers(tables: QueueTables, shape: ShapeKey) -> Iterator[str]:
    """The lower-case ids of the workers that are up, in service and may run such items, in no fixed order."""
    workers = suitable_workers(tables, shape)
    if tables.version < SCHEDULER_SINCE or not tables.node_limits:
        return workers
    return (name for name in workers if limit_of(tables, name, shape.work_type) != 0)


def places_by_worker(tables: QueueTables, shape: ShapeKey) -> Iterator[int]:
    """How many such items each of the ``able_workers`` could run at once, if it ran nothing else."""
    for node in (tables.nodes[name] for name in able_workers(tables, shape)):
        yield WHOLE_GPU // max(1, node_share_of(shape.requirements, node.capabilities, node.slots))


def suitable_workers(tables: QueueTables, shape: ShapeKey) -> Iterator[str]:
    """``able_workers``, and those that only a limit of 0 bars."""
    for name, node in tables.nodes.items():
        if node.is_worker and node.is_up and not is_drained(tables, name):
            if not suspension_of(tables, name, shape.work_type) and not worker_refused_because(tables, shape, node):
                yield name


def eligible_workers(tables: QueueTables, shape: ShapeKey) -> int:
    """The number of ``able_workers``."""
    memo = tables.worker_counts
    if shape not in memo:
        memo[shape] = sum(1 for _ in able_workers(tables, shape))
    return memo[shape]


class GangReservation(NamedTuple):
    record: GatheringRecord
    item: Item


def current_gang_reservation(tables: QueueTables) -> GangReservation | None:
    """The current gang reservation and its item; None if there is none, or the item is paused or quarantined."""
    for record in tables.gang_reservations.values():
        item = tables.items[record.work_id]
        shape = item.spec.shape
        if shape.work_type not in tables.paused and not is_quarantined(tables, shape):
            return GangReservation(record, item)
    return None


def cooldown_until(tables: QueueTables) -> int:
    """The log time until which no gang may reserve workers, after a gang timed out."""
    return max((record.until_log_ms for record in tables.gang_cooldowns.values()), default=0)


def is_binding(tables: QueueTables, shape: ShapeKey) -> bool:
    """Whether a gang with these requirements may keep its reserved workers from other work.

    It may if it can form, no cooldown is running, and it need not yield to another gang.
    """
    if cooldown_until(tables) > tables.log_ms or not can_form(tables, shape):
        return False
    return not yields_to_others(tables, shape)


def last_timeout_of(tables: QueueTables, shape: ShapeKey) -> GangTimeout | None:
    """When a gang with these requirements last timed out waiting for workers, unless one has formed since."""
    for cooldown in tables.gang_cooldowns.values():
        for timeout in cooldown.vain:
            if timeout.shape == shape:
                return timeout
    return None


def yields_to_others(tables: QueueTables, shape: ShapeKey) -> bool:
    """Whether a gang of this shape timed out and must yield to another that can form and has waited longer.

    The shape yields only for a limited time, because the other gang's workers might never claim.
    """
    timeout = last_timeout_of(tables, shape)
    if timeout is None or all(
        cooldown.others_until_log_ms <= tables.log_ms for cooldown in tables.gang_cooldowns.values()
    ):
        return False
    for record in tables.gang_reservations.values():
        # A gang that has already preempted work does not yield, because the preempted item may be such an older gang.
        if tables.items[record.work_id].spec.shape == shape and any(planned.is_done for planned in record.promises):
            return False
    return any(
        key != shape
        and _waits_since(tables, key, other) < timeout.entry_index
        and key.work_type not in tables.paused
        and not is_quarantined(tables, key)
        and can_form(tables, key)
        for key, other in tables.indexes.gangs.items()
    )


def _waits_since(tables: QueueTables, key: ShapeKey, shape: Shape) -> int:
    """The log index since which the ready gangs with these requirements have waited to reserve workers."""
    timeout, first = last_timeout_of(tables, key), shape.ready.top()
    assert first is not None
    return seq_at(first[0]) // SEQS_PER_ENTRY if timeout is None else timeout.entry_index


def can_form(tables: QueueTables, shape: ShapeKey) -> bool:
    """Whether a gang with these requirements has enough workers, a large enough lease quota, and its state free."""
    if tables.state_holder(shape) is not None:
        return False
    return eligible_workers(tables, shape) >= shape.gang_size and is_allowed(tables, shape)


def is_allowed(tables: QueueTables, shape: ShapeKey) -> bool:
    """Whether the submitter's lease quota is at least the gang's size."""
    most = share_of(tables, shape.submitter, "leases") if tables.shares else None
    return most is None or shape.gang_size <= most


def offered_classes(tables: QueueTables, work_types: tuple[str, ...] | None) -> Iterator[tuple[ClassKey, ClassIndex]]:
    """Each (work type, variant, submitter) of these types with ready items not paused, quarantined or over quota."""
    paused, faults, shares = tables.paused, tables.faults, tables.shares
    for key, of_class in tables.indexes.classes.items():
        if of_class.ready and (work_types is None or key.work_type in work_types) and key.work_type not in paused:
            if faults and is_quarantined(tables, key):
                continue
            if not shares or leases_left(tables, key.submitter) > 0:
                yield key, of_class


def is_quarantined(tables: QueueTables, key: ConfigKey | ClassKey | ShapeKey) -> bool:
    """Whether this work type and variant are in quarantine."""
    fault = tables.faults.get(key[:2])
    return fault is not None and fault.since_wall_ms is not None


def room_for(tables: QueueTables, node_id: str) -> int:
    """How many more leases a node may hold."""
    return tables.limits.node_leases_max - len(tables.indexes.leases.get(node_id.lower(), ()))


def limit_of(tables: QueueTables, node_id: str, work_type: str) -> int | None:
    """The most items of a type that a node (lower-case id) may hold; None if there is no limit for the type."""
    limits = tables.node_limits
    found = limits.get((node_id, work_type)) or limits.get((EVERY_NODE, work_type))
    limit = None if found is None else found.limit
    suspended = suspended_limit(tables, node_id, work_type) if tables.worker_faults else None
    return limit if suspended is None or (limit is not None and limit < suspended) else suspended


def has_room(tables: QueueTables, node_id: str, work_type: str) -> bool:
    """Whether a node (lower-case id) is below its limit on items of this work type."""
    limit = limit_of(tables, node_id, work_type) if tables.node_limits or tables.worker_faults else None
    return limit is None or tables.indexes.held_types.get((node_id, work_type), 0) < limit


class FreeCapacity:
    """The free capacity of a node (lower-case id), after its leases and the grants of the current claim."""

    __slots__ = (
        "_does_count",
        "_load",
        "_offer",
        "_reserved",
        "_states",
        "_tables",
        "capabilities",
        "has_made_room",
        "has_shrunk",
        "node_id",
    )

    def __init__(self, tables: QueueTables, node_id: str, capabilities: bytes, offer: bytes | None = None) -> None:
        """``offer`` is by default the one that the node registered."""
        if offer is None:
            node = tables.nodes.get(node_id)
            offer = b"" if node is None else tables.registered_offer(node)
        self._offer = offer
        self._tables = tables
        self.node_id = node_id
        self.capabilities = capabilities
        self._does_count = tables.version >= LOADS_COUNT_SINCE
        self._load = tables.indexes.loads.get(node_id) if self._does_count else None
        self._states: tuple[StateKey, ...] = ()
        """The states that the grants of the current claim have."""
        self.has_shrunk = False
        """Whether the claim has used any capacity, so that shapes must be checked again."""
        self._reserved: ShapeKey | None = None
        self.has_made_room = False
        """Whether the item for which the node is reserved fits. Then nothing else does."""

    @property
    def is_loaded(self) -> bool:
        return bool(self._load)

    @property
    def is_reserved(self) -> bool:
        return self._reserved is not None

    def reserve(self, shape: ShapeKey | None) -> None:
        """Keep the resources for an item of this shape from other work (``reservations``)."""
        self.has_made_room = shape is not None and self.has_resources(shape)
        self._reserved = shape

    def fits_beside(self, shape: ShapeKey, reserved: ShapeKey) -> bool:
        """Whether such an item would take nothing that an item of the ``reserved`` shape needs."""
        load = Load() if self._load is None else self._load.copy()
        load.add(self._tables.requirements_of(reserved))
        # A shared GPU that is refilled never becomes free, so a fraction counts as a whole GPU.
        requirements = self._tables.requirements_of(shape)
        return load.leaves_room(requirements, self.capabilities, self._tables.version, runs_on=NO_SHARED_GPU)

    def _reservation_allows(self, shape: ShapeKey) -> bool:
        if self._reserved is None:
            return True
        if self.has_made_room:
            # A campaign's training gets its target only once it is created.
            return shape in (self._reserved, self._reserved._replace(target_node=None))
        return self.fits_beside(shape, self._reserved)

    def refuses(self, shape: ShapeKey) -> str | None:
        """The reason why the node could not run an item with these requirements even when idle, or None."""
        return refused_because(self._tables, shape, self.node_id, self.capabilities, self._offer)

    def has(self, shape: ShapeKey) -> bool:
        """Whether the node has free resources for such an item. Assumes that the idle node could run it.

        A state (``Questions.states_needed``) is such a resource, of which the cluster has one.
        """
        if (self._states or self._tables.indexes.state_holders) and self._lacks_state(shape):
            return False
        if self._reserved is not None and not self._reservation_allows(shape):
            return False
        return self._load is None or self.has_resources(shape)

    def has_resources(self, shape: ShapeKey, shared_gpu: int | None = None) -> bool:
        """Like ``has``, but for an item that brings its state along, and may already run on a shared GPU."""
        if self._load is None or not (requirements := self._tables.requirements_of(shape)):
            return True
        return self._load.leaves_room(requirements, self.capabilities, self._tables.version, shared_gpu)

    def _lacks_state(self, shape: ShapeKey) -> bool:
        if self._tables.state_holder(shape) is not None:
            return True
        needed = self._tables.states_needed(shape)
        return needed is not None and any(overlap(needed, taken) for taken in self._states)

    def fits(self, shape: ShapeKey) -> bool:
        """Whether the node has free resources for such an item. A gang waits for them, unless they are reserved."""
        return self._reservation_allows(shape) if shape.gang_size else self.has(shape)

    def give_back(self, item: Item) -> None:
        """Count the resources of this leased item as free."""
        if item.spec.new.requirements and self._load is not None:
            self._load = self._load.copy()
            self._load.add(item.held_on(self.node_id), -1, item.shared_gpu_on(self.node_id))

    def take(
        self, shape: ShapeKey, token: int | None = None, preferred_gpu: int | None = None, model: str = ""
    ) -> tuple[int, ...]:
        """Count a grant. Returns the id of the shared GPU if the item needs a GPU fraction, else an empty tuple.

        A new shared GPU's id is the ``token`` of its first lease. Without a token, the id is valid only for counting.
        """
        requirements = self._tables.requirements_of(shape)
        state = self._tables.states_needed(shape) if shape.variant or requirements else None
        if not (requirements or state) or not self._does_count:
            return ()
        self._states += () if state is None else (state,)
        if not self.has_shrunk:
            self._load = Load() if self._load is None else self._load.copy()
            self.has_shrunk = True
        load, version = self._load, self._tables.version
        assert load is not None
        requirements = with_gpu_name(requirements, model) if model else requirements
        if not need_of(requirements).fraction or version < GPU_FRACTIONS_SINCE:
            load.add(requirements)
            return ()
        shared_gpu = load.shared_gpu_for(requirements, self.capabilities, version, preferred_gpu)
        if shared_gpu is None:
            shared_gpu = max(load.shared, default=0) + 1 if token is None else token
        load.add(requirements, 1, shared_gpu)
        return (shared_gpu,)


def share_of(tables: QueueTables, submitter: str, name: str) -> int | None:
    """The field ``name`` (a weight or quota) of the submitter's share, else that of the default share, else None."""
    for key in (submitter, EVERYBODY):
        value: int | None = getattr(tables.shares.get(key), name, None)
        if value is not None:
            return value
    return None


def leases_left(tables: QueueTables, submitter: str, gang: ShapeKey | None = None) -> int:
    """The number of leases left in a submitter's quota, which may be negative.

    Leases held back for a binding gang reservation are subtracted, unless ``gang`` is that gang's shape.
    """
    most = share_of(tables, submitter, "leases") if tables.shares else None
    if most is None:
        return TOKENS_PER_ENTRY
    left = most - tables.indexes.leased_of.get(submitter, 0)
    found = current_gang_reservation(tables)
    if found is not None:
        shape = found.item.spec.shape
        if shape.submitter == submitter and shape != gang and is_binding(tables, shape):
            left -= shape.gang_size
    return left


def has_leases(tables: QueueTables, shape: ShapeKey) -> bool:
    """Whether the submitter's quota has enough free leases for such an item (a gang needs one per member)."""
    return leases_left(tables, shape.submitter, shape) >= max(1, shape.gang_size)


def account_of(tables: QueueTables, submitter: str) -> SubmitterRecord:
    """A submitter's fair-share record. A new submitter starts at the global virtual clock."""
    return tables.submitters.get(submitter) or SubmitterRecord(submitter, tables.clock, tables.clock)


def weight_of(tables: QueueTables, kind: str, name: str) -> int:
    """Return the weight of a work type (``type``) or a variant (``config``). An operator's overrides a computed one."""
    record = tables.weights.get((kind, name)) or tables.factors.get((kind, name))
    return WEIGHT_DEFAULT if record is None else record.weight


def cost_of(tables: QueueTables, key: ClassKey) -> int:
    """The virtual time that one grant costs a (work type, variant, submitter): its items' length over its weight."""
    if not tables.weights and not tables.factors and not tables.lengths:
        return TURN
    weight = weight_of(tables, "type", key.work_type) * weight_of(tables, "config", key.variant)
    cost = TURN * WEIGHT_DEFAULT * WEIGHT_DEFAULT // weight
    known = tables.lengths.get((key.work_type, key.variant))
    return cost if known is None else max(1, cost * known.length // USUAL_LENGTH)


def cost_of_submitter(tables: QueueTables, submitter: str) -> int:
    """The virtual time that one grant costs a submitter."""
    weight = share_of(tables, submitter, "weight") if tables.shares else None
    return TURN if weight is None else TURN * WEIGHT_DEFAULT // weight


def due_at(tables: QueueTables, key: ClassKey) -> tuple[int, str, int, ClassKey]:
    """The fair-share sort key of a (work type, variant, submitter); the lowest is served first.

    The key is the submitter's next virtual time, then that of the work type and variant. Ties go by name.
    """
    account = account_of(tables, key.submitter).turn + cost_of_submitter(tables, key.submitter)
    return account, key.submitter, tables.classes[key].turn + cost_of(tables, key), key


def after_grant(tables: QueueTables, key: ClassKey) -> tuple[ClassRecord, int, SubmitterRecord | None]:
    """Advance the fair-share virtual times for one grant made outside a ``FairQueue``.

    Returns the record of the class (work type, variant, submitter), the global clock and the submitter's record.
    """
    due, _, due_by_own, _ = due_at(tables, key)
    if tables.version < SHARES_SINCE:
        clock = max(tables.clock, due_by_own)
        return ClassRecord(key.work_type, key.variant, clock), clock, None
    clock, own_clock = max(tables.clock, due), max(account_of(tables, key.submitter).clock, due_by_own)
    return (
        ClassRecord(key.work_type, key.variant, own_clock, key.submitter),
        clock,
        SubmitterRecord(key.submitter, clock, own_clock),
    )


def backoff_ms(limits: Limits, attempt: int, index: int, work_id: str) -> int:
    """The backoff after a failed attempt: exponential and capped, with deterministic jitter between 50% and 100%."""
    whole_ms = min(limits.backoff_cap_ms, limits.backoff_base_ms << min(max(attempt - 1, 0), 40))
    jitter = int.from_bytes(hashlib.sha256(f"{index}:{work_id}".encode()).digest()[:4], "big")
    return whole_ms * ((1 << 32) + jitter) >> 33


def is_drained(tables: QueueTables, node_id: str) -> bool:
    """Whether a node gets no work. A distrusted node's drain may be forgotten with the node, but not its distrust."""
    name = node_id.lower()
    return name in tables.drained or name in tables.distrusts
