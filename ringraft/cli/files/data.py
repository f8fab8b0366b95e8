"""``ringraft data``: lists and pins stored files, and shows their replication."""

from __future__ import annotations

import click

from ringraft.cli.files import check, transfer
from ringraft.cli.support import losses
from ringraft.cli.support.output import ago, echo, echo_err, format_duration, plural, print_ids
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.request import Answer, Commands, Rows, listed
from ringraft.cli.support.sizes import size
from ringraft.cli.support.tables import print_table
from ringraft.client.files import Files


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


def _print_places(found: Answer) -> None:
    print_ids(found["nodes"])
    if found.get("is_in_store"):
        echo("(store)")
    echo_err(f"{size(found['size_bytes'])}{', pinned' if found['is_pinned'] else ''}")


def _print_plan(found: Answer) -> None:
    rows = [("copy", one["sha256"], size(one["size_bytes"]), f"{one['from']} → {one['to']}") for one in found["copies"]]
    rows += [(one["why"], one["sha256"], size(one["size_bytes"]), one["at"]) for one in found["removals"]]
    print_table(("^ACTION", "=!SHA-256", "SIZE#", "NODES"), rows, empty="nothing to copy or remove")
    echo_err(
        f"{found['copies_count']} copies ({size(found['copies_bytes'])}), {found['removals_count']} removals "
        f"({size(found['removals_bytes'])}); {found['lacking']} files have too few copies, "
        f"{found['waiting']} of them cannot be copied now"
    )


def _print_status(found: Answer) -> None:
    rows = (
        (one["node_id"], one["files"], size(one.get("disk_bytes", one["size_bytes"])), size(one["room_bytes"]),
         one.get("room_files"), format_duration(one["told_s"]),
         "down" if not one["is_up"] else "low on space" if one["is_short"] else "ok")
        for one in found["nodes"]
    )  # fmt: skip
    print_table(("NODE", "FILES#", "ON DISK#", "FREE#", "ROOM FOR FILES#", "LAST REPORT#", "STATE"), rows)
    lacking = f"{found['lacking']} with too few copies, {found['coming']} being copied"
    if found["files"] or not found.get("store"):
        echo_err(f"{plural(found['files'], 'file')} on the nodes' disks, {lacking}")
    for problem in (one for one in found.get("problems", ()) if "pool" not in one and "voter" not in one):
        echo_err(f"{problem['detail']}; {problem['fix']}")
    if store := found.get("store"):
        held = (
            "being listed"
            if store["files"] is None
            else f"{plural(store['files'], 'file')}, {size(store['size_bytes'])}"
        )
        backup = f"last backup {ago(store['last_backup']['made_at'])}" if store["last_backup"] else "no backup yet"
        echo_err(f"{store['url']}/{store['folder']}: {held}; {store['unmoved']} wait on the leader's disk; {backup}")
        if store["fault"]:
            echo_err(store["fault"])


def _totals(row: Answer) -> tuple[object, ...]:
    on_disk, freed = row.get("disk_bytes", row["bytes"]), row.get("freed_disk_bytes", row["freed_bytes"])
    return size(row["shared_bytes"]), row["files"], size(on_disk), size(freed)


def _print_usage(answer: Answer) -> None:
    parts = ("games_bytes", "models_bytes", "states_bytes", "records_bytes")
    totals = ("SHARED#", "FILES#", "ON DISK#", "FREED IF DELETED#")
    rows = [(row["run"], *(size(row[name]) for name in parts), *_totals(row)) for row in answer["items"]]
    print_table(("RUN", "GAMES#", "MODELS#", "STATES#", "RECORDS#", *totals), rows, empty="there are no runs")
    if groups := answer.get("groups"):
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


SHA256 = click.argument("sha256")
commands = Commands(Files, data)
commands.read(
    "list", listed(Files.all), "List the files stored on one node.",
    Rows("items", {"SHA-256": "sha256", "SIZE#": lambda one: size(one["size_bytes"])}, "this node stores no files"),
    example="data list --addr 127.0.0.1:8771",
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
commands.write("pin", Files.pin, "Protect a file from garbage collection.", "{sha256} is {status}",
               example="data pin \"$SHA256\" --note 'opening book'",
               options=[SHA256, click.option("--note", help="A description of the file.")])  # fmt: skip
commands.write("unpin", Files.unpin, "Stop keeping a pinned file, upload, model or state.",
               "{sha256} is {status}", example='data unpin "$SHA256"', options=[SHA256],
               loss=losses.of_pin)  # fmt: skip
commands.read(
    "pins", listed(Files.pins), "List the pinned files.",
    Rows("items", {"SHA-256": "sha256", "!NOTE~": "note", "BY": "by", "SINCE": lambda one: ago(one["at"])},
         "no files are pinned"),
    example="data pins",
    options=[click.option("--uploads", is_flag=True, help="Also list the files of 'data put'.")],
)  # fmt: skip
commands.read(
    "plan", Files.plan, "Show which files replication would copy or remove.", _print_plan, example="data plan",
    options=[click.option("--now", is_flag=True, help="Start copying and removing these file replicas now.")],
    can_watch=False,
)  # fmt: skip
commands.read("status", Files.status, "Show file replication and each node's free space.", _print_status,
              example="data status", can_watch=False)  # fmt: skip
