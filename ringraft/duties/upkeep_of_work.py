"""Proposes what the scheduler and ``scheduling.upkeep`` decide without being asked by a worker."""

from __future__ import annotations

import asyncio
from typing import Final

from ringraft.duties.duty import Duty, DutyContext
from ringraft.scheduling import upkeep
from ringraft.scheduling.scheduler import Scheduler

UPKEEP_S: Final = 1.0


class UpkeepOfWork(Duty):
    def __init__(self, context: DutyContext, scheduler: Scheduler) -> None:
        super().__init__(context)
        self._scheduler = scheduler

    async def run(self) -> None:
        if self.leads():
            tables, log_ms = self._tables, self._replica.log_now_ms()
            commands = [*upkeep.decide(tables, log_ms), *self._scheduler.run(tables, log_ms)]
            await asyncio.gather(*map(self._try, commands))
