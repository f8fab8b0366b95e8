"""``ringraft status``: collects the cluster's health, problems, voters, workers, pools, queues and latest events."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, TypeVar

import click

from ringraft.cli.cluster.problems import file_problems, problems_of
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.output import render, stdout_console, wants_document
from ringraft.cli.support.watch import watchable
from ringraft.client import ClientError
from ringraft.client.items import Items
from ringraft.client.nodes import Nodes, Raft
from ringraft.client.notifications import Notifications
from ringraft.client.plans import Loops
from ringraft.client.pools import Pools
from ringraft.client.subject import Subject

if TYPE_CHECKING:
    from ringraft.cli.cluster.status_view import Overview
    from ringraft.client import Client
    from ringraft.responses.cluster import ClusterStatus
    from ringraft.responses.pools import Pool, PoolSummary

LEADER_S = 2.0
"""The timeout of the status request to the leader. After it, the status of the first node that answered is shown."""
VOTER_S = 1.0
"""The timeout of the status request to each voter.

For a voter that does not answer, the cluster's ``/status`` is shown.
"""
LOOPS_READ = 10
"""The newest loops that ``--json`` lists. Those that have not ended are always listed."""

S = TypeVar("S", bound=Subject)
T = TypeVar("T")


@click.command()
@cluster_command
@watchable
async def status(target: Target) -> int:
    """Show the cluster's health, problems, workers and queues.

    Exit 5 if there is no leader or no quorum, or if no node answers.

    \b
    Examples:
      ringraft status --watch
    """
    from ringraft.cli.cluster.status_view import exit_code_of, view

    seen = await collect(target.client)
    more = await _only_in_json(target.client, seen["status"]) if wants_document() else {}
    render({**seen, **more}, lambda _: stdout_console().print(view(seen)))
    return exit_code_of(seen)


async def collect(client: Client) -> Overview:
    """Fetch everything that the status screen shows."""
    import asyncio

    cluster = await cluster_status(client)
    work = await Items(client).status(consistency="stale")
    # Ask the node that gave the status. A node that has just started does not know every worker yet.
    listed = await _ask(client, cluster.get("url"), Nodes, Nodes.all) or await Nodes(client).all()
    events = await Nodes(client).events(newest=True)
    rows = cluster["voters"]
    leader_url = cluster.get("url") if cluster["leader_id"] and cluster["has_quorum"] else None
    answers, healths, pools = await asyncio.gather(
        asyncio.gather(*(_ask(client, row["url"], Raft, Raft.status, VOTER_S) for row in rows)),
        asyncio.gather(*(_ask(client, row["url"], Nodes, Nodes.health, VOTER_S) for row in rows)),
        _ask(client, leader_url, Pools, Pools.all),
    )
    problems = await problems_of(client, cluster)
    return {
        "status": cluster,
        "voters": {row["node_id"]: raft for row, raft in zip(rows, answers, strict=True) if raft is not None},
        "work": work,
        "peers": listed,
        "events": events["items"],
        "pools": [_summary(pool) for pool in pools or ()],
        "problems": problems["items"],
        "problems_total": problems["total"],
        "failed_checks": [
            {"node_id": row["node_id"], **check}
            for row, health in zip(rows, healths, strict=True)
            if health is not None
            for check in health["checks"]
            if not check["ok"]
        ],
    }


def _summary(pool: Pool) -> PoolSummary:
    return {
        "name": pool["name"],
        "state": pool["state"],
        "machine_count": pool["machine_count"],
        "price_per_hour": pool["price_per_hour"],
        "spend": pool["spend"],
        "budget": pool["budget"],
    }


async def _only_in_json(client: Client, cluster: ClusterStatus) -> dict[str, object]:
    loops = await _ask(client, cluster.get("url"), Loops, lambda loops: loops.all(LOOPS_READ))
    notify = await _ask(client, cluster.get("url"), Notifications, Notifications.status)
    return {
        "loops": loops or [],
        "failing_receivers": notify["failing"] if notify else [],
        "file_problems": await file_problems(client, cluster),
    }


async def cluster_status(client: Client) -> ClusterStatus:
    """Fetch ``/status``, preferably from the leader, which alone knows the other voters' progress."""
    cluster = await Nodes(client).status()
    client.trust(voter["url"] for voter in cluster["voters"] if voter["url"])
    leader_id = cluster["leader_id"]
    url = next((voter["url"] for voter in cluster["voters"] if voter["node_id"] == leader_id), None)
    if url is None or leader_id == cluster["node_id"]:
        return cluster
    return await _ask(client, url, Nodes, Nodes.status) or cluster


async def _ask(
    client: Client, url: str | None, subject: type[S], method: Callable[[S], Awaitable[T]], deadline_s: float = LEADER_S
) -> T | None:
    """Ask the node at ``url`` only. Return None if ``url`` is None or the request fails."""
    if url is not None:
        with suppress(ClientError):
            return await method(subject(client, address=url, deadline_s=deadline_s))
    return None
