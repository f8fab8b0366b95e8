"""``ringraft gauntlet | tournament | cmaes | loop``: plans of many items, each started and followed in the same way."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any

import click
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.items import parse_pairs
from ringraft.cli.support.output import echo_err, escape_controls, print_json, stderr_console
from ringraft.cli.support.request import Rows, get_command, show
from ringraft.cli.work.warnings import GroupWarnings, warn_of_missing_models
from ringraft.client import ApiError, Client, ClientError

POLL_S = 1.0
AWAY_S = 120.0
"""How long a wait goes on while no node answers: the plan itself outlives elections and restarts."""
ENDED = ("done", "failed", "cancelled")
HASH_SHOWN = 12

Report = Mapping[str, Any]
Advance = Callable[[Report], tuple[int, int | None, str]]
"""From a report to (done, total, what goes on now)."""


def _interval(name: str) -> Any:
    return lambda row: row[name] and f"{row[name]['value']:.0f} ({row[name]['low']:.0f} to {row[name]['high']:.0f})"


def plan(name: str, doc: str, example: str, advance: Advance, *rows: Rows) -> click.Group:
    """The commands of one kind of plan."""

    async def start(target: Target, config: tuple[str, ...], wait: bool) -> int:
        async with target.client() as client:
            body = dict(parse_pairs(config))
            started = await client.post(f"/{name}/start", body, key=client.new_key())
            await warn_of_missing_models(client, body)
            for warning in started.get("warnings", ()):
                echo_err(f"warning: {warning}")
            if not wait:
                print_json(started) if target.as_json else print(started["id"])
                return ExitCode.OK
            echo_err(f"started {started['id']}, waiting")
            report = await _follow(client, name, started["id"], advance)
        show(report, *rows, as_json=target.as_json)
        if report["state"] == "done":
            return ExitCode.OK
        why = report.get("why") or report["error"]
        echo_err(f"{started['id']} {report['state']}" + (f": {why}" if why else ""))
        return ExitCode.WORK_FAILED

    run = click.option("--wait", is_flag=True, help="Until it ends; exit 3 when it failed.")(cluster_command(start))
    run = click.argument("config", nargs=-1, metavar="[KEY=VALUE]…")(run)
    begins = click.command("start", help=f"Start one and print its id: ringraft {name} start {example}")(run)
    given = click.argument("id", metavar="ID")
    tells = get_command("status", f"/{name}/status", "Show how far one is.", *rows, options=(given,))
    return click.Group(name, help=doc, commands=[begins, tells])


async def _follow(client: Client, name: str, plan_id: str, advance: Advance) -> Report:
    """The last report. A terminal gets a progress bar; a log gets a line whenever the plan moves on.

    Both get a warning when an item fails or cannot run, because the plan may go on retrying or waiting for long.
    """
    console = stderr_console()
    columns = (BarColumn(), MofNCompleteColumn(), TimeElapsedColumn(), TextColumn("{task.description}", markup=False))
    with Progress(*columns, console=console, transient=True, disable=not console.is_terminal) as bar:
        task, said, troubles = bar.add_task("", total=None), "", GroupWarnings(client, plan_id)
        while (report := await _status(client, name, plan_id))["state"] not in ENDED:
            if report["state"] == "running" and "items" in report:
                done, total, doing = advance(report)
                items = report["items"]
                ended = sum(items.get(state, 0) for state in ("COMPLETED", "FAILED", "CANCELLED"))
                detail = f"{doing}, {ended} of {sum(items.values())} items ended"
                bar.update(task, completed=done, total=total, description=escape_controls(detail))
                if doing != said and not console.is_terminal:
                    echo_err(said := doing)
            for warning in await troubles.new():
                console.print(f"warning: {escape_controls(warning)}")
            await asyncio.sleep(POLL_S)
    return report


async def _status(client: Client, name: str, plan_id: str) -> Report:
    ends_s = asyncio.get_running_loop().time() + AWAY_S
    while True:
        try:
            report: Report = await client.get(f"/{name}/status", params={"id": plan_id})
        except ClientError as error:
            # A node that has just restarted may not have applied the plan's start yet.
            is_passing = not isinstance(error, ApiError) or error.retryable or error.status == 404
            if not is_passing or asyncio.get_running_loop().time() > ends_s:
                raise
            await asyncio.sleep(POLL_S)
        else:
            return report


LOOP_STEPS = {"train": "self-play", "judge": "training", "promote": "judging"}
"""A loop's report names the step that comes next; this is what runs until then."""


def _loop_advance(report: Report) -> tuple[int, int | None, str]:
    done, total = report.get("generation", 0), report.get("generations")
    doing = LOOP_STEPS.get(report.get("step", ""))
    if doing == "training" and done + 1 < (total or 0):
        doing = "training and more self-play"
    return done, total, f"generation {done + 1}: {doing}" if doing else "final match"


gauntlet = plan(
    "gauntlet", "Judge a candidate in games against others.", "board_type=hex8 candidate=mcts-64",
    lambda report: (report.get("games", 0), None, f"round {report.get('rounds')}"),
    Rows("opponents", {"AGAINST": "opponent", "DECISION": "decision", "GAMES#": "games", "WINS#": "wins",
                       "DRAWS#": "draws", "LOSSES#": "losses", "ELO#": _interval("elo"), "+LLR#": "llr"}),
)  # fmt: skip
tournament = plan(
    "tournament", "Let agents play each other.", "'agents=[\"random\", \"mcts-16\"]'",
    lambda report: (report.get("played", 0), report.get("matches"), "playing matches"),
    Rows("standings", {"RANK#": "rank", "AGENT": "agent", "POINTS#": "points", "PLAYED#": "played", "WON#": "won",
                       "+BUCHHOLZ#": "buchholz"}),
)  # fmt: skip
cmaes = plan(
    "cmaes", "Tune a vector of weights with CMA-ES.", "generations=20",
    lambda report: (done := report.get("generation", 0), report.get("generations"), f"generation {done + 1}"),
)  # fmt: skip
loop = plan(
    "loop", "Play, train, judge and promote, generation after generation.", "board_type=hex5 generations=4",
    _loop_advance,
    Rows("history", {"GENERATION#": lambda row: row["generation"] + 1, "GAMES#": "games",
                     "MODEL": lambda row: row["model"][:HASH_SHOWN], "SCORE#": "score", "ELO GAIN#": _interval("elo"),
                     "PROMOTED": lambda row: "yes" if row["promoted"] else "no", "+SHA-256": "model"}),
)  # fmt: skip
