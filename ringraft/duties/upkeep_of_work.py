"""Proposes what the scheduler and ``scheduling.upkeep`` decide without being asked by a worker."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from ringraft.duties.duty import Duty, DutyContext
from ringraft.membership.base import Member, closed_workers
from ringraft.scheduling import upkeep
from ringraft.scheduling.scheduler import Scheduler

UPKEEP_S: Final = 1.0
NODES_PER_ROUND: Final = 500
"""The heartbeats of a larger fleet are read only every few rounds."""


class UpkeepOfWork(Duty):
    def __init__(
        self, context: DutyContext, scheduler: Scheduler, members: Callable[[], Mapping[str, Member]] = dict
    ) -> None:
        super().__init__(context)
        self._scheduler, self._members = scheduler, members
        self._closed: Mapping[str, str] = {}

    async def run(self) -> None:
        if self.leads():
            tables, log_ms = self._tables, self._replica.log_now_ms()
            if self._scheduler.memory.rounds % (1 + len(tables.nodes) // NODES_PER_ROUND) == 0:
                self._closed = closed_workers(self._members())
            commands = [*upkeep.decide(tables, log_ms), *self._scheduler.run(tables, log_ms, self._closed)]
            await asyncio.gather(*map(self._try, commands))
