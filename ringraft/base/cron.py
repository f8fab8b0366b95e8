"""When a schedule comes next: cron expressions in a time zone, and plain intervals.

Cron is read as Debian's cron does it, daylight saving included: a time that does not exist comes when the clock
has jumped over it, one that exists twice comes once unless it is every hour's.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from ringraft.state.records import ScheduleOrder

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
LAST_WALL_MS = 4_102_444_800_000
"""The year 2100: nobody waits for what comes after."""


class BadTimes(ValueError):
    """A cron expression or time zone that says nothing; ``pointer`` is the field."""

    def __init__(self, pointer: str, told: str) -> None:
        super().__init__(told)
        self.pointer = pointer


def check(order: ScheduleOrder) -> None:
    """Raises BadTimes where the order's cron or zone cannot be read."""
    zone = _zone(order.time_zone)
    if order.cron:
        _cron(order.cron, datetime.now(zone))


def next_after(order: ScheduleOrder, wall_ms: int, *, from_wall_ms: int | None = None) -> int | None:
    """The first of its times after ``wall_ms``, or None when none comes any more. Raises BadTimes.

    Intervals are counted from ``from_wall_ms``, a time at which it came, or from ``wall_ms`` itself.
    """
    if order.every_ms is not None:
        start_ms = wall_ms if from_wall_ms is None else from_wall_ms
        return start_ms + order.every_ms * (max(0, wall_ms - start_ms) // order.every_ms + 1)
    # To the second below, in the zone: what comes later than that instant comes later than ``wall_ms`` too.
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
        told = f"{expression!r} is no cron expression of five fields ({fault}): say it as in '*/15 * * * *'"
        raise BadTimes("/cron", told) from None


def _zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise BadTimes("/time_zone", f"{name!r} is no time zone this node knows; say Europe/Berlin or UTC") from None
