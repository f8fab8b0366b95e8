"""``ringraft data``: lists and pins stored files, and shows their replication."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from ringraft.cli.files import check, transfer
from ringraft.cli.support import losses
from ringraft.cli.support.output import ago, echo, echo_err, format_duration, plural, print_ids
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.request import Commands, Rows, listed
from ringraft.cli.support.sizes import size
from ringraft.cli.support.tables import print_table
from ringraft.client.files import Files

if TYPE_CHECKING:
    from ringraft.responses.deletion import DataUsage, OwnSpace
    from ringraft.responses.files import File, Pin, PinChanged, SyncPlan, SyncStatus, Whereabouts


@click.group()
def data() -> None:
    """Upload, download and manage files.

    Files are identified by their SHA-256, and are replicated between nodes.

    \b
    Examples:
      ringraft data put model.pt
    """


data.add_command(transfer.put)
data.add_command(transfer.get)
data.add_command(check.check)


def _print_places(places: Whereabouts) -> None:
    print_ids(places["nodes"])
    if places["is_in_store"]:
        echo("(store)")
    echo_err(f"{size(places['size_bytes'])}{', pinned' if places['is_pinned'] else ''}")


def _print_plan(plan: SyncPlan) -> None:
    rows = [("copy", row["sha256"], size(row["size_bytes"]), f"{row['from']} → {row['to']}") for row in plan["copies"]]
    rows += [(row["why"], row["sha256"], size(row["size_bytes"]), row["at"]) for row in plan["removals"]]
    print_table(("^ACTION", "=!SHA-256", "SIZE#", "NODES"), rows, empty="nothing to copy or remove")
    echo_err(
        f"{plan['copies_count']} copies ({size(plan['copies_bytes'])}), {plan['removals_count']} removals "
        f"({size(plan['removals_bytes'])}); {plan['lacking']} files have too few copies, "
        f"{plan['waiting']} of them cannot be copied now"
    )


def _print_status(status: SyncStatus) -> None:
    rows = (
        (row["node_id"], row["files"], size(row.get("disk_bytes", row["size_bytes"])), size(row["room_bytes"]),
         row.get("room_files"), format_duration(row["told_s"]),
         "down" if not row["is_up"] else "low on space" if row["is_short"] else "ok")
        for row in status["nodes"]
    )  # fmt: skip
    print_table(("NODE", "FILES#", "ON DISK#", "FREE#", "ROOM FOR FILES#", "LAST REPORT#", "STATE"), rows)
    lacking = f"{status['lacking']} with too few copies, {status['coming']} being copied"
    if status["files"] or not status["store"]:
        echo_err(f"{plural(status['files'], 'file')} on the nodes' disks, {lacking}")
    for problem in (row for row in status["problems"] if "pool" not in row and "voter" not in row):
        echo_err(f"{problem['detail']}; {problem['fix']}")
    if store := status["store"]:
        held = (
            "being listed"
            if store["files"] is None
            else f"{plural(store['files'], 'file')}, {size(store['size_bytes'] or 0)}"
        )
        backup = f"last backup {ago(store['last_backup']['made_at'])}" if store["last_backup"] else "no backup yet"
        echo_err(f"{store['url']}/{store['folder']}: {held}; {store['unmoved']} wait on the leader's disk; {backup}")
        if store["fault"]:
            echo_err(store["fault"])


def _totals(row: OwnSpace) -> tuple[object, ...]:
    on_disk, freed = row.get("disk_bytes", row["bytes"]), row.get("freed_disk_bytes", row["freed_bytes"])
    return size(row["shared_bytes"]), row["files"], size(on_disk), size(freed)


def _print_usage(answer: DataUsage) -> None:
    totals = ("SHARED#", "FILES#", "ON DISK#", "FREED IF DELETED#")
    rows = []
    for row in answer["items"]:
        parts = row["games_bytes"], row["models_bytes"], row["states_bytes"], row["records_bytes"]
        rows.append((row["run"], *map(size, parts), *_totals(row)))
    print_table(("RUN", "GAMES#", "MODELS#", "STATES#", "RECORDS#", *totals), rows, empty="there are no runs")
    if groups := answer["groups"]:
        echo("")
        print_table(("GROUP", *totals), [(row["group"] or "(none)", *_totals(row)) for row in groups])
    if (unused := answer.get("unused")) and unused["files"]:
        echo_err(f"{size(unused['disk_bytes'])} in {plural(unused['files'], 'file')} belong to no run, job or upload")
    if commands := answer.get("advice"):
        echo_err(f"this frees the most, and asks first: {' && '.join(commands)}", wrap=False)
    warn(answer["warnings"])
    deleted = answer["deleted"]
    if deleted["deleting"]:
        echo_err(f"being deleted: {', '.join(deleted['deleting'])}")
    if deleted["waiting_bytes"]:
        echo_err(
            f"{size(deleted['waiting_bytes'])} of deleted files had not been freed yet when the leader last looked"
        )
    if deleted["dollars"] is not None:
        echo_err(f"the deleted runs had cost ${deleted['dollars']:,.2f}")


def _pin_changed(done: PinChanged) -> str:
    return f"{done['sha256']} is {done['status']}"


FILES: Rows[File] = Rows(
    {"SHA-256": lambda row: row["sha256"], "SIZE#": lambda row: size(row["size_bytes"])}, "this node stores no files"
)
PINS: Rows[Pin] = Rows(
    {
        "SHA-256": lambda row: row["sha256"],
        "!NOTE~": lambda row: row["note"],
        "BY": lambda row: row["by"],
        "SINCE": lambda row: ago(row["at"]),
    },
    "no files are pinned",
)
SHA256 = click.argument("sha256")
commands = Commands(Files, data)
commands.read(
    "list", listed(Files.all), "List the files stored on one node.",
    FILES.items, example="data list --addr 127.0.0.1:8771",
)  # fmt: skip
commands.read(
    "usage",
    Files.usage,
    "Show the space that each run and group takes.\n\nThe sizes are of one copy of each file. SHARED is what something "
    "else refers to or what came from elsewhere, so that 'ringraft delete' frees only the rest. ON DISK and "
    "FREED IF DELETED count whole blocks.",
    _print_usage,
    example="data usage",
)
commands.read("where", Files.where, "List the nodes that have a file.", _print_places, example='data where "$SHA256"',
              options=[SHA256], can_watch=False)  # fmt: skip
commands.write("pin", Files.pin, "Protect a file from garbage collection.", _pin_changed,
               example="data pin \"$SHA256\" --note 'opening book'",
               options=[SHA256, click.option("--note", help="A description of the file.")])  # fmt: skip
commands.write("unpin", Files.unpin, "Stop keeping a pinned file, upload, model or state.",
               _pin_changed, example='data unpin "$SHA256"', options=[SHA256],
               loss=losses.of_pin)  # fmt: skip
commands.read(
    "pins", listed(Files.pins), "List the pinned files.",
    PINS.items, example="data pins",
    options=[click.option("--uploads", is_flag=True, help="Also list the files of 'data put'.")],
)  # fmt: skip
commands.read(
    "plan", Files.plan, "Show which files replication would copy or remove.", _print_plan, example="data plan",
    options=[click.option("--now", is_flag=True, help="Start copying and removing these file replicas now.")],
    can_watch=False,
)  # fmt: skip
commands.read("status", Files.status, "Show file replication and each node's free space.", _print_status,
              example="data status", can_watch=False)  # fmt: skip
