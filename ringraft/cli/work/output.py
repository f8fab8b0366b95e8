"""``ringraft work logs`` and ``ringraft work metrics``: print an item's output and plot its metrics."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Mapping, Sequence
from typing import Any

import click

from ringraft.cli.support import completion, items
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo, echo_err, escape_controls, is_terminal, log_text, plural, print_json
from ringraft.cli.support.text_plot import text_plot

PLOTS_MAX = 12
PLOT_COLUMNS_MAX = 120
WORK_ID = click.argument("work_id", shell_complete=completion.work_ids)
RANK = click.option("--rank", type=click.IntRange(0), default=0, help="Which node of a multi-node item; default 0.")


@click.command()
@WORK_ID
@click.option(
    "--attempt", type=click.IntRange(1), metavar="N", help="The attempt to show, counted from 1. Default: the newest."
)
@RANK
@click.option("-f", "--follow", is_flag=True, help="Keep printing until the item or the given --attempt ends.")
@cluster_command
async def logs(target: Target, work_id: str, attempt: int | None, rank: int, follow: bool) -> int:
    """Print the output of an item's program.

    The voters keep the output of every attempt, also when its worker is gone. Attempts are counted in the order in
    which they ran, including those that a stopping worker released.

    \b
    Examples:
      ringraft work logs train-1 --follow
      ringraft work logs train-1 --attempt 1
    """
    from ringraft.client.output import follow_log, read_log

    async with target.client() as client:
        item = await items.read(client, work_id)
        if follow and not target.as_json:
            async with items.explaining_delay(client, [item["work_id"]]):
                async for text in follow_log(client, item["work_id"], attempt, rank, announce_attempt):
                    _write(text)
            return ExitCode.OK
        text = await read_log(client, item["work_id"], attempt, rank)
    if target.as_json:
        print_json({"work_id": item["work_id"], "log": text})
        return ExitCode.OK
    _write(text)
    if not text:
        echo_err("no output is stored for this attempt")
    if attempt is None and len(item["history"]) + (item["lease"] is not None) > 1:
        echo_err("this is the newest attempt; --attempt 1 shows the first")
    return ExitCode.OK


def announce_attempt(number: int, node_id: str, prefix: str = "") -> None:
    """Print a heading on stderr before the output of each attempt after the first."""
    if number > 1:
        echo_err(f"{prefix}attempt {number}, on {node_id}:")


def _write(text: str) -> None:
    sys.stdout.write(log_text(text) if is_terminal() else text)
    sys.stdout.flush()


@click.command()
@WORK_ID
@click.argument("names", nargs=-1, metavar="[NAME]…")
@click.option("--attempt", type=click.IntRange(1), metavar="N", help="Only the Nth attempt; default all.")
@RANK
@cluster_command
async def metrics(target: Target, work_id: str, names: tuple[str, ...], attempt: int | None, rank: int) -> int:
    """Plot the metrics that an item's program has written.

    Each numeric field, or each NAME, gets one curve over all attempts. A program appends JSON lines such as
    {"step": 10, "loss": 0.4} to the file named by RINGRAFT_METRICS_FILE.

    \b
    Examples:
      ringraft work metrics train-1
      ringraft work metrics train-1 loss --json
    """
    from ringraft.client.output import selection

    async with target.client() as client:
        full_id = (await items.read(client, work_id))["work_id"]
        answer = await client.get(f"/work/item/{full_id}/metrics", params=selection(attempt, rank))
    points, x = answer["items"], answer["x"]
    known = dict.fromkeys(name for point in points for name, value in point.items() if _number(value) is not None)
    for name in names:
        if name not in known:
            raise CommandFailed(
                ExitCode.NOT_FOUND, f"{full_id} has no metric {name!r}; it has: {', '.join(known) or 'none'}"
            )
    if target.as_json:
        if names:
            chosen = [point for point in points if point.keys() & names]
            answer["items"] = [{key: value for key, value in one.items() if key in (x, *names)} for one in chosen]
        print_json(answer)
        return ExitCode.OK
    shown = list(names) or [name for name in known if name != x] or list(known)
    if not shown:
        echo_err(f"{full_id} has no metrics; its program can append JSON lines to $RINGRAFT_METRICS_FILE")
    for name in shown[:PLOTS_MAX]:
        _plot(name, points, x)
    if len(shown) > PLOTS_MAX:
        echo_err(f"not shown: {', '.join(shown[PLOTS_MAX:])}; name them to plot them")
    return ExitCode.OK


def _number(value: Any) -> float | None:
    """Return a metric value as a float, or None if it is not numeric. The API sends NaN and infinity as strings."""
    return float(value) if type(value) in (int, float) or value in ("NaN", "Infinity", "-Infinity") else None


def _plot(name: str, points: Sequence[Mapping[str, Any]], x: str | None) -> None:
    rows = [(point.get(x or ""), value) for point in points if (value := _number(point.get(name))) is not None]
    has_x = all(type(at) in (int, float) for at, _ in rows)
    curve = [(at if has_x and at is not None else number, value) for number, (at, value) in enumerate(rows, 1)]
    finite = [(at, value) for at, value in curve if abs(value) < float("inf")]
    facts = [f"last {curve[-1][1]:.6g}"]
    if finite:
        facts += [f"min {min(value for _, value in finite):.6g}", f"max {max(value for _, value in finite):.6g}"]
    if len(finite) < len(curve):
        facts.append(f"{plural(len(curve) - len(finite), 'point')} not finite")
    echo(f"{escape_controls(name)}: {', '.join(facts)}")
    columns = min(shutil.get_terminal_size().columns, PLOT_COLUMNS_MAX)
    for line in text_plot(finite, x if has_x and x else "point", columns):
        echo(line)
    echo()
