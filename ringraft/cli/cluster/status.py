"""``ringraft status``: is it well and why, who votes, who works, what waits, what happened last; on one screen."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import click

from ringraft.cli.cluster.status_view import verdict, view
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.output import print_json, stdout_console
from ringraft.cli.support.watch import watchable
from ringraft.client import ApiError, Client, ClientError

LEADER_S = 2.0
"""How long the leader has to answer before the asked node's own view is shown."""
VOTER_S = 1.0
"""How long each voter has to speak for itself; who does not is shown as the others see it."""

Answer = dict[str, Any]


@click.command()
@cluster_command
@watchable
async def status(target: Target) -> int:
    """Show the cluster on one screen. Exit 5 without a leader or a quorum, also where nobody answers."""
    async with target.client() as client:
        seen = await look(client)
    if target.as_json:
        print_json(seen)
    else:
        stdout_console().print(view(seen))
    return verdict(seen)


async def look(client: Client) -> Answer:
    """The cluster, what each voter says of itself, its work, its peers and the newest events in one."""
    cluster, work = await asyncio.gather(
        cluster_status(client), client.get("/work/status", params={"consistency": "stale"})
    )
    # Of whom the status is: a node that has started only now has not heard of every worker yet.
    peers = await _asked_at(client, cluster.get("url"), "/peers") or await client.get("/peers")
    listed = peers["items"] if isinstance(peers, dict) else peers
    try:
        events = await client.get("/events", params={"newest": "true"})
    except ApiError:
        # Release 0.1 refuses the parameter.
        events = await client.get("/events")
    rows = cluster["voters"]
    told = await asyncio.gather(*(_asked_at(client, row["url"], "/raft/status", deadline_s=VOTER_S) for row in rows))
    own = {row["node_id"]: said for row, said in zip(rows, told, strict=True) if said is not None}
    return {"status": cluster, "voters": own, "work": work, "peers": listed, "events": events["items"]}


async def cluster_status(client: Client) -> Answer:
    """``/status`` of the leader where it answers, for only it knows how far the others are; else of any node."""
    cluster: Answer = await client.get("/status")
    client.trust(voter["url"] for voter in cluster["voters"] if voter["url"])
    leader_id = cluster["leader_id"]
    url = next((voter["url"] for voter in cluster["voters"] if voter["node_id"] == leader_id), None)
    if url is None or leader_id == cluster["node_id"]:
        return cluster
    return await _asked_at(client, url, "/status") or cluster


async def _asked_at(client: Client, url: str | None, path: str, *, deadline_s: float = LEADER_S) -> Any:
    """What this very node answers; None when it does not."""
    if url is not None:
        with suppress(ClientError):
            return (await client.request("GET", path, address=url, deadline_s=deadline_s)).body
    return None
