"""Formats recorded runs and saved scenarios as Markdown tables."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

Row = Mapping[str, Any]

COLUMNS: Mapping[str, Callable[[list[Row]], object]] = {
    "runs": len,
    "minutes of faults": lambda rows: round(sum(row["duration_s"] for row in rows) / 60),
    "faults": lambda rows: total(rows, "strikes"),
    "kinds": lambda rows: len({kind for row in rows for kind in row["kinds"]}),
    "operations": lambda rows: sum(sum(row["operations"].values()) for row in rows),
    "acknowledged": lambda rows: total(rows, "acknowledged"),
    "histories": lambda rows: total(rows, "histories"),
    "undecided": lambda rows: total(rows, "undecided"),
    "lost": lambda rows: total(rows, "lost"),
    "duplicated": lambda rows: total(rows, "doubled"),
    "violations": lambda rows: total(rows, "violations"),
}


def total(rows: Iterable[Row], field: str) -> int:
    """Return the sum of one field over the rows."""
    return sum(row[field] for row in rows)


def render(rows: Iterable[Row]) -> str:
    """Return a table of totals by mode, cluster size, environment and duration. Runs with a mutant are omitted."""
    groups: dict[tuple[object, ...], list[Row]] = {}
    for row in rows:
        if row["mutant"] is None:
            key = row["mode"], row["nodes"], row["env"], row["duration_s"]
            groups.setdefault(key, []).append(row)
    names = ["mode", "voters", "environment", "duration", *COLUMNS]
    lines = ["| " + " | ".join(names) + " |", "|---|--:|---|--:|" + "--:|" * len(COLUMNS)]
    for (mode, nodes, env, duration_s), found in sorted(groups.items()):
        values = [mode, nodes, env, f"{duration_s:g} s", *(column(found) for column in COLUMNS.values())]
        lines.append(
            "| " + " | ".join(f"{value:,}" if isinstance(value, int) else str(value) for value in values) + " |"
        )
    return "\n".join(lines)


def bugs(scenarios: Path) -> str:
    """Return a table of the bugs that the scenario files describe in their ``bugs`` field."""
    lines = ["| `scenarios/` | found by | bug | fix |", "|---|---|---|---|"]
    for file in sorted(scenarios.glob("*.json")):
        for bug in json.loads(file.read_text("utf-8")).get("bugs", ()):
            lines.append(f"| `{file.stem}` | {bug['found_by']} | {bug['what']} | {bug['became']} |")
    return "\n".join(lines)
