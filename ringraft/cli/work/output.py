"""``ringraft work logs``: prints an item's output."""

from __future__ import annotations

import sys

import click

from ringraft.cli.support import completion, items
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.output import echo_err, is_terminal, log_text, render, wants_document

WORK_ID = click.argument("work_id", shell_complete=completion.work_ids)
RANK = click.option("--rank", type=click.IntRange(0), default=0, help="Which node of a multi-node item; default 0.")


@click.command()
@WORK_ID
@click.option(
    "--attempt", type=click.IntRange(1), metavar="N", help="The attempt to show, counted from 1. Default: the newest."
)
@RANK
@click.option("-f", "--follow", is_flag=True, help="Keep printing until the item or the given --attempt ends.")
@items.WAIT_S
@cluster_command
async def logs(
    target: Target, work_id: str, attempt: int | None, rank: int, follow: bool, wait_s: float | None
) -> None:
    """Print the output of an item's program.

    The voters keep the output of every attempt, also when its worker is gone. Attempts are counted in the order in
    which they ran, including those that a stopping worker released.

    \b
    Examples:
      ringraft work logs train-1 --follow
      ringraft work logs train-1 --attempt 1
    """
    from ringraft.client.output import follow_log, read_log

    item = await items.read(target.client, work_id)
    if (follow or wait_s is not None) and not wants_document():
        async with items.within(wait_s), items.explaining_delay(target.client, [item["work_id"]]):
            async for text in follow_log(target.client, item["work_id"], attempt, rank, announce_attempt):
                _write(text)
        return
    text = await read_log(target.client, item["work_id"], attempt, rank)
    has_earlier = attempt is None and len(item["history"]) + (item["lease"] is not None) > 1
    render(
        {"work_id": item["work_id"], "log": text},
        lambda _: _write(text),
        "" if text else "no output is stored for this attempt",
        "this is the newest attempt; --attempt 1 shows the first" if has_earlier else "",
    )


def announce_attempt(number: int, node_id: str | None, prefix: str = "") -> None:
    """Print a heading on stderr before the output of each attempt after the first."""
    if number > 1:
        echo_err(f"{prefix}attempt {number}, on {node_id}:")


def _write(text: str) -> None:
    sys.stdout.write(log_text(text) if is_terminal() else text)
    sys.stdout.flush()
