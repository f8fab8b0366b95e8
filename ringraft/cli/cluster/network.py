"""``ringraft gossip | swim | relay``: shows which peers one node knows, and how nodes are reached."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypedDict

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.output import echo_err, format_duration, render
from ringraft.cli.support.request import Commands, Rows, print_fields_and
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable
from ringraft.client import ClientError
from ringraft.client.nodes import Nodes

if TYPE_CHECKING:
    from ringraft.client import Client
    from ringraft.responses.cluster import GossipPeer, HeldTunnel, RelayStatus, SwimMember

VOTER_S = 3.0
"""How long ``relay status`` waits for each voter."""


class VoterRelays(TypedDict):
    """One voter's relay connections, or the ``error`` for which they are unknown."""

    node_id: str
    holds: list[HeldTunnel]
    connections_max: int | None
    error: str | None


PEER_ROWS: Rows[GossipPeer] = Rows(
    {
        "NODE": lambda row: row["node_id"],
        "?STARTS#": lambda row: row["incarnation"],
        "SEQUENCE#": lambda row: row["sequence"],
        "AGE#": lambda row: format_duration(row["age_s"]),
        "MODELS~": lambda row: " ".join(f"{model['config']}:{model['version']}" for model in row["models"]),
    }
)
MEMBER_ROWS: Rows[SwimMember] = Rows(
    {
        "NODE": lambda row: row["node_id"],
        "STATE": lambda row: row["state"],
        "SINCE#": lambda row: format_duration(row["since_s"]),
        "?STARTS#": lambda row: row["incarnation"],
        "ADDRESS": lambda row: row["address"],
        "+VERSION": lambda row: row["version"],
    }
)


commands = Commands(Nodes)
PEERS = commands.read(
    "peers", Nodes.gossip_peers, "List the peers and models that a node knows by gossip.", PEER_ROWS.items,
    example="gossip peers",
)  # fmt: skip
SWIM_STATUS = commands.read(
    "status", Nodes.swim_status, "Show a node's SWIM settings and counters.", print_fields_and, example="swim status"
)
MEMBERS = commands.read(
    "members", Nodes.swim_members, "List the nodes that a node knows by SWIM.",
    lambda page: print_fields_and(page, MEMBER_ROWS.of(page["items"])), example="swim members",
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
async def status(target: Target) -> None:
    """Show which voter relays for which node.

    A worker's address shows only how that worker is reached.

    \b
    Examples:
      ringraft relay status
    """
    relays = await Nodes(target.client).relay_status()
    voters = await _of_all_voters(target.client, relays) if relays["is_holder"] else []
    render({**relays, "voters": voters}, lambda _: _print_relays(relays, voters))


def _print_relays(relays: RelayStatus, voters: list[VoterRelays]) -> None:
    tunnel = relays["own"]
    through = f" through {tunnel['holder']}" if tunnel["holder"] else ""
    fault = f" ({tunnel['last_fault']})" if tunnel["last_fault"] else ""
    echo_err(f"{relays['node_id']} is reached: {tunnel['reachable_via']}{through}{fault}")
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


async def _of_all_voters(client: Client, asked: RelayStatus) -> list[VoterRelays]:
    """Each voter's relay connections. The others are reached through the one that was ``asked``."""
    import asyncio

    async def of(node_id: str) -> VoterRelays:
        try:
            is_asked = node_id == asked["node_id"]
            relays = asked if is_asked else await Nodes(client, deadline_s=VOTER_S).relay_status(node_id)
        except ClientError as error:
            return {"node_id": node_id, "holds": [], "connections_max": None, "error": str(error)}
        return {
            "node_id": node_id,
            "holds": relays["holds"],
            "connections_max": relays["connections_max"],
            "error": None,
        }

    names = {asked["node_id"], *(row["node_id"] for row in (await Nodes(client).status())["voters"])}
    return list(await asyncio.gather(*map(of, sorted(names))))
