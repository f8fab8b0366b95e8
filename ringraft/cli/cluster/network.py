"""``ringraft gossip | swim | relay``: shows which peers one node knows, and how nodes are reached."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import echo_err, format_duration, print_json
from ringraft.cli.support.request import Rows, get_command
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable

if TYPE_CHECKING:
    from ringraft.client import Client

VOTER_S = 3.0
"""How long ``relay status`` waits for each voter."""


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
    """Show which voter relays for which node.

    A worker's address shows only how that worker is reached.

    \b
    Examples:
      ringraft relay status
    """
    async with target.client() as client:
        found = await client.get("/relay/status")
        voters = await _of_all_voters(client, found) if found["is_holder"] else []
    if target.as_json:
        print_json({**found, "voters": voters})
        return ExitCode.OK
    own = found["own"]
    through = f" through {own['holder']}" if own["holder"] else ""
    fault = f" ({own['last_fault']})" if own["last_fault"] else ""
    echo_err(f"{found['node_id']} is reached: {own['reachable_via']}{through}{fault}")
    for voter in voters:
        if voter["error"] is None:
            held = f"{len(voter['holds'])} of at most {voter['connections_max']}"
            echo_err(f"{voter['node_id']} relays requests to {held} nodes")
        else:
            echo_err(
                f"{voter['node_id']} did not answer, so the nodes that it relays for are missing: {voter['error']}"
            )
    rows = [
        (row["node_id"], voter["node_id"], row["incarnation"], format_duration(row["age_s"]), row["requests"],
         row["under_way"])
        for voter in voters
        for row in voter["holds"]
    ]  # fmt: skip
    if rows:
        print_table(("NODE", "THROUGH", "?STARTS#", "CONNECTED#", "REQUESTS#", "IN FLIGHT#"), sorted(rows))
    return ExitCode.OK


async def _of_all_voters(client: Client, asked: dict[str, Any]) -> list[dict[str, Any]]:
    """Each voter's relay connections. The others are reached through the one that was ``asked``."""
    import asyncio

    from ringraft.client import ClientError

    async def of(node_id: str) -> dict[str, Any]:
        try:
            path = f"/relay/to/{node_id}/relay/status"
            found = asked if node_id == asked["node_id"] else await client.get(path, deadline_s=VOTER_S)
        except ClientError as error:
            return {"node_id": node_id, "holds": [], "connections_max": None, "error": str(error)}
        return {"node_id": node_id, "holds": found["holds"], "connections_max": found["connections_max"], "error": None}

    names = {asked["node_id"], *(row["node_id"] for row in (await client.get("/status"))["voters"])}
    return list(await asyncio.gather(*map(of, sorted(names))))
