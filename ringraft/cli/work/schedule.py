"""``ringraft schedule``: items that are added again and again."""

from __future__ import annotations

from typing import Any

import click

from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.items import parse_pairs
from ringraft.cli.support.output import ago, echo_err, print_json
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable

PAGE = 1000


@click.group()
def schedule() -> None:
    """Items by cron or at an interval, each time once."""


@schedule.command()
@click.argument("work_type")
@click.argument("config", nargs=-1, metavar="[KEY=VALUE]…")
@click.option("--id", "schedule_id", help="Its name; the cluster makes one when left out.")
@click.option("--cron", help="Five fields, such as '0 3 * * *'.")
@click.option("--every-s", type=click.FloatRange(1), help="An interval instead.")
@click.option("--time-zone", help="Of cron, such as Europe/Berlin; UTC when left out.")
@click.option(
    "--overlap", type=click.Choice(["skip", "queue", "cancel", "allow"]), help="While the one before is live."
)
@click.option("--catch-up-s", type=click.FloatRange(0), help="How late a missed time still counts; 0 when left out.")
@click.option("--priority", type=click.IntRange(0, 100), help="Of its items; 50 when left out.")
@cluster_command
async def create(target: Target, work_type: str, config: tuple[str, ...], priority: int | None, **said: Any) -> int:
    """Add an item again and again: ``ringraft schedule create sync --cron '0 3 * * *'``. Prints its name."""
    if (said["cron"] is None) == (said["every_s"] is None):
        raise CommandFailed(ExitCode.USAGE, "give --cron or --every-s, one of them")
    item: dict[str, Any] = {"work_type": work_type, "config": dict(parse_pairs(config))}
    if priority is not None:
        item["priority"] = priority
    body = {name: value for name, value in said.items() if value is not None} | {"item": item}
    async with target.client() as client:
        done = await client.post("/schedules", body, key=client.new_key())
    if target.as_json:
        print_json(done)
    else:
        print(done["schedule_id"])
        if done["status"] == "exists":
            echo_err("it was there already")
    return ExitCode.OK


@schedule.command("list")
@cluster_command
@watchable
async def list_schedules(target: Target) -> int:
    """Show the schedules."""
    found: list[dict[str, Any]] = []
    cursor: str | None = None
    async with target.client() as client:
        while True:
            query = {"limit": str(PAGE)} | ({"cursor": cursor} if cursor else {})
            page = await client.get("/schedules", params=query)
            found += page["items"]
            cursor = page["next_cursor"]
            if cursor is None:
                break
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
    columns = ("schedule", "type", "when", "zone", "next", "last", "fired#", "skipped#", "missed#", "refused#")
    print_table(columns, rows)


@schedule.command()
@click.argument("schedule_id", shell_complete=completion.schedule_ids)
@cluster_command
@watchable
async def show(target: Target, schedule_id: str) -> int:
    """Show one of them."""
    async with target.client() as client:
        found = await client.get(f"/schedules/{schedule_id}")
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    _table([found])
    if found["why"]:
        echo_err(f"its item was refused: {found['why']}")
    return ExitCode.OK


async def _steer(target: Target, schedule_id: str, verb: str) -> int:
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
    """Fire nothing of it until it is resumed."""
    return await _steer(target, schedule_id, "pause")


@schedule.command()
@click.argument("schedule_id", shell_complete=completion.schedule_ids)
@cluster_command
async def resume(target: Target, schedule_id: str) -> int:
    """Fire it again, from its next time on."""
    return await _steer(target, schedule_id, "resume")


@schedule.command()
@click.argument("schedule_id", shell_complete=completion.schedule_ids)
@cluster_command
async def run(target: Target, schedule_id: str) -> int:
    """Add its item now."""
    return await _steer(target, schedule_id, "run")


@schedule.command()
@click.argument("schedule_id", shell_complete=completion.schedule_ids)
@cluster_command
async def delete(target: Target, schedule_id: str) -> int:
    """Forget it; what it has added stays."""
    async with target.client() as client:
        done = (await client.request("DELETE", f"/schedules/{schedule_id}", key=client.new_key())).body
    if target.as_json:
        print_json(done)
    else:
        echo_err(f"{done['schedule_id']} is deleted")
    return ExitCode.OK
