"""The file that runs are added to in parts, one line of JSON each, and how far it has come."""

from __future__ import annotations

import json
import platform
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from chaos.machine import commit
from chaos.sim.batch import Total

Row = Mapping[str, Any]

RESULTS = Path(__file__).parent.parent / "results" / "sim.jsonl"
FULL_S = 120.0
"""Simulated seconds of faults in a seed that counts towards the goal."""
SEEDS_GOAL = 10_000


class Recorder:
    """Appends the parts of one run. It is made before the run: the checkout may move on while that lasts."""

    def __init__(self, path: Path, command: str, seconds: float) -> None:
        self._path = path
        self._of_run = {"commit": commit(), "command": command, "python": platform.python_version(), "seconds": seconds}

    def record(self, first: int, total: Total) -> None:
        """``total`` is of consecutive seeds from ``first`` on."""
        self._path.parent.mkdir(parents=True, exist_ok=True)
        with self._path.open("a", encoding="utf-8") as file:
            file.write(json.dumps({**self._of_run, "from": first, **total.as_dict()}, sort_keys=True) + "\n")


def recorded(path: Path) -> list[Row]:
    """Every part, oldest first; none where there is no file."""
    return [json.loads(line) for line in path.read_text("utf-8").splitlines()] if path.exists() else []


def clean_seeds(rows: Iterable[Row]) -> set[int]:
    """Seeds of full length whose newest run broke no promise."""
    clean: set[int] = set()
    for row in rows:
        if row["seconds"] >= FULL_S:
            clean.update(range(row["from"], row["from"] + row["seeds"]))
            clean.difference_update(violation["seed"] for violation in row["violations"])
    return clean


def seeds_left(rows: list[Row], goal: int) -> range:
    """As many as are missing to ``goal`` clean ones, beyond all that were run."""
    first = max((row["from"] + row["seeds"] for row in rows), default=0)
    return range(first, first + goal - len(clean_seeds(rows)))
