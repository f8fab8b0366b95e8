"""The free resources of one worker, for trying out starts and stops."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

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

    def fits(self, work: Work) -> bool:
        if self.slots <= 0 or (self.limits and self.limits.get(work.key.shape.work_type, 1) <= 0):
            return False
        return self.has_resources(work)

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
