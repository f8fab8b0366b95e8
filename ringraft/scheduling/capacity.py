"""What the registered workers could run if they were empty. That rarely changes, so the answers are kept."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Set
from functools import lru_cache
from itertools import islice
from statistics import fmean
from typing import Final, NamedTuple

from ringraft.scheduling.room import Demand, Room, gpu_count, gpus_of
from ringraft.state.matching import Load, count_suitable_gpus
from ringraft.state.queue.scheduling.policy import able_workers, is_drained, limit_of, worker_refused_because
from ringraft.state.records import ShapeKey
from ringraft.state.tables import Tables

WORKERS_MAX: Final = 128
"""A search for room looks at this many suitable workers, besides a gang's size and the worker that asks."""
CHECKS_MAX: Final = 5000
"""One pass compares about this many pairs of a shape and a worker. For the other shapes it uses earlier answers."""
ANSWERS_MAX: Final = 8192
UNKNOWN_SLOTS: Final = 256


class Places(NamedTuple):
    workers: tuple[str, ...] = ()
    """The lower-case ids of those that are in service, and could run such an item."""
    items: float = math.inf
    """How many such items they could run at once."""
    fraction_min: float = 0.0
    """A smaller fraction of a GPU counts as this much, because its items use up the slots and leave GPUs idle."""
    gpus: int = 0
    """The GPUs of those workers that suit such an item."""
    all_gpus: int = 0


class Capacity:
    def __init__(self) -> None:
        self._places: dict[ShapeKey, Places] = {}
        self._current: set[ShapeKey] = set()
        self._displaced: dict[tuple[ShapeKey, frozenset[ShapeKey]], float] = {}
        self._matches: object = None
        self._limits: object = None
        self._reported_slots: Mapping[str, int] = {}
        self._absent: Set[str] = frozenset()
        self._checks_left = 0
        self.leaving: list[str] = []
        """The workers that are down or drained, and still had leases when that was last looked at."""

    def begin_pass(self, tables: Tables, reported_slots: Mapping[str, int], absent: Set[str]) -> None:
        """The state replaces ``satisfiable`` whenever a worker or a game changes."""
        self._checks_left = CHECKS_MAX
        limits = (dict(tables.node_limits), [key for key, fault in tables.worker_faults.items() if fault.suspensions])
        is_full = max(len(self._places), len(self._displaced)) > ANSWERS_MAX
        if is_full:
            self._places.clear()
        has_changed = limits != self._limits or reported_slots != self._reported_slots or absent != self._absent
        if is_full or has_changed or tables.satisfiable is not self._matches:
            self._matches, self._limits, self._reported_slots = tables.satisfiable, limits, dict(reported_slots)
            self._absent = frozenset(absent)
            busy = (name for name in tables.indexes.leases if name in tables.nodes)
            self.leaving = [name for name in busy if not tables.nodes[name].is_up or is_drained(tables, name)]
            self._current.clear()
            self._displaced.clear()

    def places(self, tables: Tables, shape: ShapeKey) -> Places:
        if shape not in self._current and self._checks_left > 0:
            self._places[shape] = places = self._find_places(tables, shape)
            self._current.add(shape)
            self._checks_left -= len(places.workers) if math.isinf(places.items) else len(tables.nodes)
        return self._places.get(shape, Places())

    def displaced_gpus(self, tables: Tables, shape: ShapeKey, gpu_shapes: frozenset[ShapeKey]) -> float:
        """Return the fewest GPUs that an item keeps from other work, by taking their slots, CPUs or memory."""
        key = shape, gpu_shapes
        if key not in self._displaced:
            workers = self.places(tables, shape).workers
            if self._checks_left <= 0:
                return 0
            self._checks_left -= len(workers) * len(gpu_shapes)
            counts = sorted(self.displaced_on(tables, name, shape, gpu_shapes) for name in workers)
            self._displaced[key] = max(
                counts[: shape.gang_size or 1], default=int(not demand_of(tables, shape).has_gpu)
            )
        return self._displaced[key]

    def gpus_per_place(self, tables: Tables, shape: ShapeKey) -> float:
        """Return the GPUs for each item on workers that such items fill. Several of them can displace the same GPU."""
        places = self.places(tables, shape)
        return places.all_gpus / places.items if places.all_gpus and 0 < places.items < math.inf else math.inf

    def displaced_on(self, tables: Tables, name: str, shape: ShapeKey, gpu_shapes: Collection[ShapeKey]) -> float:
        demand, most = demand_of(tables, shape), 0.0
        suited = [one for one in gpu_shapes if worker_refused_because(tables, one, tables.nodes[name]) is None]
        if demand.has_gpu:
            others = frozenset(demand_of(tables, one) for one in suited)
            return _gpus_taken(tables.nodes[name].capabilities, self._slots_of(tables, name), others, demand)
        unlimited = (one for one in suited if limit_of(tables, name, one.work_type) is None)
        mix = tuple(sorted({demand_of(tables, one) for one in unlimited}))
        if not _fits_beside_mixes(tables.nodes[name].capabilities, self._slots_of(tables, name), mix, demand):
            most = 1
        for other in suited:
            count, room = self.fill_worker(tables, name, other)
            if not room.fits(demand):
                count_beside, _ = self.fill_worker(tables, name, other, demand)
                most = max(most, 1, (count - count_beside) * gpus_of(tables.requirements_of(other)))
        return most

    def has_room_beside(self, tables: Tables, name: str, shape: ShapeKey, others: Collection[ShapeKey]) -> bool:
        """Return whether an item fits on a registered worker that runs as many as it can of any of the ``others``."""
        demand = demand_of(tables, shape)
        suited = (other for other in others if worker_refused_because(tables, other, tables.nodes[name]) is None)
        return all(self.fill_worker(tables, name, other)[1].fits(demand) for other in suited)

    def _find_places(self, tables: Tables, shape: ShapeKey) -> Places:
        present = (name for name in able_workers(tables, shape) if name not in self._absent)
        able = (name for name in present if limit_of(tables, name, shape.work_type) != 0)
        workers = tuple(islice(able, WORKERS_MAX + shape.gang_size))
        fraction_min = self._fraction_min(tables, workers)
        wanted = tables.requirements_of(shape)
        gpus = sum(count_suitable_gpus(wanted, tables.nodes[name].capabilities, tables.version) for name in workers)
        if len(workers) >= WORKERS_MAX:
            return Places(workers, math.inf, fraction_min, gpus)
        items = sum(self.fill_worker(tables, name, shape)[0] for name in workers)
        all_gpus = sum(gpu_count(tables.nodes[name].capabilities) for name in workers)
        return Places(workers, items, fraction_min, gpus, all_gpus)

    def _fraction_min(self, tables: Tables, workers: Collection[str]) -> float:
        """Return the smallest fraction whose items can fill half of the GPUs, and leave a slot for each other GPU."""
        halves = {name: gpu_count(tables.nodes[name].capabilities) / 2 for name in workers}
        fractions = [half / max(half, self._slots_of(tables, name) - half) for name, half in halves.items()]
        return fmean(fractions, list(halves.values())) if any(halves.values()) else 0.0

    def fill_worker(self, tables: Tables, name: str, shape: ShapeKey, beside: Demand | None = None) -> tuple[int, Room]:
        limit = limit_of(tables, name, shape.work_type)
        return _fill(
            tables.nodes[name].capabilities, self._slots_of(tables, name), limit, demand_of(tables, shape), beside
        )

    def _slots_of(self, tables: Tables, name: str) -> int:
        return tables.nodes[name].slots or min(UNKNOWN_SLOTS, self._reported_slots.get(name, UNKNOWN_SLOTS))


def demand_of(tables: Tables, shape: ShapeKey) -> Demand:
    return Demand(shape.work_type, tables.requirements_of(shape))


@lru_cache(maxsize=4096)
def _fill(
    capabilities: bytes, slots: int, limit: int | None, demand: Demand, beside: Demand | None
) -> tuple[int, Room]:
    """Return how many such items fit on an empty worker or beside one item, and the room that they leave."""
    room = Room(capabilities, Load(), slots, {} if limit is None else {demand.work_type: limit})
    if beside is not None:
        room.add(beside)
    return room.fill(demand), room


@lru_cache(maxsize=4096)
def _gpus_taken(capabilities: bytes, slots: int, others: frozenset[Demand], demand: Demand) -> float:
    """Return an item's GPUs, with those that its CPUs or memory leave idle whichever of the others runs beside it."""
    idled = []
    for other in others - {demand}:
        beside_gpus, beside_all = (
            _fill(capabilities, slots, None, other, one)[0] for one in (demand.only_gpus(), demand)
        )
        if beside_gpus:
            idled.append((beside_gpus - beside_all) * gpus_of(other.requirements))
    like_it, _ = _fill(capabilities, slots, None, demand, None)
    return min(gpus_of(demand.requirements) + min(idled, default=0), gpu_count(capabilities) / max(1, like_it))


@lru_cache(maxsize=4096)
def _fits_beside_mixes(capabilities: bytes, slots: int, others: tuple[Demand, ...], demand: Demand) -> bool:
    """Return whether an item fits on a worker that any of the others has filled, and the rest have topped up."""
    for first in others:
        room = _fill(capabilities, slots, None, first, None)[1].without()
        for other in others:
            room.fill(other)
        if not room.fits(demand):
            return False
    return True
