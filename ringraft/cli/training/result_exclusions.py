"""``ringraft elo exclude``, ``include`` and ``exclusions``."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.output import ago, options, plural, render
from ringraft.cli.support.request import DRY_RUN, Rows
from ringraft.cli.support.run_argument import run_argument
from ringraft.cli.support.times import TimeParamType
from ringraft.cli.work.model_names import expand_agents
from ringraft.client.ratings import Ratings
from ringraft.run_key import RunKey

if TYPE_CHECKING:
    from ringraft.responses.result_exclusions import ResultCount, ResultExclusion, ResultsChanged

CONDITIONS = ("item", "agent", "node", "since", "until")
RUN = run_argument()
PAST = TimeParamType(is_past=True)
SELECTION = (
    click.option(
        "--item", metavar="ID", help="This result, or all of this gauntlet, tournament, campaign, loop or import."
    ),
    click.option("--agent", help="The results of this agent or model."),
    click.option("--node", shell_complete=completion.node_ids, help="The results that this worker played."),
    click.option("--since", type=PAST, metavar="TIME|2h", help="The results from this time on, or from this long ago."),
    click.option("--until", type=PAST, metavar="TIME|2h", help="The results before this time."),
    DRY_RUN,
)


async def _checked(target: Target, agent: str | None, dry_run: bool, **fields: Any) -> dict[str, Any]:
    """Raises UsageError if nothing is selected."""
    if agent is None and all(fields.get(name) is None for name in CONDITIONS):
        raise click.UsageError("say which results: give --item, --agent, --node, --since or --until")
    agent = agent and (await expand_agents(target.client, [agent]))[0]
    return {**fields, "agent": agent, "dry_run": dry_run or None}


def _counted(count: ResultCount) -> str:
    return f"{plural(count['results'], 'result')} with {plural(count['games'], 'game')}"


def _lines(done: ResultsChanged) -> list[str]:
    is_excluding, would = done["status"] == "excluded", done["dry_run"]
    verb = f"would {done['status'][:-1]}" if would else done["status"]
    total = f"{'then ' * would}excluded in all: {_counted(done['excluded'])}"
    lines = [f"{done['config']}: {verb} {_counted(done['changed'])}; {total}"]
    listing = f"see ringraft elo exclusions {done['config']}"
    if not done["has_changed_rules"]:
        lines.append("this exclusion exists already" if is_excluding else f"no exclusion has these options; {listing}")
    if done["still_excluded"]["results"]:
        lines.append(f"other exclusions still cover {_counted(done['still_excluded'])} of these; {listing}")
    return lines


@click.command()
@RUN
@options(SELECTION)
@click.option("--why", help="A note, which elo exclusions prints.")
@cluster_command
async def exclude(target: Target, run: RunKey, **fields: Any) -> None:
    """Keep results out of a game's ratings.

    Several options select the results that meet all of them, including those that are still to be played. Nothing is
    deleted, promotions stay, and "elo include" undoes it.

    \b
    Examples:
      ringraft elo exclude hex8 --since 3h --until 1h --dry-run
    """
    done = await Ratings(target.client).exclude(run.run, **await _checked(target, **fields))
    render(done, *_lines(done))


@click.command()
@RUN
@options(SELECTION)
@cluster_command
async def include(target: Target, run: RunKey, **fields: Any) -> None:
    """Undo the exclusions of results that have these options.

    \b
    Examples:
      ringraft elo include hex8 --agent my-engine
    """
    done = await Ratings(target.client).include(run.run, **await _checked(target, **fields))
    render(done, *_lines(done))


def _flags(rule: ResultExclusion) -> str:
    values = rule["item"], rule["agent"], rule["node"], rule["since"], rule["until"]
    conditions = zip(CONDITIONS, values, strict=True)
    return " ".join(f"--{name} {shlex.quote(value)}" for name, value in conditions if value is not None)


EXCLUSIONS: Rows[ResultExclusion] = Rows(
    {
        "^!EXCLUDED": _flags,
        "WHEN": lambda row: ago(row["at"]),
        "?BY": lambda row: row["by"],
        "WHY~": lambda row: row["why"],
    },
    "no results are excluded",
)


@click.command()
@RUN
@cluster_command
async def exclusions(target: Target, run: RunKey) -> None:
    """List what is kept out of a game's ratings.

    \b
    Examples:
      ringraft elo exclusions hex8
    """
    rules = await Ratings(target.client).exclusions(run.run)
    render({"items": rules}, lambda _: EXCLUSIONS(rules))
