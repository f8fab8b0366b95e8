"""``ringraft gossip | swim | relay``: shows which peers one node knows, and how that node is reached."""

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


PEERS = get_command(
    "peers", "/gossip/peers", "List the peers and models that a node knows by gossip.",
    Rows("items", {"NODE": "node_id", "?STARTS#": "incarnation", "SEQUENCE#": "sequence",
                   "AGE#": lambda row: format_duration(row["age_s"]),
                   "MODELS~": lambda row: " ".join(_named(one) for one in row.get("models", ()))}),
    example="gossip peers",
)  # fmt: skip
SWIM_STATUS = get_command("status", "/swim/status", "Show a node's SWIM settings and counters.", example="swim status")
MEMBERS = get_command(
    "members", "/swim/members", "List the nodes that a node knows by SWIM.",
    Rows("items", {"NODE": "node_id", "STATE": "state", "SINCE#": lambda row: format_duration(row["since_s"]),
                   "?STARTS#": "incarnation", "ADDRESS": "address", "+VERSION": "version"}),
    example="swim members",
)  # fmt: skip


@click.group(commands=[PEERS])
def gossip() -> None:
    """Inspect the state that nodes share by gossip.

    \b
    Examples:
      ringraft gossip peers --addr 127.0.0.1:8771
    """


@click.group(commands=[SWIM_STATUS, MEMBERS])
def swim() -> None:
    """Inspect the SWIM failure detector.

    SWIM runs only if the setting membership.mode enables it.

    \b
    Examples:
      ringraft swim members
    """


@click.group()
def relay() -> None:
    """Inspect relayed connections to nodes behind NAT.

    \b
    Examples:
      ringraft relay status
    """


@relay.command()
@cluster_command
@watchable
async def status(target: Target) -> int:
    """Show how a node is reached, and the nodes it relays for.

    \b
    Examples:
      ringraft relay status --addr 127.0.0.1:8771
    """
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
        echo_err(f"this voter relays requests to {len(found['holds'])} of at most {found['connections_max']} nodes")
        rows = [
            (row["node_id"], row["incarnation"], format_duration(row["age_s"]), row["requests"], row["under_way"])
            for row in found["holds"]
        ]
        if rows:
            print_table(("NODE", "?STARTS#", "CONNECTED#", "REQUESTS#", "IN FLIGHT#"), rows)
    return ExitCode.OK
