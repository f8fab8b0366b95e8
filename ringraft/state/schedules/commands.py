"""The commands about schedules."""

from __future__ import annotations

from typing import Annotated

from ringraft.state.model import Op, Since, command
from ringraft.state.schedules.records import ScheduleOrder


@command("create_schedule", is_keyed=True)
class CreateSchedule(Op):
    """Create a schedule that adds an item repeatedly. Result: ``{status: created|exists, schedule_id}``."""

    order: ScheduleOrder
    due_wall_ms: int | None
    schedule_id: str | None = None
    by: Annotated[str, Since(10, is_hint=True)] = ""


@command("pause_schedule", is_keyed=True)
class PauseSchedule(Op):
    """Stop a schedule from firing until it is resumed. Result: ``{status: paused, schedule_id}``."""

    schedule_id: str


@command("resume_schedule", is_keyed=True)
class ResumeSchedule(Op):
    """Resume a schedule, next due at ``due_wall_ms``. Result: ``{status: resumed, schedule_id}``."""

    schedule_id: str
    due_wall_ms: int | None


@command("delete_schedule", is_keyed=True)
class DeleteSchedule(Op):
    """Delete a schedule. The items that it added remain. Result: ``{status: deleted, schedule_id}``."""

    schedule_id: str


@command("fire_schedule")
class FireSchedule(Op):
    """Fire a schedule that is due. Result: ``{status: fired|skipped|missed|refused, schedule_id, work_id}``.

    ``due_wall_ms`` must be the schedule's next due time, so a firing proposed by two leaders takes effect once.
    """

    schedule_id: str
    born: int
    due_wall_ms: int
    next_wall_ms: int | None


@command("move_schedule", since=8)
class MoveSchedule(Op):
    """Bring forward a due time that a clock which was ahead has set. Result: ``{status: moved, schedule_id}``."""

    schedule_id: str
    born: int
    due_wall_ms: int
    next_wall_ms: int


@command("run_schedule", is_keyed=True)
class RunSchedule(Op):
    """Add a schedule's item immediately. Result: as ``FireSchedule``."""

    schedule_id: str
