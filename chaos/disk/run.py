"""Runs a disk test from the command line: shows progress, prints the result and records it."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from chaos.disk.record import Results, append_results
from chaos.live.volume import folder

Run = Callable[[Path, Callable[[Results], None]], Results]
"""A test that takes a working directory and a progress callback."""


def run_with_progress(what: str, run: Run, *, total: int | None, record: Path | None, **fields: Any) -> int:
    """Run the test and return its exit code. ``total`` is the expected number of faults, if known."""
    # The WAL would log thousands of expected warnings about torn writes.
    logging.disable(logging.CRITICAL)
    began_s = time.monotonic()
    columns = (TextColumn(what), BarColumn(), MofNCompleteColumn(), TextColumn("{task.description}"))
    with folder() as path, Progress(*columns, TimeElapsedColumn(), console=Console(stderr=True)) as bar:
        task = bar.add_task("", total=total)

        def show(results: Results) -> None:
            bar.update(task, completed=results.faults, description=f"{len(results.violations)} violations")

        results = run(path, show)
    took_s = time.monotonic() - began_s
    for violation in results.violations:
        print(violation)
    print(results.verdict(took_s))
    append_results(record, what, results, **fields, took_s=round(took_s, 1))
    return 1 if results.violations else 0
