"""``ringraft node mode``: how it is decided who leads, and changing that."""

from __future__ import annotations

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import print_json, say

MODES = ("raft", "bully", "hybrid")


@click.command("mode")
@click.argument("mode", required=False, type=click.Choice(MODES))
@cluster_command
async def mode(target: Target, mode: str | None) -> int:
    """Show how it is decided who leads, or change it while the cluster runs.

    raft: the log's own leader. bully: the highest priority, by leases. hybrid: raft, steered to the highest
    priority. The log keeps it: what nodes are configured with counts before it says anything.
    """
    async with target.client() as client:
        if mode is None:
            told = {"consensus.mode": (await client.get("/status"))["mode"]["consensus"]}
        else:
            told = await client.post("/admin/config", {"consensus.mode": mode}, key=client.new_key())
    if target.as_json:
        print_json(told)
    else:
        say(f"consensus.mode is {told['consensus.mode']}")
    return ExitCode.OK
