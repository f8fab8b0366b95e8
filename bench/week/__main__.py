"""Simulates a week of 50 machines, and compares ringraft's scheduler with the earlier orchestrator's priority formula.

    python -m bench.week --html week.html              about two minutes on one core
    python -m bench.week --json --seed 7
    python -m bench.week --hours 12 --share 0.2        a few seconds
    python -m bench.week --weight gauntlet=50 --weight tournament=50   with fair-share weights for work types

ringraft is represented by its real state machine and populator, and the formula by ``bench.week.formula``. The clock is
virtual, so the same seed gives the same week and the same results.
"""

from __future__ import annotations

import argparse
import json
import shlex
import sys
from functools import partial
from pathlib import Path

from rich.progress import BarColumn, Progress, TaskID, TextColumn, TimeRemainingColumn

from bench.week.formula import FormulaScheduler
from bench.week.page import html
from bench.week.plan import DAY_S, HOUR_S, Week, generate_week
from bench.week.ringraft_scheduler import RingraftScheduler
from bench.week.simulation import Simulation
from bench.week.summary import KINDS, Report
from chaos.machine import machine_line
from ringraft.cli.support.output import stderr_console


def simulate(week: Week, weights: dict[str, int]) -> Report:
    """Simulate the week under both schedulers. ``weights`` are ringraft's fair-share weights by work type."""
    columns = (TextColumn("{task.description}"), BarColumn(40), TimeRemainingColumn())
    console = stderr_console()
    with Progress(*columns, console=console, transient=True, disable=not console.is_terminal) as progress:
        results, ours = [], RingraftScheduler(week, weights)
        for scheduler in (ours, FormulaScheduler(week)):
            bar = progress.add_task(scheduler.name, total=week.length_s)
            results.append(Simulation(week, scheduler, partial(_advance, progress, bar)).run())
    return Report(week, (results[0], results[1]), ours.bound, machine_line())


def _advance(progress: Progress, bar: TaskID, at_s: float) -> None:
    progress.update(bar, completed=at_s)


def weight(text: str) -> tuple[str, int]:
    """Parse a ``--weight`` value of the form ``TYPE=N``."""
    name, _, value = text.partition("=")
    if not name or not value.isdecimal():
        raise argparse.ArgumentTypeError(f"{text!r} is not TYPE=N, such as gauntlet=50")
    return name, int(value)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1, help="random seed for the machines and the work (1)")
    parser.add_argument("--hours", type=float, default=7 * DAY_S / HOUR_S, help="simulated time in hours (168)")
    parser.add_argument("--share", type=float, default=1.0, help="scale factor for the machines and the work (1)")
    parser.add_argument("--html", type=Path, metavar="FILE", help="write an HTML report to this file")
    parser.add_argument(
        "--weight",
        type=weight,
        action="append",
        default=[],
        metavar="TYPE=N",
        help="fair-share weight of a work type; may be repeated",
    )
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    week = generate_week(options.seed, length_s=options.hours * HOUR_S, share=options.share)
    report = simulate(week, dict(options.weight))
    if options.html is not None:
        options.html.write_text(html(report, shlex.join(["python", "-m", "bench.week", *sys.argv[1:]])), "utf-8")
    if options.json:
        print(json.dumps(report.as_json(), indent=2))
        return 0
    for name, value in report.facts():
        print(f"{name}: {value}")
    print("\n| minutes waited, p50 / p99 / max | " + " | ".join(result.scheduler for result in report.results) + " |")
    print("|---|---|---|")
    for kind, text in KINDS.items():
        waits = (" / ".join(f"{s / 60:,.1f}" for s in result.wait(kind).values()) for result in report.results)
        print(f"| {text} | " + " | ".join(waits) + " |")
    print("\n" + "\n".join(f"- {found}" for found in report.findings()))
    return 0


if __name__ == "__main__":
    sys.exit(main())
