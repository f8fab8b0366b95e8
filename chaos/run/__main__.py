"""The ``ringraft-chaos`` command: injects faults into a real cluster and checks its guarantees."""

from __future__ import annotations

import asyncio
import json
import logging
import random
import re
import shlex
import sys
import tempfile
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource
from rich.console import Console
from rich.table import Table

from chaos.live.environment import Environment
from chaos.live.loopback import Loopback
from chaos.live.netns import Netns
from chaos.machine import commit
from chaos.mutants.catalogue import MUTANTS
from chaos.nemesis.base import Family
from chaos.nemesis.catalogue import ALL, CATALOGUE, possible
from chaos.nemesis.schedule import Schedule
from chaos.run import page
from chaos.run.faults import CannotRun
from chaos.run.outcome import Outcome
from chaos.run.plan import ENVIRONMENTS, FAULTS, MODES, WORKLOADS, RunPlan
from chaos.run.progress import ProgressDisplay
from chaos.run.replacement import replace_voters
from chaos.run.runner import Runner
from chaos.run.shrink import shrink as find_shortest
from chaos.run.soak.command import soak
from chaos.run.suite import QUICK_RUNS, SUITE_RUNS, SUITE_S, left, plans, replacements, rows, run_all, store_plans
from chaos.run.table import bugs, render

EXIT_VIOLATION, EXIT_UNSUPPORTED = 1, 2
RESULTS = Path(__file__).parent.parent / "results" / "live.jsonl"
UNITS_S = {"s": 1, "m": 60, "h": 3600}
VIOLATIONS_PRINTED = 5
DURATION = re.compile(r"(\d+(?:\.\d+)?)([smh]?)")
ENV_HELP = "Where the nodes run. Default: netns (network namespaces; needs root) if available, else loopback."

console = Console(stderr=True)


def _duration(_context: click.Context, _parameter: click.Parameter, value: str) -> float:
    match = DURATION.fullmatch(value)
    if match is None or float(match[1]) <= 0:
        raise click.BadParameter(f"{value!r} is not a positive number followed by s, m or h, such as 90s or 5m")
    return float(match[1]) * UNITS_S[match[2] or "s"]


def _names(known: tuple[str, ...]) -> Callable[[click.Context, click.Parameter, str], tuple[str, ...]]:
    def parse(_context: click.Context, _parameter: click.Parameter, value: str) -> tuple[str, ...]:
        names = tuple(dict.fromkeys(name for name in value.split(",") if name))
        unknown = [name for name in names if name not in known]
        if unknown or not names:
            raise click.BadParameter(f"{value!r}: expected a comma-separated list of {', '.join(known)}")
        return names

    return parse


@click.group()
def main() -> None:
    """Inject faults into a real cluster and check that nothing is lost."""


main.add_command(soak)
main.add_command(replace_voters)

report_option = click.option("--report", type=click.Path(path_type=Path), help="Write the HTML report to this file.")
json_option = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
record_option = click.option("--record", type=click.Path(path_type=Path), help="Append the result as a JSON line.")


@main.command()
@click.option("--mode", type=click.Choice(MODES), default="raft", show_default=True, help="The consensus mode.")
@click.option("--nodes", type=click.Choice(["1", "3", "5"]), default="3", show_default=True, help="Number of voters.")
@click.option("--workers", type=click.IntRange(0, 16), default=0, show_default=True, help="Number of worker processes.")
@click.option(
    "--faults",
    default=",".join(FAULTS),
    show_default=True,
    callback=_names(tuple(Family)),
    help="Fault families, separated by commas.",
)
@click.option(
    "--duration",
    "duration_s",
    default="60s",
    show_default=True,
    callback=_duration,
    help="Length of the fault phase, such as 90s or 5m.",
)
@click.option("--seed", type=int, help="Random seed; by default a new one, printed with the result.")
@click.option("--env", type=click.Choice(ENVIRONMENTS), help=ENV_HELP)
@click.option(
    "--workload", "workloads", default="queue,zombies", show_default=True, callback=_names(WORKLOADS),
    help="Client workloads, separated by commas.",
)  # fmt: skip
@click.option(
    "--build",
    type=click.Path(exists=True, file_okay=False, resolve_path=True),
    help="With --workload upgrade: a checkout of another release, which the voters run first. Default: the last one.",
)
@click.option("--mutant", type=click.Choice(sorted(MUTANTS)), help="Plant a bug; the run should fail.")
@click.option(
    "--schedule",
    type=click.Path(exists=True, path_type=Path),
    help="Read the faults and run options from a file; command-line options take precedence.",
)
@report_option
@json_option
@record_option
def run(schedule: Path | None, report: Path | None, as_json: bool, record: Path | None, **options: Any) -> None:
    """Inject faults under load, heal, drain the queue, and check every node.

    Exits with 0 on success, 1 on a violation, and 2 if this machine cannot do the run.
    """
    options["nodes"] = int(options["nodes"])
    if schedule is None:
        options["seed"] = random.SystemRandom().randrange(2**32) if options["seed"] is None else options["seed"]
        options["env"] = options["env"] or _default_environment()
        plan = RunPlan(**options)
    else:
        source = click.get_current_context().get_parameter_source
        overrides = {name: value for name, value in options.items() if source(name) is ParameterSource.COMMANDLINE}
        if overrides.keys() & {"faults", "duration_s"}:
            raise click.UsageError(
                f"--schedule {schedule} already sets the faults and their times; omit --faults and --duration"
            )
        plan = replace(read_plan(schedule), **overrides)
    if plan.nodes == 1 and "membership" in plan.workloads:
        raise click.UsageError("--workload membership cannot replace the only voter; use --nodes 3 or 5")
    if plan.build and not ("upgrade" in plan.workloads and Path(plan.build, "ringraft/__init__.py").is_file()):
        raise click.UsageError(
            f"--build {plan.build}: needs --workload upgrade, and a directory with a ringraft package"
        )
    sys.exit(_run_and_report(plan, report, as_json=as_json, record=record))


@main.command("list")
@json_option
def list_faults(as_json: bool) -> None:
    """List the faults, their requirements, and whether this machine supports them."""
    places: list[Environment] = [Loopback(), Netns()]
    missing = {place.name: possible(ALL, place.abilities())[1] for place in places}
    rows = [
        {
            "number": nemesis.number,
            "fault": nemesis.name,
            "family": nemesis.family.value,
            "needs": sorted(nemesis.needs),
            **{place: missing[place].get(nemesis.name, "") or "yes" for place in missing},
        }
        for nemesis in sorted(ALL, key=lambda one: int(one.number.split(",")[0].removeprefix("N")))
    ]
    if as_json:
        click.echo(json.dumps(rows, indent=1))
        return
    table = Table("", "FAULT", "FAMILY", "NEEDS", *(place.upper() for place in missing))
    for row in rows:
        table.add_row(*(", ".join(cell) if isinstance(cell, list) else str(cell) for cell in row.values()))
    Console().print(table)


@main.command()
@click.argument("file", type=click.Path(exists=True, path_type=Path))
@click.option("--env", type=click.Choice(ENVIRONMENTS), help="Override the recorded environment.")
@report_option
@json_option
@record_option
def replay(file: Path, env: str | None, report: Path | None, as_json: bool, record: Path | None) -> None:
    """Replay the faults of a report or saved schedule. Client calls and their timing are not reproduced."""
    plan = read_plan(file)
    sys.exit(_run_and_report(replace(plan, env=env or plan.env), report, as_json=as_json, record=record))


@main.command()
@click.argument("file", type=click.Path(exists=True, path_type=Path))
@click.option("--runs", type=int, default=30, show_default=True, help="Maximum number of runs.")
@click.option("--tries", type=int, default=2, show_default=True, help="Runs of one schedule before it counts as clean.")
@click.option("--save", type=click.Path(path_type=Path), help="Save the shortest schedule.")
def shrink(file: Path, runs: int, tries: int, save: Path | None) -> None:
    """Find the shortest part of a schedule that violates the same rule; exit with 1 if there is one."""
    plan = read_plan(file)
    shortest = find_shortest(plan, lambda one: execute(one)[0], runs_max=runs, tries=tries, log=click.echo)
    if shortest is None:
        click.echo("the schedule caused no violation")
        return
    for fault in shortest.schedule.faults:
        click.echo(f"{fault.at_s:8.3f} s for {fault.for_s:g} s  {fault.describe()}")
    click.echo(f"after {shortest.runs} runs: {shortest.rule}")
    if save is not None:
        save.write_text(shortest.schedule.as_json() + "\n", "utf-8")
        click.echo(f"bin/ringraft-chaos replay {shlex.quote(str(save))}")
    sys.exit(EXIT_VIOLATION)


jobs_option = click.option("--jobs", type=click.IntRange(1, 16), default=2, show_default=True, help="Concurrent runs.")
env_option = click.option("--env", type=click.Choice(ENVIRONMENTS), help=ENV_HELP)
reports_option = click.option(
    "--reports",
    type=click.Path(path_type=Path),
    default=Path("chaos-reports"),
    show_default=True,
    help="Directory for the HTML reports.",
)


@main.command()
@click.option(
    "--duration",
    default=f"{SUITE_S:g}s",
    show_default=True,
    callback=_duration,
    help="Length of each run's fault phase.",
)
@jobs_option
@env_option
@reports_option
@record_option
@click.option("--quick", is_flag=True, help="Only the first runs: one in each mode, and an upgrade.")
def suite(duration: float, jobs: int, env: str | None, reports: Path, record: Path | None, quick: bool) -> None:
    """Run the standard suite over all modes; exit with 1 if a run fails, and 2 if one cannot run."""
    if quick:
        sys.exit(_run_all(list(plans(env or _default_environment(), QUICK_RUNS, duration)), jobs, reports, record))
    runs = [*plans(env or _default_environment(), SUITE_RUNS, duration), *store_plans(duration)]
    worst = _run_all(runs, jobs, reports, record)
    for command, code, output in replacements(jobs):
        click.echo(f"{command}: {output}")
        if code:
            worst = EXIT_VIOLATION
    sys.exit(worst)


@main.command()
@click.option("--runs", type=click.IntRange(1), default=20, show_default=True, help="Total number of runs.")
@click.option(
    "--duration", default="300s", show_default=True, callback=_duration, help="Length of each run's fault phase."
)
@click.option("--again", is_flag=True, help="Repeat runs that have already passed.")
@jobs_option
@env_option
@reports_option
@click.option("--record", type=click.Path(path_type=Path), default=RESULTS, show_default=True, help="The results file.")
def profile(
    runs: int, duration: float, again: bool, jobs: int, env: str | None, reports: Path, record: Path
) -> None:  # fmt: skip
    """Run longer versions of the suite's tests, skipping those that the results file records as passed."""
    wanted = list(plans(env or _default_environment(), runs, duration))
    todo = wanted if again else left(wanted, record)
    click.echo(f"{len(todo)} of {runs} runs remain; {record} records the others as passed")
    sys.exit(_run_all(todo, jobs, reports, record))


@main.command()
@click.argument("file", type=click.Path(exists=True, path_type=Path), default=RESULTS)
def table(file: Path) -> None:
    """Print a results file, or the bugs in a directory of scenarios, as a table."""
    click.echo(bugs(file) if file.is_dir() else render(rows(file)))


def _run_all(runs: list[RunPlan], jobs: int, reports: Path, record: Path | None) -> int:
    reports.mkdir(parents=True, exist_ok=True)
    worst = 0
    for plan, code, output in run_all(runs, jobs=jobs, folder=reports, record=record):
        click.echo(f"{plan.mode}, {plan.nodes} voters, seed {plan.seed}: {output}")
        worst = EXIT_VIOLATION if EXIT_VIOLATION in (worst, code) or code < 0 else max(worst, code)
    return worst


def _default_environment() -> str:
    """Return netns if this machine supports it, and otherwise loopback."""
    return "loopback" if any(Netns().abilities()[need] for need in ALL[0].needs) else "netns"


def read_plan(file: Path) -> RunPlan:
    """Read the plan and faults from a report or a saved schedule. Raises ClickException for any other file."""
    text = file.read_text("utf-8")
    try:
        if text.lstrip().startswith("<"):
            plan = RunPlan.from_json(page.embedded(text, page.PLAN_ID))
            return replace(plan, schedule=json.loads(page.embedded(text, page.SCHEDULE_ID)))
        schedule = Schedule.from_json(text)
        families = sorted({CATALOGUE[fault.name].family.value for fault in schedule.faults})
        notes = {"seed": schedule.seed, "env": _default_environment(), "faults": families} | dict(schedule.notes)
        plan = RunPlan.from_json(json.dumps(notes))
        return replace(plan, duration_s=schedule.seconds, schedule=json.loads(text))
    except ValueError as error:
        raise click.ClickException(f"{file}: {error}") from error


def execute(plan: RunPlan) -> tuple[Outcome, Schedule]:
    """Execute one run in a temporary directory. Raises CannotRun."""
    # The harness's libraries would log many expected warnings about broken connections.
    logging.disable(logging.WARNING)
    with tempfile.TemporaryDirectory(prefix="ringraft-chaos-") as folder, ProgressDisplay(console) as display:
        runner = Runner(plan, Path(folder), display.show)
        outcome = asyncio.run(runner.run())
        assert runner.schedule is not None
        noted = json.loads(plan.as_json())
        noted.pop("schedule")
        return outcome, replace(runner.schedule, notes=noted)


def _run_and_report(plan: RunPlan, report: Path | None, *, as_json: bool, record: Path | None) -> int:
    try:
        outcome, schedule = execute(plan)
    except CannotRun as error:
        console.print(f"cannot run: {error}", highlight=False)
        return EXIT_UNSUPPORTED
    for name, why in outcome.skipped.items():
        console.print(f"skipped {name}: {why}", highlight=False)
    for violation in outcome.violations[:VIOLATIONS_PRINTED]:
        console.print(str(violation), highlight=False, markup=False)
    if len(outcome.violations) > VIOLATIONS_PRINTED:
        console.print(f"… and {len(outcome.violations) - VIOLATIONS_PRINTED} more, see the report")
    if report is None and outcome.violations:
        report = Path(f"ringraft-chaos-{plan.mode}-{plan.seed}.html")
    repeat = f"bin/ringraft-chaos replay {report}" if plan.schedule is not None and report else plan.command()
    if report is not None:
        report.write_text(page.html(outcome, schedule.as_json(), repeat), "utf-8")
        console.print(f"report: {report}", highlight=False)
    figures = outcome.figures()
    if record is not None:
        _append(record, plan, figures, outcome)
    if as_json:
        click.echo(json.dumps({"seed": plan.seed, "command": repeat, **figures}, indent=1))
    else:
        click.echo(f"{outcome.verdict()}; {repeat}")
    return EXIT_VIOLATION if outcome.violations else 0


def _append(file: Path, plan: RunPlan, figures: dict[str, Any], outcome: Outcome) -> None:
    line = {
        "at": datetime.now(UTC).isoformat(timespec="seconds"),
        "commit": commit(),
        "command": plan.command(),
        "mode": plan.mode,
        "nodes": plan.nodes,
        "env": plan.env,
        "mutant": plan.mutant,
        "duration_s": plan.duration_s,
        **figures,
        "first_violations": [str(one)[:1000] for one in outcome.violations[:3]],
    }
    file.parent.mkdir(parents=True, exist_ok=True)
    with file.open("a", encoding="utf-8") as lines:
        lines.write(json.dumps(line) + "\n")


if __name__ == "__main__":
    main(prog_name="ringraft-chaos")
