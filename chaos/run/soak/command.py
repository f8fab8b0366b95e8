"""The command line of the soak: its options, its progress bar and its report."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import random
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
from rich.console import Console
from rich.filesize import decimal
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn
from rich.table import Column, Table

from chaos.live import object_store
from chaos.machine import machine_line
from chaos.run.soak import growth, meter, story
from chaos.run.soak.story import STAGES, Show, SoakOutcome, SoakPlan
from ringraft.cli.support.settings import overrides
from ringraft.config import ConfigError

EXIT_VIOLATION, EXIT_UNSUPPORTED = 1, 2
ITEMS_MIN = 200
"""With fewer, what a voter allocates only once would pass for a leak."""

console = Console(stderr=True, highlight=False, markup=False, soft_wrap=True)


@click.command()
@click.option(
    "--items", type=click.IntRange(ITEMS_MIN, 10**6), default=ITEMS_MIN, show_default=True, help="Items to measure."
)
@click.option(
    "--generations", type=click.IntRange(3, 3000), default=4, show_default=True, help="Generations to measure."
)
@click.option("--machines", type=click.IntRange(1, 2000), default=2, show_default=True, help="Machines to lose.")
@click.option(
    "--kills", type=click.IntRange(1, 1000), default=1, show_default=True, help="Leaders to kill before that."
)
@click.option(
    "--fault-rate", type=click.FloatRange(0, 0.3), default=0.1, show_default=True,
    help="The share of the provider's calls and hosts that fail.",
)  # fmt: skip
@click.option(
    "--seed", type=click.IntRange(0, 10**6), help="Random seed; by default a new one, printed with the result."
)
@click.option("--set", "assignments", multiple=True, metavar="KEY=VALUE", help="A setting of the month's voters.")
@click.option("--keep", type=click.Path(path_type=Path), help="Run in this new directory, and leave its data and logs.")
@click.option("--if-possible", is_flag=True, help="Exit with 0 if this machine cannot do the run.")
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
def soak(
    assignments: tuple[str, ...], keep: Path | None, if_possible: bool, as_json: bool, seed: int | None, **sizes: Any
) -> None:
    """Play a compressed month, and show what each resource would take on day 30.

    Exits with 0 on success, 1 on a violation or above a bound, and 2 if this machine cannot do the run.
    """
    seed = random.SystemRandom().randrange(10**6) if seed is None else seed
    plan, began_s = SoakPlan(**sizes, seed=seed, settings=overrides({}, assignments, {})), time.monotonic()
    if why := object_store.MISSING if object_store.find_weed() is None else meter.why_unsupported():
        console.print(f"{'skipped' if if_possible else 'cannot run'}: the soak {why}")
        sys.exit(0 if if_possible else EXIT_UNSUPPORTED)
    take_over_process()
    try:
        with run_folder(keep) as folder, _progress() as show:
            outcome = asyncio.run(story.soak(plan, folder, show))
    except ConfigError as error:
        raise click.BadParameter(str(error), param_hint="--set") from error
    took_s = time.monotonic() - began_s
    if as_json:
        click.echo(json.dumps(figures(outcome) | {"seed": seed, "took_s": round(took_s, 1)}, indent=1))
    else:
        _print(outcome, f"in {took_s:.0f} s with seed {seed}")
    for violation in outcome.violations:
        console.print(str(violation))
    sys.exit(EXIT_VIOLATION if outcome.violations else 0)


def take_over_process() -> None:
    # The harness's libraries would log many expected warnings about broken connections.
    logging.disable(logging.WARNING)
    # The mock's machines have sessions of their own, so they must be ended on the way out.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))


@contextlib.contextmanager
def run_folder(keep: Path | None) -> Iterator[Path]:
    if keep is None:
        with tempfile.TemporaryDirectory(prefix="ringraft-soak-") as folder:
            yield Path(folder)
        return
    try:
        keep.mkdir(parents=True)
    except OSError as error:
        raise click.BadParameter(f"{keep}: {error.strerror}; name a new directory", param_hint="--keep") from error
    yield keep.absolute()


@contextlib.contextmanager
def _progress() -> Iterator[Show]:
    """Two bars on a terminal, and otherwise a line for each step."""
    columns = TextColumn("{task.description}", markup=False), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn()
    began_s, shown = time.monotonic(), ("", "")
    with Progress(*columns, console=console, transient=True, disable=not console.is_terminal) as bars:
        whole, step = bars.add_task("", total=len(STAGES)), bars.add_task("")

        def show(stage: str, what: str, done: int, total: int) -> None:
            nonlocal shown
            bars.update(whole, description=stage, completed=STAGES.index(stage))
            bars.update(step, description=what, completed=done, total=total)
            if not console.is_terminal and shown != (stage, what):
                console.print(f"{time.monotonic() - began_s:7.1f} s  {stage}: {what}")
            shown = stage, what

        yield show


def figures(outcome: SoakOutcome) -> dict[str, Any]:
    """The result as JSON. Sizes are bytes."""
    stages = outcome.stages
    readings = [] if stages is None else [stages.items.before, *(one.after for one in stages)]

    def rounded(slopes: growth.Slopes) -> dict[str, float]:
        return {name: round(value, 1) for name, value in slopes._asdict().items()}

    return {
        "machine": machine_line(),
        "violations": [{"rule": one.rule, "message": one.message} for one in outcome.violations],
        "played": outcome.counts._asdict() | {"kills": outcome.kills},
        "month": {"items": growth.ITEMS, "generations": growth.GENERATIONS, "machines": growth.MACHINES},
        "resources": [
            {"name": one.name, **rounded(one.slopes), "month": round(one.month), "bound": one.bound}
            for one in outcome.projections
        ],
        "parts": {} if stages is None else {part: rounded(growth.slopes(stages, part)) for part in growth.Part},
        "readings": [{"played": one.counts._asdict(), "bytes": one.owners} for one in readings],
        "ratings": {"rated": outcome.rated, "within_interval": outcome.within_interval},
        "notices": outcome.notices,
    }


def _print(outcome: SoakOutcome, run: str) -> None:
    titles = ("FIXED", "ITEM, FOR\nA TIME", "ITEM,\nFOR EVER", "GENERATION", "MACHINE", "DAY 30", "BOUND")
    table = Table("RESOURCE", *(Column(title, justify="right") for title in titles), "", box=None)
    for one in outcome.projections:
        sizes = (
            decimal(round(size)).replace("bytes", "B").replace("byte", "B")
            for size in (*one.slopes, one.month, one.bound)
        )
        table.add_row(one.name, *sizes, "ok" if one.is_within else "[red]over")
    if outcome.projections:
        Console(width=120).print(table)
    counts = outcome.counts
    if outcome.rated:
        click.echo(
            f"{outcome.within_interval} of {outcome.rated} ratings have the true strength in their 95% interval; "
            "they share most of their error, so many can miss together"
        )
    if outcome.notices:
        click.echo(f"messages: {'; '.join(outcome.notices)}")
    click.echo(
        f"{len(outcome.violations)} violations after {counts.items} items, {counts.generations} generations, "
        f"{counts.machines} machines and {outcome.kills} killed leaders, {run}"
    )
