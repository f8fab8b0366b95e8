"""``ringraft elo compare | match``: a game's experiments side by side, and a match between two of them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from ringraft.base.outcomes import format_dollars, match_lines
from ringraft.base.run_name import RunName
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import as_text, echo, output_options, printed, render
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable
from ringraft.cli.training import plans
from ringraft.cli.training.agents import BOUNDS, rating_text, short_agent
from ringraft.cli.training.loops import HOW_TO_PRICE
from ringraft.cli.training.run_argument import parse_run
from ringraft.client.ratings import Ratings

if TYPE_CHECKING:
    from ringraft.client import Client

Body = Mapping[str, Any]


async def trained_configs(client: Client) -> list[str]:
    """The variants and experiments, the most recently active first. Raises CommandFailed if there are none."""
    if not (known := await Ratings(client).configs()):
        raise CommandFailed(ExitCode.ERROR, "nothing has been trained yet; start with `ringraft loop start`")
    return known


@click.command()
@click.argument("game", required=False)
@click.argument("names", nargs=-1, metavar="[NAME]…")
@cluster_command
@watchable
async def compare(target: Target, game: str | None, names: tuple[str, ...]) -> None:
    """Compare a game's experiments, or two generations.

    By default these are the 12 most recently active experiments of the most recently active game. The name - is the
    training without a name. ± is half the 95 % interval, and DIFFERS has the parameters and settings that differ.
    --json also has each experiment's Elo by generation, games, hours and dollars.

    Two generations, each as GAME[:NAME]@N, give their difference in Elo with its 95 % interval.

    \b
    Examples:
      ringraft elo compare hex8
      ringraft elo compare hex8 baseline wide --json
      ringraft elo compare hex8@30 hex8@40
    """
    if game is not None and any("@" in word for word in (game, *names)):
        await _compare_generations(target.client, [parse_run(word) for word in (game, *names)])
        return
    if game is None:
        known = await trained_configs(target.client)
        game = next((key for key in known if ":" in key), known[0])
    render(await Ratings(target.client).compare(game, names), _print_comparison)


async def _compare_generations(client: Client, runs: list[RunName]) -> None:
    """A game may come first, to say whose experiments are meant."""
    config = runs.pop(0).run if runs[0].generation is None else None
    if len(runs) != 2 or any(run.generation is None for run in runs):
        raise click.UsageError("give exactly two generations, as in: ringraft elo compare hex8@30 hex8@40")
    first, second = map(str, runs)
    render(await Ratings(client).difference(first, second, config=config), _print_difference)


def _print_difference(found: Body) -> None:
    if output_options().has_headings:
        echo(f"{found['answer']}. {found['detail']}")
    first, second = [
        (f"{row['config']}@{row['generation']}", short_agent(row["model"]), rating_text(row))
        for row in found["generations"]
    ]
    lead = [(found["difference"] or {}).get(bound) for bound in BOUNDS]
    columns = ("GENERATION", "MODEL", "!ELO#", "+LEAD#", "+LOW#", "+HIGH#")
    print_table(columns, [(*first, None, None, None), (*second, *lead)])


def _print_comparison(found: Body) -> None:
    ranked = sorted(
        found["experiments"], key=lambda one: (not one["is_anchored"], one["elo"] is None, -(one["elo"] or 0))
    )
    columns = ("NAME", "!ELO#", "!±#", "?GEN#", "?GAMES#", "HOURS#", "COST#", "+BEHIND#", "+LOOP", "!DIFFERS~")
    empty = f"{found['config']} has no experiments; start one with `ringraft loop start name=NAME`"
    print_table(columns, [_row(one, found["differences"]) for one in ranked], empty=empty)
    if ranked and output_options().has_headings:
        echo()
        for line in _notes(found):
            echo(line)


def _row(one: Body, differences: Body) -> tuple[Any, ...]:
    rating = (None, None) if one["elo"] is None else (f"{one['elo']:.0f}", f"{one['error']:.0f}")
    behind = one["difference"] and "{:+d} ({:+d} to {:+d})".format(*(round(one["difference"][at]) for at in BOUNDS))
    differs = [
        f"{name}={as_text(one[part][name])}"
        for part, names in differences.items()
        for name in names
        if name in one[part]
    ]
    cost = None if one["dollars"] is None else format_dollars(one["dollars"])
    totals = (one["generations"], one["games"], _hours(one["hours"]), cost)
    return (one["name"], *rating, *totals, behind, one["loop"], " ".join(differs) or None)


def _hours(hours: float) -> str:
    """Short runs get more decimals, so that they can be told apart."""
    return f"{max(hours, 0.0001):.4f}" if 0 < hours < 0.1 else f"{hours:.2f}"


def _notes(found: Body) -> list[str]:
    verdict, rows = found["verdict"], found["experiments"]
    lines = [f"{verdict['answer']}. {verdict['detail']}", *filter(None, [verdict["warning"]])]
    for played in found["matches"]:
        lines += _match_lines(played)
    if verdict["state"] in ("unlinked", "different_params", "unclear"):
        names = " ".join(one["name"] for one in rows) if len(rows) == 2 else "NAME NAME"
        lines.append(f"To play their best models: ringraft elo match {found['config']} {names} --wait")
    if all(one["dollars"] is None for one in rows):
        lines.append(HOW_TO_PRICE)
    elif unpriced := [one["name"] for one in rows if one["unpriced_share"]]:
        lines.append(f"The cost of {', '.join(unpriced)} leaves out the machines that have no price.")
    if found["others"]:
        lines.append(f"Not shown: {', '.join(found['others'])}")
    return lines


def _match_lines(played: Body) -> list[str]:
    first, *rest = match_lines(played)
    return [first, *(f"  {line}" for line in rest)]


@click.command()
@click.argument("game")
@click.argument("names", nargs=2, metavar="NAME NAME")
@click.option("--games", type=click.IntRange(2, 100_000), default=None, help="The number of games. Default: 200.")
@click.option("--wait", is_flag=True, help="Show progress and the verdict. Exit 3 if it fails or is cancelled.")
@cluster_command
async def match(target: Target, game: str, names: tuple[str, str], games: int | None, wait: bool) -> int:
    """Play the best models of two experiments against each other.

    The games count for the ratings, and so put both experiments on one scale. Prints the match's id, which ringraft
    gauntlet cancel takes.

    \b
    Examples:
      ringraft elo match hex8 baseline wide --games 400 --wait
    """
    started = await Ratings(target.client).match(game, names, num_games=games)
    warn(started["warnings"])
    if not wait:
        render(started, printed(started["id"]))
        return ExitCode.OK
    report = await plans.follow(target.client, plans.GAUNTLET, started["id"])
    matches = (await Ratings(target.client).compare(game, consistency="linearizable"))["matches"]
    own = next((one for one in matches if one["id"] == started["id"]), None)
    told = _match_lines(own) if own else [f"It is {report['state']}: ringraft gauntlet status {started['id']}"]
    render(own or report, *map(printed, told))
    return ExitCode.OK if report["state"] == "done" else ExitCode.WORK_FAILED
