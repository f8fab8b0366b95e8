"""``ringraft fleet local``: a short health report of the node on this machine."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import format_duration, printed, render
from ringraft.client import ApiError
from ringraft.client.nodes import Nodes

if TYPE_CHECKING:
    from ringraft.responses.cluster import ClusterStatus, Health


@click.command()
@click.option("-v", "--verbose", is_flag=True, help="Also show the checks that pass.")
@click.option("--issues-only", is_flag=True, help="Print nothing if the node is healthy.")
@cluster_command
async def local(target: Target, verbose: bool, issues_only: bool) -> int:
    """Show the health of the node on this machine.

    Exit 5 if the node is unhealthy or knows no leader.

    \b
    Examples:
      ringraft fleet local --verbose
    """
    node = Nodes(target.client, address=target.addresses[0])
    try:
        health = await node.health()
    except ApiError as error:
        if "checks" not in error.problem:
            raise
        health = error.body
    status = await node.status()
    is_healthy = health["status"] == "ok" and status["leader_id"] is not None
    shown = () if issues_only and is_healthy else lines(health, status, verbose=verbose)
    render({"health": health, "status": status}, *map(printed, shown))
    return ExitCode.OK if is_healthy else ExitCode.UNHEALTHY


def lines(health: Health, status: ClusterStatus, *, verbose: bool) -> list[str]:
    work = ", ".join(f"{count} {state.lower()}" for state, count in status["work"]["by_state"].items() if count)
    summary = [
        f"Node: {health['node_id']} ({health['role']}), {health['status']}, up {format_duration(health['uptime_s'])}",
        f"Leader: {status['leader_id'] or 'none'}",
        f"Alive: {status['alive_peers']} nodes, {status['voters_alive']} of {len(status['voters'])} voters",
        f"Work: {work or 'none'}",
    ]
    wrong = [check for check in health["checks"] if verbose or not check["ok"]]
    return summary + [f"{'ok' if c['ok'] else 'NOT OK'}: {c['name']} {c['detail'] or ''}".rstrip() for c in wrong]
