"""Who gets what: which items may go to a node, and when a class and its submitter are due (``turns`` takes them so)."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator

from ringraft.state.indexes import ClassIndex, Shape, seq_at
from ringraft.state.matching import GPU_FRACTIONS_SINCE, Load, mismatch, need_of
from ringraft.state.model import TOKENS_PER_ENTRY, Limits
from ringraft.state.records import (
    BIRTHS_PER_ENTRY,
    ClassKey,
    ClassRecord,
    ConfigKey,
    GatheringRecord,
    Item,
    NodeRecord,
    ShapeKey,
    SubmitterRecord,
    Vain,
)
from ringraft.state.scheduling.games import NO_CODE, NO_GAME, game_name, game_refusal, registered_offer, requirements_of
from ringraft.state.scheduling.run_items import is_run_shape, run_refusal, why_no_worker
from ringraft.state.tables import Tables

DRAINING = "node_draining"
"""Why a drained node's claim gets nothing."""

TURN = 1 << 16
"""Virtual time that one grant costs a class of the usual weight."""

WEIGHT_DEFAULT = 10
"""Of a work type and of a config that nobody has given another one. A class has the product of both."""

EVERY_NODE = "*"
"""In place of a node id: each node that has no limit of its own."""

EVERYBODY = "*"
"""In place of a submitter: each one of whom nothing else is said."""

LOADS_COUNT_SINCE = 5
"""The version of rules since which a node's leases are subtracted from what it offers."""

OPERATOR = "admin"
"""How the submitter without a name is called: campaigns, schedules, and whoever has the cluster's own secret."""

SHARES_SINCE = 5
"""The version of rules since which submitters take turns before their classes do."""

SATISFIABLE_MAX = 8192
"""Shapes whose satisfiability is remembered."""


def refused_because(tables: Tables, shape: ShapeKey, node_id: str, capabilities: bytes, games: bytes) -> str | None:
    """Why a node (lower-case id) may not have items of a shape, or None: the first of target_node,
    excluded_nodes, game, allow_code, gpu, cpus, memory_gb, labels."""
    _, _, _, target, excluded, _, _ = shape
    if target is not None and target != node_id:
        return "target_node"
    if node_id in excluded:
        return "excluded_nodes"
    if is_run_shape(shape):
        if (why := run_refusal(shape[2], games)) is not None:
            return why
    elif games and (why := game_refusal(tables, shape, games)) is not None:
        return why
    return mismatch(requirements_of(tables, shape), capabilities, tables.version)


def worker_refused_because(tables: Tables, shape: ShapeKey, node: NodeRecord) -> str | None:
    """As ``refused_because`` for a registered worker, which may offer only some work types."""
    if node.work_types is not None and shape[0] not in node.work_types:
        return NO_CODE if is_run_shape(shape) else "work_type"
    return refused_because(tables, shape, node.node_id.lower(), node.capabilities, registered_offer(tables, node))


def unsatisfiable_because(tables: Tables, shape: ShapeKey) -> str | None:
    """Why no registered worker could ever run items of this shape, or None when one could."""
    memo = tables.satisfiable
    if shape not in memo:
        if len(memo) >= SATISFIABLE_MAX:
            memo.clear()
        memo[shape] = _ask_all_workers(tables, shape)
    return memo[shape]


def _ask_all_workers(tables: Tables, shape: ShapeKey) -> str | None:
    workers, fitting, needed = 0, 0, max(1, shape[5])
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
    if not fitting and (explanation := why_no_worker(shape, workers, reasons)) is not None:
        return explanation
    if not fitting and NO_CODE in reasons and reasons.keys() <= {NO_CODE, NO_GAME, "work_type"}:
        told = f"none of the {workers} registered workers runs the code of game {game_name(shape[1])}"
        return f"{told} (worker.allow_code is off)"
    if not fitting and NO_GAME in reasons and reasons.keys() <= {NO_GAME, "work_type"} and shape[1]:
        return f"none of the {workers} registered workers offers {shape[0]} for game {game_name(shape[1])}"
    told = ", ".join(f"{count} by {why}" for why, count in sorted(reasons.items()))
    if fitting:
        refused = f" (refused {told})" if told else ""
        return f"it needs {needed} workers at once, and {fitting} of the {workers} registered can run it{refused}"
    return f"none of the {workers} registered workers can run it (refused {told})"


def strength(tables: Tables, shape: ShapeKey) -> int:
    """How many registered workers that are up and not drained could have items of this shape."""
    memo = tables.strength
    if shape not in memo:
        memo[shape] = sum(
            1
            for name, node in tables.nodes.items()
            if node.is_worker
            and node.is_up
            and name not in tables.drained
            and not worker_refused_because(tables, shape, node)
        )
    return memo[shape]


def gathering(tables: Tables) -> tuple[GatheringRecord, Item] | None:
    """The gathering that is under way, and its item; none while that item's class is held back."""
    for record in tables.gatherings.values():
        item = tables.items[record.work_id]
        shape = item.spec.shape
        if shape[0] not in tables.paused and not is_quarantined(tables, shape):
            return record, item
    return None


def rests_until(tables: Tables) -> int:
    """The log time until which no worker is held back for a gang."""
    return max((record.until_log_ms for record in tables.rests.values()), default=0)


def is_firm(tables: Tables, shape: ShapeKey) -> bool:
    """Whether workers are held back for a gang of this shape: it can come together, none were in vain just now, and
    no other one is to go first."""
    if rests_until(tables) > tables.log_ms or not can_come(tables, shape):
        return False
    return not lets_others_first(tables, shape)


def vain_of(tables: Tables, shape: ShapeKey) -> Vain | None:
    """When workers were last held back for a gang of this shape in vain, if none has come together since."""
    return next((one for rest in tables.rests.values() for one in rest.vain if one[0] == shape), None)


def lets_others_first(tables: Tables, shape: ShapeKey) -> bool:
    """Whether workers were held back for a gang of this shape in vain, while another one waited that can come together
    and has not had its time since. For a while only: perhaps nobody who could be one of that gang asks for work."""
    vain = vain_of(tables, shape)
    if vain is None or all(rest.others_until_log_ms <= tables.log_ms for rest in tables.rests.values()):
        return False
    for record in tables.gatherings.values():
        # What was ended for it may be a gang that has waited for longer.
        if tables.items[record.work_id].spec.shape == shape and any(is_done for *_, is_done in record.promises):
            return False
    return any(
        key != shape
        and _waits_since(tables, key, other) < vain[1]
        and key[0] not in tables.paused
        and not is_quarantined(tables, key)
        and can_come(tables, key)
        for key, other in tables.indexes.gangs.items()
    )


def _waits_since(tables: Tables, key: ShapeKey, shape: Shape) -> int:
    """The entry since which gangs of a shape with ready ones have waited for their time."""
    vain, first = vain_of(tables, key), shape.ready.top()
    assert first is not None
    return seq_at(first[0]) // BIRTHS_PER_ENTRY if vain is None else vain[1]


def can_come(tables: Tables, shape: ShapeKey) -> bool:
    """Whether a gang of this shape comes together if all wait for it that could: enough workers are there."""
    return strength(tables, shape) >= shape[5] and is_allowed(tables, shape)


def is_allowed(tables: Tables, shape: ShapeKey) -> bool:
    """Whether the submitter of a gang may ever have as many leases at once as it takes."""
    most = share_of(tables, shape[6], "leases") if tables.shares else None
    return most is None or shape[5] <= most


def offered_classes(tables: Tables, work_types: tuple[str, ...] | None) -> Iterator[tuple[ClassKey, ClassIndex]]:
    """The classes with ready items of these work types, as far as those are neither paused nor in quarantine and
    their submitter may have another lease."""
    paused, faults, shares = tables.paused, tables.faults, tables.shares
    for key, of_class in tables.indexes.classes.items():
        if of_class.ready and (work_types is None or key[0] in work_types) and key[0] not in paused:
            if (not faults or not is_quarantined(tables, key)) and (not shares or leases_left(tables, key[2]) > 0):
                yield key, of_class


def is_quarantined(tables: Tables, key: ConfigKey | ClassKey | ShapeKey) -> bool:
    """Whether nothing of its type and config is granted because that failed fast on several nodes."""
    fault = tables.faults.get((key[0], key[1]))
    return fault is not None and fault.since_wall_ms is not None


def room_for(tables: Tables, node_id: str) -> int:
    """How many more leases a node may hold."""
    return tables.limits.node_leases_max - len(tables.indexes.leases.get(node_id.lower(), ()))


def limit_of(tables: Tables, node_id: str, work_type: str) -> int | None:
    """How many items of a type a node (lower-case id) may hold at once; None: as many as there are leases."""
    limits = tables.node_limits
    found = limits.get((node_id, work_type)) or limits.get((EVERY_NODE, work_type))
    return None if found is None else found.limit


def has_room(tables: Tables, node_id: str, work_type: str) -> bool:
    """Whether a node (lower-case id) may hold one more item of a type, by what is set for that type."""
    limit = limit_of(tables, node_id, work_type) if tables.node_limits else None
    return limit is None or tables.indexes.held_types.get((node_id, work_type), 0) < limit


class Spare:
    """What a node (lower-case id) has left beside its leases, and beside what the claim that is decided gives it."""

    __slots__ = ("_does_count", "_games", "_load", "_tables", "capabilities", "has_shrunk", "node_id")

    def __init__(self, tables: Tables, node_id: str, capabilities: bytes, games: bytes | None = None) -> None:
        """``games`` left out: those that the node registered with."""
        if games is None:
            node = tables.nodes.get(node_id)
            games = b"" if node is None else registered_offer(tables, node)
        self._games = games
        self._tables = tables
        self.node_id = node_id
        self.capabilities = capabilities
        self._does_count = tables.version >= LOADS_COUNT_SINCE
        self._load = tables.indexes.loads.get(node_id) if self._does_count else None
        self.has_shrunk = False
        """The claim has taken something: what fitted may fit no longer."""

    def refuses(self, shape: ShapeKey) -> str | None:
        """Why the node may not have items of a shape even when idle, or None."""
        return refused_because(self._tables, shape, self.node_id, self.capabilities, self._games)

    def has(self, shape: ShapeKey) -> bool:
        """Whether what an item needs is free, if the idle node has it."""
        if self._load is None or not (requirements := requirements_of(self._tables, shape)):
            return True
        return self._load.leaves_room(requirements, self.capabilities, self._tables.version)

    def fits(self, shape: ShapeKey) -> bool:
        """Whether an item that the idle node could run may be its next; a gang may, and waits until it is free."""
        return shape[5] > 0 or self.has(shape)

    def give_back(self, item: Item) -> None:
        """The node is asked about without its lease on this item."""
        if item.spec.new.requirements and self._load is not None:
            self._load = self._load.copy()
            self._load.add(item.spec.new.requirements, -1, item.shared_gpu_on(self.node_id))

    def take(self, shape: ShapeKey, token: int | None = None) -> tuple[int, ...]:
        """The claim gives the node an item. Returns the id of its shared GPU if it asks for a fraction, else nothing.

        A new shared GPU's id is the ``token`` of its first lease. Without one the id is only good for counting.
        """
        requirements = requirements_of(self._tables, shape)
        if not requirements or not self._does_count:
            return ()
        if not self.has_shrunk:
            self._load = Load() if self._load is None else self._load.copy()
            self.has_shrunk = True
        load, version = self._load, self._tables.version
        assert load is not None
        if not need_of(requirements).fraction or version < GPU_FRACTIONS_SINCE:
            load.add(requirements)
            return ()
        shared_gpu = load.shared_gpu_for(requirements, self.capabilities, version)
        if shared_gpu is None:
            shared_gpu = max(load.shared, default=0) + 1 if token is None else token
        load.add(requirements, 1, shared_gpu)
        return (shared_gpu,)


def share_of(tables: Tables, submitter: str, name: str) -> int | None:
    """What was said of a submitter's ``weight``, ``items`` or ``leases``, of it or else of every one; None: nothing."""
    for key in (submitter, EVERYBODY):
        value: int | None = getattr(tables.shares.get(key), name, None)
        if value is not None:
            return value
    return None


def leases_left(tables: Tables, submitter: str, gang: ShapeKey | None = None) -> int:
    """How many more leases a submitter may have at once; none below 1. Those of a gang that workers are held back for
    are kept for it, as they become free; ``gang``: it is asked for one of this shape itself."""
    most = share_of(tables, submitter, "leases") if tables.shares else None
    if most is None:
        return TOKENS_PER_ENTRY
    left = most - tables.indexes.leased_of.get(submitter, 0)
    found = gathering(tables)
    if found is not None:
        shape = found[1].spec.shape
        if shape[6] == submitter and shape != gang and is_firm(tables, shape):
            left -= shape[5]
    return left


def has_leases(tables: Tables, shape: ShapeKey) -> bool:
    """Whether the submitter of an item of this shape may have as many more leases as that takes."""
    return leases_left(tables, shape[6], shape) >= max(1, shape[5])


def account_of(tables: Tables, submitter: str) -> SubmitterRecord:
    """Where a submitter stands; one that comes begins with the clock."""
    return tables.submitters.get(submitter) or SubmitterRecord(submitter, tables.clock, tables.clock)


def cost_of(tables: Tables, key: ClassKey) -> int:
    """The virtual time that one grant costs a class: the larger its weight, the less."""
    weights, factors = tables.weights, tables.factors
    if not weights and not factors:
        return TURN
    # What somebody has said goes before what was computed.
    of_type = weights.get(("type", key[0])) or factors.get(("type", key[0]))
    of_config = weights.get(("config", key[1])) or factors.get(("config", key[1]))
    type_weight = WEIGHT_DEFAULT if of_type is None else of_type.weight
    config_weight = WEIGHT_DEFAULT if of_config is None else of_config.weight
    return TURN * WEIGHT_DEFAULT * WEIGHT_DEFAULT // (type_weight * config_weight)


def cost_of_submitter(tables: Tables, submitter: str) -> int:
    """The virtual time that one grant costs a submitter."""
    weight = share_of(tables, submitter, "weight") if tables.shares else None
    return TURN if weight is None else TURN * WEIGHT_DEFAULT // weight


def due_at(tables: Tables, key: ClassKey) -> tuple[int, str, int, ClassKey]:
    """When a class is due for its next grant: its submitter first, then itself by that one's clock; ties by name."""
    account = account_of(tables, key[2]).turn + cost_of_submitter(tables, key[2])
    return account, key[2], tables.classes[key].turn + cost_of(tables, key), key


def after_grant(tables: Tables, key: ClassKey) -> tuple[ClassRecord, int, SubmitterRecord | None]:
    """What one grant to a class comes to outside a ``FairQueue``: its record, the clock, and its submitter's record."""
    due, _, due_by_own, _ = due_at(tables, key)
    if tables.version < SHARES_SINCE:
        clock = max(tables.clock, due_by_own)
        return ClassRecord(key[0], key[1], clock), clock, None
    clock, own_clock = max(tables.clock, due), max(account_of(tables, key[2]).clock, due_by_own)
    return ClassRecord(key[0], key[1], own_clock, key[2]), clock, SubmitterRecord(key[2], clock, own_clock)


def backoff_ms(limits: Limits, attempt: int, index: int, work_id: str) -> int:
    """How long an item waits after its ``attempt``-th failure: doubling, capped, between half and whole."""
    whole_ms = min(limits.backoff_cap_ms, limits.backoff_base_ms << min(max(attempt - 1, 0), 40))
    jitter = int.from_bytes(hashlib.sha256(f"{index}:{work_id}".encode()).digest()[:4], "big")
    return whole_ms * ((1 << 32) + jitter) >> 33


def is_drained(tables: Tables, node_id: str) -> bool:
    """Whether a node is to be granted nothing."""
    return node_id.lower() in tables.drained
