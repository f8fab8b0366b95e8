"""Runs a disk test from the command line: shows progress, prints the result and records it."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from chaos.disk import record as results
from chaos.disk.record import Figures
from chaos.live.volume import folder

Run = Callable[[Path, Callable[[Figures], None]], Figures]
"""A test that takes a working directory and a progress callback."""


def watched(what: str, run: Run, *, total: int | None, record: Path | None, **told: Any) -> int:
    """Run the test and return its exit code. ``total`` is the expected number of faults, if known."""
    # The WAL would log thousands of expected warnings about torn writes.
    logging.disable(logging.CRITICAL)
    began_s = time.monotonic()
    columns = (TextColumn(what), BarColumn(), MofNCompleteColumn(), TextColumn("{task.description}"))
    with folder() as path, Progress(*columns, TimeElapsedColumn(), console=Console(stderr=True)) as bar:
        task = bar.add_task("", total=total)

        def show(figures: Figures) -> None:
            bar.update(task, completed=figures.strikes, description=f"{len(figures.violations)} violations")

        figures = run(path, show)
    took_s = time.monotonic() - began_s
    for violation in figures.violations:
        print(violation)
    print(figures.verdict(took_s))
    results.append(record, what, figures, **told, took_s=round(took_s, 1))
    return 1 if figures.violations else 0
