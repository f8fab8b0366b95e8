"""The ``python -m chaos.sim`` command: run, replay and shrink seeds, and summarize recorded runs."""

from __future__ import annotations

import json
import os
import shlex
import sys
import time
from collections.abc import Callable, Generator
from contextlib import closing
from dataclasses import replace
from functools import wraps
from pathlib import Path

import click
from rich.console import Console
from rich.progress import Progress, track
from rich.table import Table

from chaos.sim.batch import SeedSpec, SeedSummary, Totals, quiet, run_many, simulate
from chaos.sim.plan import KINDS, MODES, OPS_PER_S, Plan
from chaos.sim.results import FULL_S, RESULTS, SEEDS_GOAL, Recorder, clean_seeds, recorded, seeds_left
from chaos.sim.scheduling.promises import Checker
from chaos.sim.scheduling.worlds import draw, draw_combined, with_engine_sizes
from chaos.sim.shrink import ShrunkPlan
from chaos.sim.shrink import shrink as find_shortest
from chaos.sim.svg import html
from chaos.sim.table import render, render_kinds
from chaos.sim.timeline import lines
from chaos.sim.world import World

console = Console(stderr=True)

EXPLAINED_MAX = 3
"""``run`` shrinks at most this many failing seeds, because one bug usually fails many seeds in the same way."""
PART_SEEDS = 100
"""``more`` appends to the results file after this many seeds, which bounds the loss if the command is killed."""


def _parse_kinds(_context: click.Context, _parameter: click.Parameter, value: str) -> frozenset[str]:
    kinds = frozenset(kind for kind in value.split(",") if kind)
    unknown = kinds - KINDS.keys()
    if unknown:
        raise click.BadParameter(f"unknown fault {', '.join(sorted(unknown))}; choose from {', '.join(KINDS)}")
    return kinds


OPTIONS = (
    click.option("--nodes", type=click.Choice(["1", "3", "5"]), help="Number of voters; by default the seed chooses."),
    click.option("--seconds", type=float, default=FULL_S, show_default=True, help="Simulated seconds of faults."),
    click.option("--ops", type=click.FloatRange(0, min_open=True), default=OPS_PER_S, show_default=True,
                 help="Target client operations per second, not counting the polls of idle workers."),
    click.option("--mode", type=click.Choice(MODES), help="Consensus mode; by default the seed chooses."),
    click.option("--without", default="", callback=_parse_kinds, help="Comma-separated fault kinds to leave out."),
    click.option("--dense", is_flag=True, help="Inject short faults, one to three per second."),
    click.option("--training", is_flag=True, help="Run an endless loop with rollbacks instead of plain items."),
)  # fmt: skip
JOBS = click.option(
    "--jobs",
    type=click.IntRange(1),
    default=os.cpu_count() or 1,
    show_default=True,
    help="Number of seeds to run in parallel.",
)
JSON = click.option("--json", "as_json", is_flag=True, help="Print the totals as JSON.")


def simulation_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the simulation options to a command, and pass their values as one ``SeedSpec`` named ``template``."""

    @wraps(command)
    def wrapper(
        *,
        nodes: str | None,
        seconds: float,
        ops: float,
        mode: str | None,
        without: frozenset[str],
        dense: bool,
        training: bool,
        **rest: object,
    ) -> None:
        voters = int(nodes) if nodes else None
        command(template=SeedSpec(0, seconds, voters, without, mode, ops, dense, training), **rest)

    for option in reversed(OPTIONS):
        wrapper = option(wrapper)
    return wrapper


@click.group()
def main() -> None:
    """Simulate a whole cluster deterministically from a seed."""


@main.command()
@click.option("--seeds", type=int, default=300, show_default=True, help="Number of seeds to run.")
@click.option("--from", "first", type=int, default=0, show_default=True, help="The first seed.")
@JOBS
@simulation_options
@click.option("--record", "path", type=click.Path(path_type=Path), help="Append the totals as a line of JSON.")
@JSON
@click.option(
    "--shrink", "shrink_runs", type=int, default=60, show_default=True,
    help=f"Maximum runs to shrink each of the first {EXPLAINED_MAX} failing seeds; 0 disables shrinking.",
)  # fmt: skip
def run(
    template: SeedSpec, seeds: int, first: int, jobs: int, path: Path | None, as_json: bool, shrink_runs: int
) -> None:
    """Run a range of seeds; exit with 1 on a violation.

    For a failing seed, print the shortest fault schedule that still fails, and its timeline.
    """
    recorder, total = None if path is None else _recorder(path, template.seconds), Totals()
    for outcome in _outcomes(template, range(first, first + seeds), jobs):
        total.add(outcome)
    _print_totals(total, as_json)
    if recorder is not None:
        recorder.record(first, total)
    for seed, _ in total.violations[: EXPLAINED_MAX if shrink_runs > 0 else 0]:
        with quiet():
            _explain(replace(template, seed=seed).plan(), shrink_runs)
    sys.exit(1 if total.violations else 0)


@main.command()
@click.option("--seeds", type=click.IntRange(1), default=100, show_default=True, help="Number of seeds to run.")
@click.option("--from", "first", type=int, default=0, show_default=True, help="The first seed.")
@click.option("--machines", type=click.IntRange(1), default=50, show_default=True, help="The largest fleet.")
@click.option(
    "--combined", is_flag=True, help="Add quotas, limits, CPUs, preemption and slow exits, on up to 3 machines."
)
@click.option("--engine-sizes", is_flag=True, help="Let self-play take half a GPU, one or two. Implies --combined.")
@JSON
def fleet(seeds: int, first: int, machines: int, combined: bool, engine_sizes: bool, as_json: bool) -> None:
    """Check the scheduler's promises on drawn fleets; exit with 1 on a violation. A rare one is no fault."""
    violations = {}
    for seed in track(range(first, first + seeds), "simulating", console=console):
        if combined or engine_sizes:
            world = draw_combined(seed, machines_max=min(3, machines))
        else:
            world = draw(seed, machines_max=machines)
        if broken := Checker(with_engine_sizes(world, seed) if engine_sizes else world, seed).check():
            violations[seed] = "; ".join(f"{promise}: {how}" for promise, how in broken.items())
            console.print(f"seed {seed}: {violations[seed]}")
    totals = {"seeds": seeds, "violations": violations}
    click.echo(json.dumps(totals) if as_json else f"{seeds} seeds, {len(violations)} with a violation")
    sys.exit(1 if violations else 0)


@main.command()
@click.option("--minutes", type=click.FloatRange(0), default=60.0, show_default=True, help="Time limit in minutes.")
@click.option(
    "--goal",
    type=click.IntRange(1),
    default=SEEDS_GOAL,
    show_default=True,
    help="Stop when the results file has this many passing seeds.",
)
@click.option(
    "--record", "path", type=click.Path(path_type=Path), default=RESULTS, help="The results file to continue."
)
@JOBS
@simulation_options
@JSON
def more(template: SeedSpec, minutes: float, goal: int, path: Path, jobs: int, as_json: bool) -> None:
    """Run the next seeds that the results file lacks, and record them; exit with 1 on a violation.

    Progress is recorded periodically and on Ctrl-C.
    """
    if template.seconds < FULL_S:
        raise click.UsageError(
            f"--seconds is {template.seconds:g}, but only seeds of at least {FULL_S:g} s count towards the goal; "
            "use `run --record` for shorter seeds"
        )
    seeds, recorder = seeds_left(recorded(path), goal), _recorder(path, template.seconds)
    until_s = time.monotonic() + minutes * 60
    total, part, first = Totals(), Totals(), seeds.start
    with closing(_outcomes(template, seeds, jobs)) as outcomes:
        try:
            for outcome in outcomes:
                total.add(outcome)
                part.add(outcome)
                if part.seeds == PART_SEEDS:
                    recorder.record(first, part)
                    part, first = Totals(), outcome.seed + 1
                if time.monotonic() >= until_s:
                    break
        finally:
            if part.seeds:
                recorder.record(first, part)
    _print_totals(total, as_json)
    console.print(f"{len(clean_seeds(recorded(path))):,} of {goal:,} seeds are recorded as passing", highlight=False)
    sys.exit(1 if total.violations else 0)


def _recorder(path: Path, seconds: float) -> Recorder:
    # The absolute path is specific to the machine, so only the file name is recorded.
    words = [word.replace(str(path), path.name) if path.is_absolute() else word for word in sys.argv[1:]]
    return Recorder(path, shlex.join(["python", "-m", "chaos.sim", *words]), seconds)


def _outcomes(template: SeedSpec, seeds: range, jobs: int) -> Generator[SeedSummary, None, None]:
    """Run the seeds with a progress bar. Print each violation with the command that reproduces it."""
    spec = [replace(template, seed=seed) for seed in seeds]
    with Progress(console=console, transient=True) as progress, closing(run_many(spec, jobs=jobs)) as outcomes:
        bar = progress.add_task("seeds", total=len(seeds))
        for outcome in outcomes:
            progress.advance(bar)
            if outcome.violation is not None:
                command = _replay_command(replace(template, seed=outcome.seed))
                console.out(f"seed {outcome.seed}: {outcome.violation}\n  {command} --timeline", highlight=False)
            yield outcome


def _print_totals(total: Totals, as_json: bool) -> None:
    if as_json:
        click.echo(json.dumps(total.as_dict(), indent=1))
    else:
        Console().print(_totals_table(total))


def _explain(plan: Plan, runs_max: int) -> None:
    """Print the shortest fault schedule with which ``plan`` still fails, and its timeline."""
    shortest = find_shortest(plan, runs_max=runs_max, on_progress=lambda line: console.print(line, highlight=False))
    if shortest is None:
        console.print(f"seed {plan.seed} passed when run again; the simulator is not deterministic, which is a bug")
        return
    _print_shortest(shortest)
    for line in lines(World(shortest.plan, keep_notes=True).run()):
        click.echo(line)


def _print_shortest(shortest: ShrunkPlan) -> None:
    click.echo(f"seed {shortest.plan.seed} after {shortest.runs} runs: {shortest.rule}: {shortest.message}")
    for fault in shortest.plan.faults:
        click.echo(f"{fault.at_s:10.4f}  {fault.describe()}")


def _replay_command(spec: SeedSpec) -> str:
    parts = ["python -m chaos.sim replay", str(spec.seed), f"--seconds {spec.seconds:g}"]
    if spec.nodes:
        parts.append(f"--nodes {spec.nodes}")
    if spec.ops_per_s != OPS_PER_S:
        parts.append(f"--ops {spec.ops_per_s:g}")
    if spec.mode:
        parts.append(f"--mode {spec.mode}")
    if spec.is_dense:
        parts.append("--dense")
    if spec.is_training:
        parts.append("--training")
    if spec.without:
        parts.append(f"--without {','.join(sorted(spec.without))}")
    return " ".join(parts)


def _totals_table(total: Totals) -> Table:
    table = Table(title=f"{total.seeds} seeds", show_header=False)
    table.add_row("simulated hours", f"{total.simulated_s / 3600:.2f}")
    table.add_row("cluster-hours per CPU minute", f"{total.hours_per_cpu_minute:.2f}")
    table.add_row("faults and events", ", ".join(f"{name} {count}" for name, count in sorted(total.counts.items())))
    table.add_row("operations", ", ".join(f"{name} {count}" for name, count in sorted(total.endings.items())))
    table.add_row("terms with a leader", str(total.elections))
    table.add_row("messages", str(total.messages))
    table.add_row(
        "violations", str(len(total.violations)) + "".join(f"\n{seed}: {message}" for seed, message in total.violations)
    )
    return table


@main.command()
@click.argument("seed", type=int, required=False)
@click.option(
    "--schedule",
    type=click.Path(exists=True, path_type=Path),
    help="Replay this plan, saved with --save, instead of a SEED.",
)
@simulation_options
@click.option("--timeline", is_flag=True, help="Print a timeline of the run.")
@click.option("--html", "page", type=click.Path(path_type=Path), help="Write a chart of the run to this HTML file.")
@click.option("--save", type=click.Path(path_type=Path), help="Save the plan as JSON.")
def replay(
    template: SeedSpec, seed: int | None, schedule: Path | None, timeline: bool, page: Path | None, save: Path | None
) -> None:
    """Replay one SEED or a saved plan; exit with 1 on a violation."""
    if (seed is None) == (schedule is None):
        raise click.UsageError("pass either a SEED or --schedule, but not both")
    with quiet():
        if schedule is not None:
            try:
                plan = Plan.from_json(schedule.read_text("utf-8"))
            except ValueError as fault:
                raise click.ClickException(f"{schedule}: {fault}") from fault
            result = World(plan, keep_notes=True).run()
        else:
            assert seed is not None
            result = simulate(replace(template, seed=seed), keep_notes=True)
    if save is not None:
        save.write_text(result.plan.as_json() + "\n", "utf-8")
    if timeline:
        for line in lines(result):
            click.echo(line)
    if page is not None:
        page.write_text(html(result), "utf-8")
    verdict = "no violation" if result.violation is None else str(result.violation)
    click.echo(f"seed {result.plan.seed}: {result.simulated_s:.1f} s, trace {result.trace:08x}: {verdict}")
    sys.exit(1 if result.violation else 0)


@main.command()
@click.argument("seed", type=int)
@simulation_options
@click.option("--runs", type=int, default=200, show_default=True, help="Maximum number of runs.")
@click.option("--save", type=click.Path(path_type=Path), help="Save the shortest plan as JSON.")
def shrink(template: SeedSpec, seed: int, runs: int, save: Path | None) -> None:
    """Find the shortest fault schedule with which SEED still violates the same rule."""
    with quiet():
        shortest = find_shortest(
            replace(template, seed=seed).plan(),
            runs_max=runs,
            on_progress=lambda line: console.print(line, highlight=False),
        )
    if shortest is None:
        click.echo(f"seed {seed} has no violation, so there is nothing to shrink")
        return
    _print_shortest(shortest)
    if save is not None:
        save.write_text(shortest.plan.as_json() + "\n", "utf-8")
        click.echo(f"python -m chaos.sim replay --schedule {save} --timeline")
    sys.exit(1)


@main.command()
@click.argument("paths", nargs=-1, type=click.Path(exists=True, path_type=Path))
def table(paths: tuple[Path, ...]) -> None:
    """Summarize results files as Markdown tables. The default is chaos/results/sim.jsonl."""
    found = [row for path in paths or (RESULTS,) for row in recorded(path)]
    click.echo(f"{render(found)}\n\n{render_kinds(found)}")


if __name__ == "__main__":
    main()
