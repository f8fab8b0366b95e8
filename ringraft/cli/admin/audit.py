"""``ringraft audit``: the replicated record of administrative requests."""

from __future__ import annotations

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import ago, echo_err, print_json
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable


@click.group()
def audit() -> None:
    """Read or annotate the audit log.

    The audit log records every administrative request.

    \b
    Examples:
      ringraft audit list
    """


@audit.command("list")
@click.option("--limit", type=click.IntRange(1, 1000), default=50, show_default=True, help="Maximum number of entries.")
@cluster_command
@watchable
async def list_audit(target: Target, limit: int) -> int:
    """List administrative requests, newest first.

    \b
    Examples:
      ringraft audit list --limit 10
    """
    async with target.client() as client:
        found = await client.get("/admin/audit", params={"limit": str(limit)})
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = [(ago(one["at"]), one["by"], one["node_id"], one["action"], one["detail"]) for one in found["items"]]
    print_table(("WHEN", "BY", "?NODE", "!ACTION", "DETAIL~"), rows, empty="the audit log is empty")
    return ExitCode.OK


@audit.command()
@click.argument("action")
@click.option("--detail", default="", help="A description to store with the entry.")
@cluster_command
async def note(target: Target, action: str, detail: str) -> int:
    """Add your own entry to the audit log.

    \b
    Examples:
      ringraft audit note maintenance --detail 'replaced the disk of gpu-1'
    """
    async with target.client() as client:
        answer = await client.post("/admin/audit", {"action": action, "detail": detail}, key=client.new_key())
    if target.as_json:
        print_json(answer)
    else:
        echo_err(f"added audit entry {answer['number']}")
    return ExitCode.OK
