"""Waits for the leader of a local cluster."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

from ringraft.cli.demo.local_cluster import LocalCluster
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.client import ClientError
from ringraft.client.nodes import Nodes

if TYPE_CHECKING:
    from ringraft.client import Client

POLL_S = 0.1
LEADER_S = 20.0


async def first_leader(cluster: LocalCluster, client: Client) -> str:
    """Wait for the first leader of a new cluster. Raises CommandFailed if a node exits instead."""
    try:
        return await leader(client)
    except (ClientError, CommandFailed):
        fail_if_exited(cluster)
        raise


async def leader(client: Client) -> str:
    """Wait for a leader and return its id. Raises CommandFailed on a timeout."""
    end_s = time.monotonic() + LEADER_S
    while time.monotonic() < end_s:
        leader_id = (await Nodes(client).status())["leader_id"]
        if leader_id is not None:
            return str(leader_id)
        await asyncio.sleep(POLL_S)
    raise CommandFailed(ExitCode.UNHEALTHY, f"no leader within {LEADER_S:g} s")


def fail_if_exited(cluster: LocalCluster, but: str | None = None) -> None:
    """Raise CommandFailed with the end of its log if a node other than ``but`` has exited."""
    message = cluster.ended(but)
    if message is not None:
        raise CommandFailed(ExitCode.ERROR, message)
