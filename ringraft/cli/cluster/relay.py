"""``ringraft relay``: which nodes are reached through which."""

from __future__ import annotations

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import data_console, print_json, say, span, table
from ringraft.cli.support.watch import watched


@click.group()
def relay() -> None:
    """Nodes behind NAT, and the connections by which others reach them."""


@relay.command()
@cluster_command
@watched
async def status(target: Target) -> int:
    """Show what goes through the node that is asked, and how it is reached itself."""
    async with target.client() as client:
        found = await client.get("/relay/status")
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    own = found["own"]
    through = f" through {own['holder']}" if own["holder"] else ""
    fault = f" ({own['last_fault']})" if own["last_fault"] else ""
    say(f"{found['node_id']} is reached: {own['reachable_via']}{through}{fault}")
    if found["is_holder"]:
        say(f"it holds {len(found['holds'])} of at most {found['connections_max']} connections for others")
        rows = [
            (row["node_id"], row["incarnation"], span(row["age_s"]), row["requests"], row["under_way"])
            for row in found["holds"]
        ]
        data_console().print(table(("node", "starts#", "connected", "requests#", "under way#"), rows))
    return ExitCode.OK
