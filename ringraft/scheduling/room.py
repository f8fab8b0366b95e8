"""The free resources of one worker, for trying out starts and stops."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from ringraft.scheduling.work import Work
from ringraft.state.matching import Load, need_of
from ringraft.state.model import COMMAND_VERSION


@dataclass(slots=True)
class Room:
    capabilities: bytes
    load: Load
    slots: int
    """The free ones."""
    limits: dict[str, int]
    """How many more items it may start of each work type that has a limit."""
    gone: frozenset[Work] = frozenset()
    """The work that was removed."""
    _tried: dict[tuple[object, ...], bool] = field(default_factory=dict)
    """The answers of ``fits_without``. A pass asks the same for each item of a queue."""

    def fits(self, work: Work) -> bool:
        if self.slots <= 0 or (self.limits and self.limits.get(work.key.shape.work_type, 1) <= 0):
            return False
        return self.has_resources(work)

    def fits_without(self, leaving: Sequence[Work], work: Work) -> bool:
        trial = work.key.shape.work_type, work.requirements, work.shared_gpu, *leaving
        if (answer := self._tried.get(trial)) is None:
            answer = self._tried[trial] = (self.without(leaving) if leaving else self).fits(work)
        return answer

    def has_resources(self, work: Work) -> bool:
        if not work.requirements:
            return True
        return self.load.leaves_room(work.requirements, self.capabilities, COMMAND_VERSION, work.shared_gpu)

    def shared_gpu_for(self, work: Work) -> int | None:
        """Return the shared GPU that a fraction would join; None if it would get a free GPU, or is no fraction."""
        if not need_of(work.requirements).fraction:
            return None
        return self.load.shared_gpu_for(work.requirements, self.capabilities, COMMAND_VERSION)

    def add(self, work: Work) -> None:
        """A fraction must name its shared GPU."""
        self._count(work, 1)
        self._tried.clear()

    def without(self, leaving: Iterable[Work] = ()) -> Room:
        """Return a copy in which this work has ended."""
        room = Room(self.capabilities, self.load.copy(), self.slots, self.limits.copy(), self.gone)
        for work in leaving:
            if work not in room.gone:
                room.gone |= {work}
                room._count(work, -1)
        return room

    def _count(self, work: Work, change: int) -> None:
        self.slots -= change
        self.load.add(work.requirements, change, work.shared_gpu)
        if work.key.shape.work_type in self.limits:
            self.limits[work.key.shape.work_type] -= change
