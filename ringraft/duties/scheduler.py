"""Fires the schedules that are due.

Each firing names the due time that it is for, so the state machine accepts only one even if two leaders propose it.
Cron is evaluated here and not in the state machine, because replicas can have different
time zone tables.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import Final

from ringraft.duties.cron import InvalidSchedule, next_after
from ringraft.duties.duty import Duty, DutyContext
from ringraft.state.commands import FireSchedule, MoveSchedule
from ringraft.state.model import Done
from ringraft.state.records import ScheduleRecord
from ringraft.state.schedules.decide import GRACE_MS

log = logging.getLogger(__name__)

POLL_S: Final = 1.0
"""Polling interval. A schedule fires at most this late."""
FIRES_MAX: Final = 64
"""Maximum firings per round. Each is its own log entry."""
SKEW_MS: Final = 120_000
"""A new leader's clock may be this far behind the old one's without a schedule firing again."""


class Scheduler(Duty):
    """Fires due schedules."""

    def __init__(self, context: DutyContext) -> None:
        super().__init__(context)
        self._checked_ms: int | None = None
        """The wall time of the last round as the leader."""

    async def run(self) -> None:
        """Fire the schedules that are due now, up to ``FIRES_MAX``."""
        if not self.leads():
            self._checked_ms = None
            return
        now_ms = self._clock.wall_ms()
        may_be_set_back = self._checked_ms is None or now_ms < self._checked_ms
        self._checked_ms = None if may_be_set_back and not await self._move_back(now_ms) else now_ms
        records = self._tables.schedules.values()
        due = sorted(
            (one.due_wall_ms, one.schedule_id, one)
            for one in records
            if one.due_wall_ms is not None and one.due_wall_ms <= now_ms and not one.is_paused
        )
        for _, _, record in due[:FIRES_MAX]:
            await self._fire(record, now_ms)

    async def _move_back(self, now_ms: int) -> bool:
        """Correct the due times that a clock which was ahead has set. Returns whether none is left."""
        is_done = True
        for schedule in list(self._tables.schedules.values()):
            if schedule.due_wall_ms is None or schedule.due_wall_ms <= now_ms + SKEW_MS:
                continue
            await asyncio.sleep(0)
            with contextlib.suppress(InvalidSchedule):
                latest_ms, next_ms = next_after(schedule.order, now_ms + SKEW_MS), next_after(schedule.order, now_ms)
                if latest_ms is not None and next_ms is not None and latest_ms < schedule.due_wall_ms:
                    log.warning(
                        "a schedule waited for a wrong time action=schedule_moved schedule=%s", schedule.schedule_id
                    )
                    op = MoveSchedule(schedule.schedule_id, schedule.born, schedule.due_wall_ms, next_ms)
                    is_done &= await self._try(op) is not None
        return is_done

    async def _fire(self, record: ScheduleRecord, now_ms: int) -> None:
        due_ms = record.due_wall_ms
        assert due_ms is not None
        # Skip all times before the catch-up window in one step.
        after_ms = max(due_ms, now_ms - record.order.catch_up_ms - GRACE_MS)
        try:
            next_ms = next_after(record.order, after_ms, from_wall_ms=due_ms)
        except InvalidSchedule as fault:
            log.warning(
                "this node cannot evaluate a schedule action=schedule_bad schedule=%s %s", record.schedule_id, fault
            )
            return
        op = FireSchedule(record.schedule_id, record.born, due_ms, next_ms)
        if isinstance(outcome := await self._try(op), Done):
            log.info("a schedule fired action=schedule schedule=%s %s", record.schedule_id, outcome.value["status"])
