"""Computes a schedule's next due time, from a cron expression in a time zone or from an interval.

Daylight saving is handled as in Debian's cron. A skipped time fires right after the jump. A repeated time fires once,
unless the expression matches every hour.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from ringraft.state.records import ScheduleOrder

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
LAST_WALL_MS = 4_102_444_800_000
"""The year 2100. Later times count as never."""


class InvalidSchedule(ValueError):
    """An invalid cron expression or time zone. ``pointer`` is the JSON pointer of the field."""

    def __init__(self, pointer: str, message: str) -> None:
        super().__init__(message)
        self.pointer = pointer


def check(order: ScheduleOrder) -> None:
    """Raise InvalidSchedule if the schedule's cron expression or time zone is invalid."""
    zone = _zone(order.time_zone)
    if order.cron:
        _cron(order.cron, datetime.now(zone))


def next_after(order: ScheduleOrder, wall_ms: int, *, from_wall_ms: int | None = None) -> int | None:
    """Return the first due time after ``wall_ms``, or None if there is none. Raises InvalidSchedule.

    Intervals count from ``from_wall_ms``, an earlier due time, or else from ``wall_ms``.
    """
    if order.every_ms is not None:
        start_ms = wall_ms if from_wall_ms is None else from_wall_ms
        return start_ms + order.every_ms * (max(0, wall_ms - start_ms) // order.every_ms + 1)
    # Rounding down to whole seconds is safe, because cron times are whole seconds.
    found = _cron(order.cron, (EPOCH + timedelta(seconds=wall_ms // 1000)).astimezone(_zone(order.time_zone)))
    moment = next(found, None)
    if moment is None:
        return None
    due_ms = round((moment - EPOCH).total_seconds() * 1000)
    return due_ms if wall_ms < due_ms <= LAST_WALL_MS else None


def _cron(expression: str, start: datetime) -> CronSim:
    try:
        return CronSim(expression, start)
    except CronSimError as fault:
        message = f"{expression!r} is not a cron expression ({fault}); use five fields, such as '*/15 * * * *'"
        raise InvalidSchedule("/cron", message) from None


def _zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise InvalidSchedule(
            "/time_zone", f"{name!r} is not a known time zone; use one like Europe/Berlin or UTC"
        ) from None
