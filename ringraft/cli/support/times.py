"""Times as options take them."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import Any

import click

OFFSET = re.compile(r"\+(\d+(?:\.\d+)?)([smhd])")
SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86_400}


class TimeParamType(click.types.StringParamType):
    """An RFC 3339 time, or an offset from now: +90s, +10m, +2h, +1d. With ``is_past`` it goes back: 2h or -2h."""

    name = "when"

    def __init__(self, *, is_past: bool = False) -> None:
        super().__init__()
        self._is_past = is_past

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        found = OFFSET.fullmatch(f"+{value.removeprefix('-')}" if self._is_past else value)
        try:
            if found is None:
                at = datetime.fromisoformat(value)
            else:
                offset = timedelta(seconds=float(found[1]) * SECONDS[found[2]])
                at = datetime.now(UTC) + (-offset if self._is_past else offset)
        except (ValueError, OverflowError):
            example = "2h" if self._is_past else "+10m"
            self.fail(f"{value!r} is not a time such as 2026-01-31T12:00:00Z or {example}", param, ctx)
        if at.tzinfo is None:
            self.fail(f"{value!r} has no time zone; append Z for UTC", param, ctx)
        return at.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
