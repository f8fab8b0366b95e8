"""Parses RFC 3339 timestamps.

``datetime.fromisoformat`` is not used: it accepts other ISO 8601 forms, and rejects the year 0000 and leap seconds,
which RFC 3339 and the OpenAPI format ``date-time`` allow.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime

from ringraft.base.schema import String

TEXT_CHARS_MAX = 64

_FORM = re.compile(
    r"([0-9]{4})-([0-9]{2})-([0-9]{2})[Tt]([0-9]{2}):([0-9]{2}):([0-5][0-9]|60)(?:\.([0-9]{1,30}))?"
    r"(?:[Zz]|([+-])([01][0-9]|2[0-3]):([0-5][0-9]))\Z"
)
_CYCLE_S = 146_097 * 86_400
"""The Gregorian calendar repeats every 400 years."""


def wall_ms(text: str) -> int | None:
    """Milliseconds since 1970 UTC, or None if ``text`` is invalid. A leap second counts as the end of second 59."""
    match = _FORM.match(text)
    if match is None:
        return None
    year, month, day, hour, minute, second = map(int, match.groups()[:6])
    try:
        seconds = int(datetime(year or 400, month, day, hour, minute, min(second, 59), tzinfo=UTC).timestamp())
    except ValueError:
        return None
    if year == 0:
        seconds -= _CYCLE_S
    if match[8]:
        seconds -= int(match[8] + "1") * (int(match[9]) * 3600 + int(match[10]) * 60)
    return seconds * 1000 + (999 if second == 60 else int((match[7] or "0")[:3].ljust(3, "0")))


TIME = String(TEXT_CHARS_MAX, 1, what="an RFC 3339 timestamp", format="date-time", parse=wall_ms)
