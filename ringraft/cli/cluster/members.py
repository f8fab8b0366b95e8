"""``ringraft node members``: lists, adds and removes voters."""

from __future__ import annotations

import time
from typing import Any

import click

from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err, format_duration, print_json
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable

POLL_WAIT_S = 10.0
"""The long-poll duration of one request that waits for a learner to become a voter.

The command repeats the request until ``--wait`` has elapsed.
"""

Answer = dict[str, Any]


@click.group()
def members() -> None:
    """List, add and remove voters.

    \b
    Examples:
      ringraft node members list
    """


@members.command("list")
@cluster_command
@watchable
async def list_members(target: Target) -> int:
    """List the voters and learners.

    BEHIND counts log entries, and STARTS counts how often the node was started.

    \b
    Examples:
      ringraft node members list
    """
    async with target.client() as client:
        found = await client.get("/raft/members")
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = [
        (
            row["node_id"],
            row["role"],
            row["address"],
            row["behind"],
            format_duration(row["last_contact_s"]),
            row["incarnation"],
        )
        for row in found["items"]
    ]
    print_table(("NODE", "!ROLE", "ADDRESS", "BEHIND#", "SEEN#", "?STARTS#"), rows)
    return ExitCode.OK


@members.command()
@click.argument("node_id")
@click.argument("address", metavar="HOST:PORT")
@click.option(
    "--wait",
    "wait_s",
    type=click.FloatRange(0),
    default=60.0,
    show_default=True,
    metavar="S",
    help="Seconds to wait until the node is a voter; 0 returns at once.",
)
@cluster_command
async def add(target: Target, node_id: str, address: str, wait_s: float) -> int:
    """Add a voter.

    The node joins as a learner, and becomes a voter once it has caught up. Start it with "ringraft-voter --node-id
    NODE_ID --join ADDRESS", before or after this command.

    Exit 6 if it did not catch up in time. It keeps catching up, and you can repeat the command.

    \b
    Examples:
      ringraft node members add n4 10.0.0.4:8770
    """
    until_s = time.monotonic() + wait_s
    async with target.client() as client:
        while True:
            left_s = max(0.0, min(POLL_WAIT_S, until_s - time.monotonic()))
            row = await client.post(
                f"/raft/members/{node_id}",
                {"address": address},
                params={"wait_s": f"{left_s:.3f}"},
                key=client.new_key(),
                wait_s=left_s,
                deadline_s=target.timeout_s + left_s,
            )
            if row["role"] == "voter" or time.monotonic() >= until_s:
                break
    if target.as_json:
        print_json(row)
    elif row["role"] == "voter" and row["address"] != address:
        message = f"{node_id} is already a voter at {row['address']}; if it moved, start it at {address} with --join"
        raise CommandFailed(ExitCode.ERROR, message)
    elif row["role"] == "voter":
        echo_err(f"{node_id} is a voter")
    else:
        state = "is catching up" if row["connected"] else "is not connected; start it with --join"
        echo_err(f"{node_id} is a learner, {row['behind']} entries behind, and {state}")
    return ExitCode.OK if row["role"] == "voter" or not wait_s else ExitCode.UNKNOWN


@members.command()
@click.argument("node_id", shell_complete=completion.node_ids)
@cluster_command
async def remove(target: Target, node_id: str) -> int:
    """Remove a voter or learner.

    The node's process exits. A leader transfers leadership first. The last voter cannot be removed.

    \b
    Examples:
      ringraft node members remove n4
    """
    async with target.client() as client:
        done = (await client.request("DELETE", f"/raft/members/{node_id}")).body
    if target.as_json:
        print_json(done)
    else:
        echo_err(f"{node_id} was removed")
    return ExitCode.OK
