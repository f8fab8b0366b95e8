"""What the registered workers could run if they were empty. That rarely changes, so the answers are kept."""

from __future__ import annotations

import math
from collections.abc import Collection
from functools import lru_cache
from itertools import islice
from typing import Final, NamedTuple

from ringraft.scheduling.room import Demand, Room
from ringraft.state.matching import Load
from ringraft.state.queue.scheduling.policy import able_workers, limit_of, worker_refused_because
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


class Capacity:
    def __init__(self) -> None:
        self._places: dict[ShapeKey, Places] = {}
        self._current: set[ShapeKey] = set()
        self._beside: dict[tuple[ShapeKey, frozenset[ShapeKey]], bool] = {}
        self._matches: object = None
        self._limits: object = None
        self._checks_left = 0

    def begin_pass(self, tables: Tables) -> None:
        """The state replaces ``satisfiable`` whenever a worker or a game changes."""
        self._checks_left = CHECKS_MAX
        limits = (dict(tables.node_limits), [key for key, fault in tables.worker_faults.items() if fault.suspensions])
        is_full = max(len(self._places), len(self._beside)) > ANSWERS_MAX
        if is_full:
            self._places.clear()
        if is_full or tables.satisfiable is not self._matches or limits != self._limits:
            self._matches, self._limits = tables.satisfiable, limits
            self._current.clear()
            self._beside.clear()

    def places(self, tables: Tables, shape: ShapeKey) -> Places:
        if shape not in self._current and self._checks_left > 0:
            self._places[shape] = places = _find_places(tables, shape)
            self._current.add(shape)
            self._checks_left -= len(places.workers) if math.isinf(places.items) else len(tables.nodes)
        return self._places.get(shape, Places())

    def displaces_gpu_work(self, tables: Tables, shape: ShapeKey, gpu_shapes: frozenset[ShapeKey]) -> bool:
        """Return whether work without a GPU can run only with a slot, CPUs or memory that a GPU would then lack."""
        key = shape, gpu_shapes
        if key not in self._beside:
            workers = self.places(tables, shape).workers
            if self._checks_left <= 0:
                return False
            self._checks_left -= len(workers) * len(gpu_shapes) // 2
            beside = (name for name in workers if has_room_beside(tables, name, shape, gpu_shapes))
            members = max(1, shape.gang_size)
            self._beside[key] = not workers or len(list(islice(beside, members))) == members
        return not self._beside[key]


def _find_places(tables: Tables, shape: ShapeKey) -> Places:
    able = (name for name in able_workers(tables, shape) if limit_of(tables, name, shape.work_type) != 0)
    workers = tuple(islice(able, WORKERS_MAX + shape.gang_size))
    if len(workers) >= WORKERS_MAX:
        return Places(workers)
    return Places(workers, sum(_fill_worker(tables, name, shape)[0] for name in workers))


def has_room_beside(tables: Tables, name: str, shape: ShapeKey, others: Collection[ShapeKey]) -> bool:
    """Return whether an item fits on a registered worker that runs as many as it can of any of the ``others``."""
    demand = demand_of(tables, shape)
    suited = (other for other in others if worker_refused_because(tables, other, tables.nodes[name]) is None)
    return all(_fill_worker(tables, name, other)[1].fits(demand) for other in suited)


def demand_of(tables: Tables, shape: ShapeKey) -> Demand:
    return Demand(shape.work_type, tables.requirements_of(shape))


def _fill_worker(tables: Tables, name: str, shape: ShapeKey) -> tuple[int, Room]:
    node, limit = tables.nodes[name], limit_of(tables, name, shape.work_type)
    return _fill(node.capabilities, node.slots or UNKNOWN_SLOTS, limit, demand_of(tables, shape))


@lru_cache(maxsize=4096)
def _fill(capabilities: bytes, slots: int, limit: int | None, demand: Demand) -> tuple[int, Room]:
    """Return how many such items fit on an empty worker, and the room that they leave."""
    room = Room(capabilities, Load(), slots, {} if limit is None else {demand.work_type: limit})
    while room.fits(demand):
        room.add(demand)
    return slots - room.slots, room
