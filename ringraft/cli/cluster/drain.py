"""``ringraft node drain | undrain``: whether a node is given work."""

from __future__ import annotations

import click

from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import print_json, say


@click.command()
@click.argument("node_id", shell_complete=completion.node_ids)
@cluster_command
async def drain(target: Target, node_id: str) -> int:
    """Give a node no more work: what it holds goes on, and a leader hands leadership over."""
    return await _change(target, node_id, "/admin/drain")


@click.command()
@click.argument("node_id", shell_complete=completion.node_ids)
@cluster_command
async def undrain(target: Target, node_id: str) -> int:
    """Give a node work again."""
    return await _change(target, node_id, "/admin/undrain")


async def _change(target: Target, node_id: str, path: str) -> int:
    async with target.client() as client:
        told = await client.post(path, {"node_id": node_id}, key=client.new_key())
    if target.as_json:
        print_json(told)
    else:
        say(f"{told['node_id']} is {told['status']}")
    return ExitCode.OK
