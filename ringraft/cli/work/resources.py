"""The part of ``work show`` that says what an item's program has used."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from ringraft.cli.support.items import Item
from ringraft.cli.support.output import echo, format_duration
from ringraft.cli.support.tables import print_table
from ringraft.cli.work.program import READ_S
from ringraft.client import ClientError

if TYPE_CHECKING:
    from ringraft.client import Client

BARS: Final = "▁▂▃▄▅▆▇█"
BARS_MAX: Final = 30


async def with_resources(client: Client, item: Item) -> Item:
    """Return the item with the field ``resources``, if its attempt has samples."""
    import asyncio

    from ringraft.client.output import read_resources

    if item.get("history") or item.get("lease"):
        with suppress(ClientError, TimeoutError):
            resources = await asyncio.wait_for(read_resources(client, item["work_id"]), READ_S)
            if resources["items"]:
                return {**item, "resources": resources}
    return item


def print_resources(resources: Mapping[str, Any]) -> None:
    asked, overall = resources["asked"], resources["overall"]
    rows = []
    for label, name, asked_text, full, form in (
        ("CPUs", "cpus", _text(asked["cpus"]), asked["cpus"] or 1, "{:.2f} on average"),
        ("memory", "memory_gb", _text(asked["memory_gb"], " GiB"), 0, "{:.2f} GiB at most"),
        ("GPU", "gpu_percent", _text(asked["gpus"]), 100, "{:.0f}% on average"),
        ("GPU memory", "gpu_memory_gb", None, 0, "{:.1f} GiB at most"),
    ):
        if values := [sample[name] for sample in resources["items"] if sample[name] is not None]:
            rows.append((label, asked_text, form.format(overall[name] or 0), _bars(values, full)))
    echo()
    print_table(("RESOURCE", "!ASKED", "!USED", f"OVER {format_duration(overall['at_s'])}"), rows)
    for finding in resources["findings"]:
        echo(f"note: {finding['detail']}")


def _text(amount: float | None, unit: str = "") -> str | None:
    return f"{amount:g}{unit}" if amount else None


def _bars(values: Sequence[float], full: float) -> str:
    """Draw values from zero up to ``full``, or to the largest."""
    step, top = math.ceil(len(values) / BARS_MAX), max(full, *values) or 1
    parts = [values[first : first + step] for first in range(0, len(values), step)]
    return "".join(BARS[max(0, round(sum(part) / len(part) / top * (len(BARS) - 1)))] for part in parts)
