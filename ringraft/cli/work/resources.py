"""The part of ``work show`` that says what an item's program has used."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from ringraft.cli.support.output import echo, format_duration
from ringraft.cli.support.tables import print_table
from ringraft.cli.work.program import READ_S
from ringraft.client import ClientError
from ringraft.client.items import Items

if TYPE_CHECKING:
    from ringraft.client import Client
    from ringraft.responses.work import Resources, ResourceSample, WorkItem

BARS: Final = "▁▂▃▄▅▆▇█"
BARS_MAX: Final = 30


async def read_resources(client: Client, item: WorkItem) -> Resources | None:
    """Return what the item's newest attempt has used, or None if it has no samples."""
    import asyncio

    if item["history"] or item["lease"]:
        with suppress(ClientError, TimeoutError):
            resources = await asyncio.wait_for(Items(client).resources(item["work_id"]), READ_S)
            if resources["items"]:
                return resources
    return None


def print_resources(resources: Resources) -> None:
    asked, overall = resources["asked"], resources["overall"]
    assert overall is not None
    measures: list[tuple[str, Callable[[ResourceSample], float | None], str | None, float, str]] = [
        ("CPUs", lambda sample: sample["cpus"], _text(asked["cpus"]), asked["cpus"] or 1, "{:.2f} on average"),
        ("memory", lambda sample: sample["memory_gb"], _text(asked["memory_gb"], " GiB"), 0, "{:.2f} GiB at most"),
        ("GPU", lambda sample: sample["gpu_percent"], _text(asked["gpus"]), 100, "{:.0f}% on average"),
        ("GPU memory", lambda sample: sample["gpu_memory_gb"], None, 0, "{:.1f} GiB at most"),
    ]
    rows = []
    for label, measure, asked_text, full, form in measures:
        if values := [value for value in map(measure, resources["items"]) if value is not None]:
            rows.append((label, asked_text, form.format(measure(overall) or 0), _bars(values, full)))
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
