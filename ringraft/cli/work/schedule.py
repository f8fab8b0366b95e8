"""``ringraft schedule``: items that the cluster adds periodically."""

from __future__ import annotations

from typing import Any

import click

from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.items import paginate, parse_pairs
from ringraft.cli.support.output import ago, echo_err, print_json
from ringraft.cli.support.reasons import readable
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable


@click.group()
def schedule() -> None:
    """Add work items by cron or at an interval.

    A schedule fires once for each due time, also across leader changes.

    \b
    Examples:
      ringraft schedule create sync --cron '0 3 * * *'
    """


@schedule.command()
@click.argument("work_type")
@click.argument("config", nargs=-1, metavar="[KEY=VALUE]…")
@click.option("--id", "schedule_id", help="The schedule's id. Default: generated.")
@click.option("--cron", help="A cron expression, such as '0 3 * * *' or @daily.")
@click.option("--every-s", type=click.FloatRange(1), help="An interval in seconds, instead of --cron.")
@click.option("--time-zone", help="Time zone of --cron, such as Europe/Berlin. Default: UTC.")
@click.option(
    "--overlap",
    type=click.Choice(["skip", "queue", "cancel", "allow"]),
    help="What to do if the previous item has not finished. Default: skip.",
)
@click.option(
    "--catch-up-s",
    type=click.FloatRange(0),
    help="Still add an item whose due time was missed by up to this many seconds. Default: 0.",
)
@click.option("--priority", type=click.IntRange(0, 100), help="Priority of the items. Default: 50.")
@cluster_command
async def create(target: Target, work_type: str, config: tuple[str, ...], priority: int | None, **given: Any) -> int:
    """Create a schedule and print its id.

    \b
    Examples:
      ringraft schedule create sync --id nightly --cron '0 3 * * *'
      ringraft schedule create selfplay board_type=hex8 --every-s 600
    """
    if (given["cron"] is None) == (given["every_s"] is None):
        raise CommandFailed(ExitCode.USAGE, "give either --cron or --every-s")
    item: dict[str, Any] = {"work_type": work_type, "config": dict(parse_pairs(config))}
    if priority is not None:
        item["priority"] = priority
    body = {name: value for name, value in given.items() if value is not None} | {"item": item}
    async with target.client() as client:
        done = await client.post("/schedules", body, key=client.new_key())
    if target.as_json:
        print_json(done)
    else:
        print(done["schedule_id"])
        if done["status"] == "exists":
            echo_err("the schedule already exists")
    return ExitCode.OK


@schedule.command("list")
@cluster_command
@watchable
async def list_schedules(target: Target) -> int:
    """List schedules.

    \b
    Examples:
      ringraft schedule list
    """
    async with target.client() as client:
        found = [one async for one in paginate(client, {}, None, "/schedules")]
    if target.as_json:
        print_json({"items": found, "next_cursor": None})
    else:
        _table(found)
    return ExitCode.OK


def _table(found: list[dict[str, Any]]) -> None:
    rows = [
        (one["schedule_id"], one["item"]["work_type"], one["cron"] or f"every {one['every_s']} s", one["time_zone"],
         "paused" if one["is_paused"] else one["next_at"], ago(one["last_at"]), *one["counts"].values())
        for one in found
    ]  # fmt: skip
    columns = ("SCHEDULE", "TYPE", "WHEN", "?ZONE", "!NEXT", "LAST", "FIRED#", "?SKIPPED#", "?MISSED#", "REFUSED#")
    print_table(columns, rows, empty="no schedules")


@schedule.command()
@click.argument("schedule_id", shell_complete=completion.schedule_ids)
@cluster_command
@watchable
async def show(target: Target, schedule_id: str) -> int:
    """Show a schedule and how often it has fired.

    \b
    Examples:
      ringraft schedule show nightly
    """
    async with target.client() as client:
        found = await client.get(f"/schedules/{schedule_id}")
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    _table([found])
    if found["why"]:
        echo_err(f"the last item was refused: {readable(found['why'])}")
    return ExitCode.OK


async def _change(target: Target, schedule_id: str, verb: str) -> int:
    async with target.client() as client:
        done = await client.post(f"/schedules/{schedule_id}/{verb}", key=client.new_key())
    if target.as_json:
        print_json(done)
    else:
        echo_err(f"{done['schedule_id']}: {done['status']} {done.get('work_id') or ''}".rstrip())
    return ExitCode.OK


@schedule.command()
@click.argument("schedule_id", shell_complete=completion.schedule_ids)
@cluster_command
async def pause(target: Target, schedule_id: str) -> int:
    """Pause a schedule.

    \b
    Examples:
      ringraft schedule pause nightly
    """
    return await _change(target, schedule_id, "pause")


@schedule.command()
@click.argument("schedule_id", shell_complete=completion.schedule_ids)
@cluster_command
async def resume(target: Target, schedule_id: str) -> int:
    """Resume a paused schedule at its next due time.

    \b
    Examples:
      ringraft schedule resume nightly
    """
    return await _change(target, schedule_id, "resume")


@schedule.command()
@click.argument("schedule_id", shell_complete=completion.schedule_ids)
@cluster_command
async def run(target: Target, schedule_id: str) -> int:
    """Add a schedule's item now.

    \b
    Examples:
      ringraft schedule run nightly
    """
    return await _change(target, schedule_id, "run")


@schedule.command()
@click.argument("schedule_id", shell_complete=completion.schedule_ids)
@cluster_command
async def delete(target: Target, schedule_id: str) -> int:
    """Delete a schedule; the items that it added remain.

    \b
    Examples:
      ringraft schedule delete nightly
    """
    async with target.client() as client:
        done = (await client.request("DELETE", f"/schedules/{schedule_id}", key=client.new_key())).body
    if target.as_json:
        print_json(done)
    else:
        echo_err(f"{done['schedule_id']} is deleted")
    return ExitCode.OK
