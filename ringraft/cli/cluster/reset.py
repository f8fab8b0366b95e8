"""``ringraft node reset | loglevel`` and ``ringraft work reset``."""

from __future__ import annotations

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import counted, print_json, say

LEVELS = ("DEBUG", "INFO", "WARNING", "ERROR")
CONFIRM = click.option(
    "--confirm", required=True, metavar="CLUSTER_ID", help="The cluster's id, as `ringraft status --json` shows it."
)


@click.command("reset")
@CONFIRM
@cluster_command
async def reset_node(target: Target, confirm: str) -> int:
    """End the node at --addr; at its next start it empties its directory and comes back as a learner."""
    return await _reset(target, "node", confirm)


@click.command("reset")
@CONFIRM
@cluster_command
async def reset_queue(target: Target, confirm: str) -> int:
    """Cancel every item that is not final."""
    return await _reset(target, "queue", confirm)


async def _reset(target: Target, scope: str, confirm: str) -> int:
    async with target.client() as client:
        told = await client.post("/admin/reset", {"scope": scope, "confirm": confirm}, key=client.new_key())
    if target.as_json:
        print_json(told)
    elif scope == "queue":
        say(f"cancelled {counted(told['count'], 'item')}")
    else:
        say("the node ends; start it again")
    return ExitCode.OK


@click.command()
@click.argument("level", required=False, type=click.Choice(LEVELS))
@cluster_command
async def loglevel(target: Target, level: str | None) -> int:
    """Show how much the node at --addr writes to its log, or change it until it ends."""
    async with target.client() as client:
        change = client.get if level is None else client.post
        told = await change("/admin/loglevel", **({} if level is None else {"body": {"level": level}}))
    if target.as_json:
        print_json(told)
    else:
        say(f"{told['node_id']} logs {told['level']}")
    return ExitCode.OK
