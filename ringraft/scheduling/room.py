"""The free resources of one worker, for trying out starts and stops."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import IntEnum
from functools import lru_cache
from itertools import chain, islice
from typing import Final, NamedTuple

import msgpack

from ringraft.scheduling.usage import Account
from ringraft.state.matching import (
    WHOLE_GPU,
    Load,
    may_take_rarer_gpu,
    need_of,
    need_other_gpus,
    unpack_map,
    with_gpu_name,
)
from ringraft.state.model import COMMAND_VERSION
from ringraft.state.queue.scheduling.policy import NO_SHARED_GPU
from ringraft.state.records import Item

ENDS_MAX: Final = 24
"""Beyond this many ways to make room for an item, it is taken to need all that is free now."""


class Length(IntEnum):
    """How long work keeps its place from others."""

    ENGINE = 0
    """It can be stopped at any time."""
    SHORT = 1
    """Games, matches, and a campaign's items."""
    TRAINING = 2
    JOB = 3
    """Nobody knows."""


@lru_cache(maxsize=4096)
def gpus_of(requirements: bytes) -> float:
    need = need_of(requirements)
    return need.fraction / WHOLE_GPU or need.gpus


@lru_cache(maxsize=4096)
def gpu_count(capabilities: bytes) -> int:
    return len(unpack_map(capabilities).get("gpus") or ())


class Demand(NamedTuple):
    """What one item takes of its worker, besides a slot."""

    work_type: str
    requirements: bytes
    shared_gpu: int | None = None
    """The GPU that a fraction must join. By default it joins the fullest one that has room."""

    @property
    def has_gpu(self) -> bool:
        return need_of(self.requirements).gpus > 0

    @property
    def has_cpus_or_memory(self) -> bool:
        need = need_of(self.requirements)
        return need.cpus > 0 or need.memory > 0

    def exceeds(self, other: Demand) -> bool:
        """Return whether it needs more GPUs, CPUs or memory."""
        own, theirs = need_of(self.requirements), need_of(other.requirements)
        has_more_gpus = gpus_of(self.requirements) > gpus_of(other.requirements)
        return has_more_gpus or own.cpus > theirs.cpus or own.memory > theirs.memory

    def only_gpus(self) -> Demand:
        return self._replace(requirements=msgpack.packb({"gpu": unpack_map(self.requirements).get("gpu")}))

    def on_model(self, name: str) -> Demand:
        return self._replace(requirements=with_gpu_name(self.requirements, name)) if name else self

    def without_gpus(self) -> Demand:
        return self._replace(requirements=msgpack.packb(unpack_map(self.requirements) | {"gpu": None}))


@dataclass(slots=True, eq=False)
class Occupant:
    """What runs on a worker, or is about to."""

    demand: Demand
    shared_gpu: int | None
    account: Account
    length: Length
    age_ms: int = 0
    item: Item | None = None
    """None for a copy, and for what has no lease yet. Neither can be stopped."""
    token: int = 0
    size: float = 0.0
    """What its item holds on all of its workers."""


@dataclass(slots=True)
class Room:
    capabilities: bytes
    load: Load
    slots: int
    """The free ones."""
    limits: dict[str, int]
    """How many more items it may start of each work type that has a limit."""

    def fits(self, demand: Demand) -> bool:
        return self.slots > 0 and self.limits.get(demand.work_type, 1) > 0 and self.has_resources(demand)

    def has_resources(self, demand: Demand) -> bool:
        _, requirements, shared_gpu = demand
        return not requirements or self.load.leaves_room(requirements, self.capabilities, COMMAND_VERSION, shared_gpu)

    def fits_on_other_gpus(self, small: Demand, large: Demand) -> bool:
        """Return whether one item fits, while all GPUs that another could use are leased."""
        return self.fits(small) and self.load.has_all_gpus_for(
            large.requirements, self.capabilities, COMMAND_VERSION, with_shared=self.shared_gpu_for(small) is None
        )

    def add(self, demand: Demand, joined_gpu: int | None = None) -> int | None:
        """Count one more item. Return the id of its shared GPU, if it needs a fraction of one."""
        shared_gpu = self.shared_gpu_for(demand) if joined_gpu is None else joined_gpu
        if shared_gpu is None and need_of(demand.requirements).fraction:
            shared_gpu = max(self.load.shared, default=0) + 1
        self._count(demand, 1, shared_gpu)
        return shared_gpu

    def shared_gpu_for(self, demand: Demand) -> int | None:
        """Return the shared GPU that an item would join, if it needs a fraction that one has left."""
        if not need_of(demand.requirements).fraction:
            return None
        if demand.shared_gpu is not None:
            return demand.shared_gpu
        return self.load.shared_gpu_for(demand.requirements, self.capabilities, COMMAND_VERSION)

    def gpu_for(self, demand: Demand) -> int | None:
        """Return where a fraction would start now: on a shared GPU, or on a free one as ``NO_SHARED_GPU``."""
        if not need_of(demand.requirements).fraction:
            return None
        if (shared_gpu := self.shared_gpu_for(demand)) is not None:
            return shared_gpu
        return NO_SHARED_GPU if self.has_resources(demand) else None

    def remove(self, occupant: Occupant) -> None:
        self._count(occupant.demand, -1, occupant.shared_gpu)

    def without(self, occupants: Iterable[Occupant] = ()) -> Room:
        room = Room(self.capabilities, self.load.copy(), self.slots, self.limits.copy())
        for occupant in occupants:
            room.remove(occupant)
        return room

    def would_delay(self, small: Demand, large: Demand, joined_gpu: int | None = None) -> bool:
        """Return whether one item would take something that another needs, which may not fit yet.

        If this is a future room, ``joined_gpu`` is the shared GPU that the item would join now.
        """
        room = self.without()
        if self.fits(large):
            room.add(small, joined_gpu)
            return not room.fits(large)
        if small.work_type == large.work_type and self.limits.get(large.work_type) == 1:
            return True
        if self.has_resources(large):
            return self.slots <= 0 or small.work_type == large.work_type
        if small.has_gpu and large.has_gpu:
            if may_take_rarer_gpu(small.requirements, large.requirements, self.capabilities, COMMAND_VERSION):
                return True
        room.load.add(large.requirements)
        # A shared GPU that is refilled never becomes free, so a fraction counts as a whole GPU.
        return not room.load.leaves_room(small.requirements, self.capabilities, COMMAND_VERSION, NO_SHARED_GPU)

    def would_delay_at_any_end(self, small: Demand, large: Demand, occupants: Sequence[Occupant]) -> bool:
        """Return whether the ends of some occupants would make room for an item, but not beside another."""
        if self.fits(large) or not self.without(occupants).fits(large):
            return self.would_delay(small, large)
        beside = self.without()
        beside.add(small)
        for count, ending in enumerate(self._ends_for(large, _sorts_of(occupants))):
            # A fraction's GPU depends on whether it starts before or after those ends.
            if not beside.without(ending).fits(large) or self._delays_after(ending, small, large):
                return True
            if count == ENDS_MAX:
                return self.would_delay(small, large)
        return False

    def in_way_of(self, demand: Demand, occupants: Sequence[Occupant]) -> Sequence[Occupant]:
        """Return the occupants whose ends can help to make room for an item; all if that is not known."""
        sorts = _sorts_of(occupants)
        ways = [] if self.fits(demand) else list(islice(self._ends_for(demand, sorts), ENDS_MAX + 1))
        if not 0 < len(ways) <= ENDS_MAX:
            return occupants
        needed = {one for ending in ways for one in ending if not self.without(set(ending) - {one}).fits(demand)}
        return [one for sort in sorts if not needed.isdisjoint(sort) for one in sort]

    def _delays_after(self, ending: Sequence[Occupant], small: Demand, large: Demand) -> bool:
        return not self.fits(small) and self.without(ending).would_delay(small, large)

    def _ends_for(self, demand: Demand, sorts: Sequence[Sequence[Occupant]]) -> Iterator[Sequence[Occupant]]:
        """Yield sets of occupants whose ends make room, among them all smallest ones. Those of one sort are alike."""
        if not self.without(chain.from_iterable(sorts)).fits(demand):
            return
        first, *others = sorts
        for count in range(len(first) + 1):
            if (room := self.without(first[:count])).fits(demand):
                yield first[:count]
                return
            yield from ([*first[:count], *rest] for rest in room._ends_for(demand, others))

    def count_displaced(self, small: Demand, large: Demand) -> int:
        """Return how many fewer items of one kind fit beside an item that fits now."""
        beside = self.without()
        beside.add(large)
        return self.without().fill(small) - beside.fill(small)

    def fill(self, demand: Demand) -> int:
        """Add as many such items as fit, and return their number."""
        free_slots = self.slots
        while self.fits(demand):
            self.add(demand)
        return free_slots - self.slots

    def surely_ending(self, occupants: Sequence[Occupant], large: Demand) -> list[Occupant]:
        """Return the occupants beside which an item would not fit even if all others had ended."""
        empty, found = self.without(occupants), []
        for occupant in (one for one in occupants if not self._shares_other_model(one, occupants, large)):
            empty._count(occupant.demand, 1, occupant.shared_gpu)
            if not empty.has_resources(large):
                found.append(occupant)
            empty.remove(occupant)
        return found

    def _shares_other_model(self, occupant: Occupant, occupants: Sequence[Occupant], large: Demand) -> bool:
        """A fraction has the model of those whose GPU it has joined, also before its worker has reported that."""
        if occupant.shared_gpu is None:
            return False
        sharers = (one.demand.requirements for one in occupants if one.shared_gpu == occupant.shared_gpu)
        return any(need_other_gpus(one, large.requirements, self.capabilities, COMMAND_VERSION) for one in sharers)

    def _count(self, demand: Demand, change: int, shared_gpu: int | None) -> None:
        self.slots -= change
        self.load.add(demand.requirements, change, shared_gpu)
        if demand.work_type in self.limits:
            self.limits[demand.work_type] -= change


def _sorts_of(occupants: Iterable[Occupant]) -> list[list[Occupant]]:
    sorts: defaultdict[tuple[Demand, int | None], list[Occupant]] = defaultdict(list)
    for occupant in occupants:
        sorts[occupant.demand, occupant.shared_gpu].append(occupant)
    return list(sorts.values())
