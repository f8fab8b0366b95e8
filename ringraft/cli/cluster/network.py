"""``ringraft gossip`` and ``ringraft swim``: what nodes heard of each other."""

from __future__ import annotations

from typing import Any

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import echo_err, format_duration, print_json
from ringraft.cli.support.request import Rows, get_command
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable


def _named(model: dict[str, Any]) -> str:
    return f"{model['config']}:{model['version']}"


HEARD = get_command(
    "peers", "/gossip/peers", "Show whose soft state the node at --addr knows, and which models they have.",
    Rows("items", {"NODE": "node_id", "STARTS#": "incarnation", "SEQUENCE#": "sequence",
                   "AGE#": lambda row: format_duration(row["age_s"]),
                   "MODELS": lambda row: " ".join(_named(one) for one in row.get("models", ()))}),
)  # fmt: skip
SWIM_STATUS = get_command("status", "/swim/status", "Show how SWIM fares at the node at --addr.")
MEMBERS = get_command(
    "members", "/swim/members", "Show whom it met.",
    Rows("items", {"NODE": "node_id", "STATE": "state", "FOR#": lambda row: format_duration(row["since_s"]),
                   "STARTS#": "incarnation", "ADDRESS": "address", "+VERSION": "version"}),
)  # fmt: skip

gossip = click.Group("gossip", help="Soft state that nodes tell each other.", commands=[HEARD])
swim = click.Group(
    "swim", help="Who is alive as SWIM sees it, where membership.mode has it.", commands=[SWIM_STATUS, MEMBERS]
)


@click.group()
def relay() -> None:
    """Nodes behind NAT, and the connections by which others reach them."""


@relay.command()
@cluster_command
@watchable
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
    echo_err(f"{found['node_id']} is reached: {own['reachable_via']}{through}{fault}")
    if found["is_holder"]:
        echo_err(f"it holds {len(found['holds'])} of at most {found['connections_max']} connections for others")
        rows = [
            (row["node_id"], row["incarnation"], format_duration(row["age_s"]), row["requests"], row["under_way"])
            for row in found["holds"]
        ]
        print_table(("node", "starts#", "connected", "requests#", "under way#"), rows)
    return ExitCode.OK
