"""Reads and appends to the simulator's results file, which has one line of JSON per batch of seeds."""

from __future__ import annotations

import json
import platform
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from chaos.machine import commit
from chaos.sim.batch import Totals

Row = Mapping[str, Any]

RESULTS = Path(__file__).parent.parent / "results" / "sim.jsonl"
FULL_S = 120.0
"""The simulated seconds of faults that a seed needs to count towards ``SEEDS_GOAL``."""
SEEDS_GOAL = 10_000


class Recorder:
    """Appends the batches of one run. Create it before the run, because the checked-out commit may change."""

    def __init__(self, path: Path, command: str, seconds: float) -> None:
        self._path = path
        self._run_fields = {
            "commit": commit(),
            "command": command,
            "python": platform.python_version(),
            "seconds": seconds,
        }

    def record(self, first: int, total: Totals) -> None:
        """Append ``total``, which covers consecutive seeds starting at ``first``."""
        self._path.parent.mkdir(parents=True, exist_ok=True)
        with self._path.open("a", encoding="utf-8") as file:
            file.write(json.dumps({**self._run_fields, "from": first, **total.as_dict()}, sort_keys=True) + "\n")


def recorded(path: Path) -> list[Row]:
    """Return all batches, oldest first. A missing file has none."""
    return [json.loads(line) for line in path.read_text("utf-8").splitlines()] if path.exists() else []


def clean_seeds(rows: Iterable[Row]) -> set[int]:
    """Return the full-length seeds whose latest run had no violation."""
    clean: set[int] = set()
    for row in rows:
        if row["seconds"] >= FULL_S:
            clean.update(range(row["from"], row["from"] + row["seeds"]))
            clean.difference_update(violation["seed"] for violation in row["violations"])
    return clean


def seeds_left(rows: list[Row], goal: int) -> range:
    """Return the next range of unused seeds that would bring the number of passing seeds to ``goal``."""
    first = max((row["from"] + row["seeds"] for row in rows), default=0)
    return range(first, first + goal - len(clean_seeds(rows)))
