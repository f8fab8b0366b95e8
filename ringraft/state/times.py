"""Formats wall times for views and messages."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import overload

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
UNKNOWN_BEFORE_MS = 86_400_000
"""An earlier time was counted up from 0, such as that of files which were imported without a date."""


@overload
def rfc3339(wall_ms: int) -> str: ...
@overload
def rfc3339(wall_ms: None) -> None: ...
@lru_cache(maxsize=4096)
def rfc3339(wall_ms: int | None) -> str | None:
    """Format a time as ``2026-11-23T18:47:52.123Z``. Cached, because everything in one entry has the same time."""
    if wall_ms is None:
        return None
    return f"{_to_the_second(wall_ms // 1000)}.{wall_ms % 1000:03d}Z"


def known_time(wall_ms: int) -> int | None:
    """Return a time whose record has 0 for "never" or "unknown", or None in that case."""
    return wall_ms if wall_ms >= UNKNOWN_BEFORE_MS else None


def wall_ms_of(text: str | None) -> int:
    """Read a time that ``rfc3339`` has formatted; 0 for None."""
    return 0 if text is None else (datetime.fromisoformat(text) - EPOCH) // timedelta(milliseconds=1)


@lru_cache(maxsize=4096)
def _to_the_second(wall_s: int) -> str:
    """Format a time without its fraction. Cached, because neighbouring items have times within the same second."""
    return (EPOCH + timedelta(seconds=wall_s)).isoformat()[:-6]
