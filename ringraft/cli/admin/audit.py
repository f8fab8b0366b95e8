"""``ringraft audit``: what administrators asked for."""

from __future__ import annotations

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import ago, echo_err, print_json
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable


@click.group()
def audit() -> None:
    """What administrators asked for, kept in the log."""


@audit.command("list")
@click.option(
    "--limit", type=click.IntRange(1, 1000), default=50, show_default=True, help="How many, the newest first."
)
@cluster_command
@watchable
async def list_audit(target: Target, limit: int) -> int:
    """Show who asked for what."""
    async with target.client() as client:
        found = await client.get("/admin/audit", params={"limit": str(limit)})
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = [(ago(one["at"]), one["by"], one["node_id"], one["action"], one["detail"]) for one in found["items"]]
    print_table(("when", "by", "at", "action", "with"), rows)
    return ExitCode.OK


@audit.command()
@click.argument("action")
@click.option("--detail", default="", help="More of it.")
@cluster_command
async def note(target: Target, action: str, detail: str) -> int:
    """Put a note of your own there."""
    async with target.client() as client:
        told = await client.post("/admin/audit", {"action": action, "detail": detail}, key=client.new_key())
    if target.as_json:
        print_json(told)
    else:
        echo_err(f"noted as number {told['number']}")
    return ExitCode.OK
