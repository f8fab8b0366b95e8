"""``ringraft node members``: lists, adds and removes voters."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import click

from ringraft.cli.support import completion
from ringraft.cli.support.confirmation import announce, read_loss
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import count_bar, echo_err, format_duration, render
from ringraft.cli.support.request import Commands, Rows
from ringraft.client.nodes import Raft

if TYPE_CHECKING:
    from ringraft.responses.consensus import Copying, Member

POLL_WAIT_S = 10.0
"""The long-poll duration of one request that waits for a learner to become a voter.

The command repeats the request until ``--wait`` has elapsed.
"""


@click.group()
def members() -> None:
    """List, add and remove voters.

    \b
    Examples:
      ringraft node members list
    """


MEMBERS: Rows[Member] = Rows(
    {
        "NODE": lambda row: row["node_id"],
        "!ROLE": lambda row: row["role"],
        "ADDRESS": lambda row: row["address"],
        "BEHIND#": lambda row: row["behind"],
        "SEEN#": lambda row: format_duration(row["last_contact_s"]),
        "?STARTS#": lambda row: row["incarnation"],
    }
)
commands = Commands(Raft, members)
commands.read(
    "list", Raft.members, "List the voters and learners.\n\n"
    "BEHIND counts log entries, and STARTS counts how often the node was started.",
    MEMBERS.items, example="node members list",
)  # fmt: skip


@contextmanager
def _copying_bar() -> Iterator[Callable[[Copying], None]]:
    """Yield a function that shows what a voter is copying: a line for each part, and a bar on a terminal."""
    told: set[str] = set()
    with count_bar("copying history and files, in percent") as bar:

        def show(copying: Copying) -> None:
            if (line := _described(copying)) not in told:
                told.add(line)
                echo_err(line)
            bar(round(100 * copying["share"]), 100)

        yield show


def _described(copying: Copying) -> str:
    if copying["fault"] is not None:
        return f"{copying['node_id']} cannot copy the {copying['part']} yet: {copying['fault']}"
    return f"{copying['node_id']} is copying the {copying['part']}"


@members.command()
@click.argument("node_id", shell_complete=completion.node_ids)
@click.option("--force", is_flag=True, help="Do not wait for the copying. What only this voter has is lost.")
@cluster_command
async def remove(target: Target, node_id: str, force: bool) -> None:
    """Remove a voter or learner.

    Waits until the voters that stay have its finished items, ratings, output and files. Then the node's process exits.
    A leader transfers leadership first. A voter that is down can be removed, but the last voter cannot.

    \b
    Examples:
      ringraft node members remove n4
    """
    data = ", with the items, ratings and files that only it has" if force else ""
    await announce(lambda: read_loss(target.client, f"the member {node_id}{data}"))
    with _copying_bar() as show:
        removed = await Raft(target.client).remove_member(node_id, force=force, progress=show)
    render(removed, f"{removed['node_id']} was removed")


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
    help="Seconds to wait until the node votes and has the history; 0 returns at once.",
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
    with _copying_bar() as show, target.client.waits.during(f"{node_id} to catch up"):
        while True:
            left_s = max(0.0, min(POLL_WAIT_S, until_s - time.monotonic()))
            row = await Raft(target.client).add_member(node_id, address, wait_s=left_s)
            if "copying" in row:
                show(row["copying"])
            has_caught_up = row["role"] == "voter" and "copying" not in row
            if has_caught_up or time.monotonic() >= until_s:
                break
    render(row, lambda _: _print_added(row, node_id, address))
    return ExitCode.OK if row["role"] == "voter" or not wait_s else ExitCode.UNKNOWN


def _print_added(row: Member, node_id: str, address: str) -> None:
    if row["role"] != "voter":
        state = "is catching up" if row["connected"] else "is not connected; start it with --join"
        echo_err(f"{node_id} is a learner, {row['behind']} entries behind, and {state}")
    elif row["address"] == address:
        echo_err(f"{node_id} is a voter")
        if "copying" in row:
            echo_err("  it does not have all history and files yet; repeat this command to wait for them")
    else:
        message = f"{node_id} is already a voter at {row['address']}; if it moved, start it at {address} with --join"
        raise CommandFailed(ExitCode.ERROR, message)
