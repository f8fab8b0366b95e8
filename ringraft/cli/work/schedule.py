"""``ringraft schedule``: items that the cluster adds periodically."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.support import completion, losses
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.items import parse_pairs
from ringraft.cli.support.output import ago, echo_err, printed, render
from ringraft.cli.support.reasons import readable, warn
from ringraft.cli.support.request import Commands, Rows, listed
from ringraft.client.automation import Schedules
from ringraft.client.fields import fields_of, if_given

if TYPE_CHECKING:
    from ringraft.requests.work import NewWorkItem
    from ringraft.responses.scheduling import Schedule, ScheduleChanged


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
async def create(
    target: Target,
    work_type: str,
    config: tuple[str, ...],
    priority: int | None,
    cron: str | None,
    every_s: float | None,
    **given: Any,
) -> None:
    """Create a schedule and print its id.

    \b
    Examples:
      ringraft schedule create sync --id nightly --cron '0 3 * * *'
      ringraft schedule create selfplay board_type=hex8 --every-s 600
    """
    if (cron is None) == (every_s is None):
        raise CommandFailed(ExitCode.USAGE, "give either --cron or --every-s")
    item = fields_of(lambda: NewWorkItem)(
        work_type=work_type, config=dict(parse_pairs(config)), priority=if_given(priority)
    )
    done = await Schedules(target.client).create(item, cron=cron, every_s=every_s, **given)
    warn(done.get("warnings", ()))
    render(done, printed(done["schedule_id"]), "the schedule already exists" if done["status"] == "exists" else "")


ROWS: Rows[Schedule] = Rows(
    {
        "SCHEDULE": lambda row: row["schedule_id"],
        "TYPE": lambda row: row["item"]["work_type"],
        "WHEN": lambda row: row["cron"] or f"every {row['every_s']} s",
        "?ZONE": lambda row: row["time_zone"],
        "!NEXT": lambda row: "paused" if row["is_paused"] else row["next_at"],
        "LAST": lambda row: ago(row["last_at"]),
        "FIRED#": lambda row: row["counts"]["fired"],
        "?SKIPPED#": lambda row: row["counts"]["skipped"],
        "?MISSED#": lambda row: row["counts"]["missed"],
        "REFUSED#": lambda row: row["counts"]["refused"],
    },
    "no schedules",
)


def _print_one(shown: Schedule) -> None:
    ROWS([shown])
    if shown["why"]:
        echo_err(f"the last item was refused: {readable(shown['why'])}")


def _changed(done: ScheduleChanged) -> str:
    return f"{done['schedule_id']}: {done['status']} {done.get('work_id') or ''}".rstrip()


ID = (click.argument("schedule_id", shell_complete=completion.schedule_ids),)
commands = Commands(Schedules, schedule)
commands.read("list", listed(Schedules.all), "List schedules.", ROWS.items, example="schedule list")
commands.read("show", Schedules.get, "Show a schedule and how often it has fired.", _print_one,
              example="schedule show nightly", options=ID)  # fmt: skip
commands.write("pause", Schedules.pause, "Pause a schedule.", _changed, example="schedule pause nightly", options=ID)
commands.write("resume", Schedules.resume, "Resume a paused schedule at its next due time.", _changed,
               example="schedule resume nightly", options=ID)  # fmt: skip
commands.write("run", Schedules.run, "Add a schedule's item now.", _changed, example="schedule run nightly", options=ID)
commands.write("delete", Schedules.delete, "Delete a schedule; the items that it added remain.",
               lambda done: f"{done['schedule_id']} is deleted", example="schedule delete nightly", options=ID,
               loss=losses.of_schedule)  # fmt: skip
