"""Words sizes and traffic."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ringraft.base.outcomes import format_dollars
from ringraft.cli.support.quantity import Quantity

UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


def size(count: float) -> str:
    """Format a number of bytes: ``12 KiB``."""
    return Quantity.of(_size_text(count), bytes=count)


def _size_text(count: float) -> str:
    for unit in UNITS[:-1]:
        if count < 1024:
            return f"{count:.3g} {unit}" if count < 100 else f"{count:.0f} {unit}"
        count /= 1024
    return f"{count:.3g} {UNITS[-1]}"


def traffic_text(traffic: Mapping[str, Any] | None) -> str | None:
    """``3 GiB in, 12 MiB out, $0.0130``; None without any."""
    if not traffic or not traffic["in_bytes"] + traffic["out_bytes"]:
        return None
    cost = "" if traffic["dollars"] is None else f", {format_dollars(traffic['dollars'])}"
    text = f"{size(traffic['in_bytes'])} in, {size(traffic['out_bytes'])} out{cost}"
    return Quantity.of(text, in_bytes=traffic["in_bytes"], out_bytes=traffic["out_bytes"], dollars=traffic["dollars"])
