"""``ringraft audit``: the record of who has done what."""

from __future__ import annotations

import click

from ringraft.cli.support.output import ago, note_limit, plural
from ringraft.cli.support.request import Answer, Commands, Rows
from ringraft.client.admin import Admin


@click.group()
def audit() -> None:
    """Read or annotate the audit log.

    The audit log records who has run code, changed a run, steered work or administered the cluster.

    \b
    Examples:
      ringraft audit list
    """


ENTRIES = Rows(
    "items",
    {
        "^WHEN": lambda one: ago(one["at"]),
        "BY": "by",
        "?NODE": "node_id",
        "!ACTION": "action",
        "?EFFECTS": lambda one: ",".join(one.get("effects", ())),
        "DETAIL~": "detail",
        "=+NUMBER#": "number",
    },
    "the audit log is empty",
)


def _print_entries(page: Answer) -> None:
    ENTRIES(page)
    if page.get("next_cursor"):
        note_limit(f"the newest {plural(len(page['items']), 'row')}")


commands = Commands(Admin, audit)
commands.read(
    "list",
    Admin.audit,
    "List the entries, newest first.",
    _print_entries,
    example="audit list --limit 10",
    options=[
        click.option(
            "--limit", type=click.IntRange(1, 1000), default=50, show_default=True, help="Maximum number of entries."
        ),
        click.option("--role", help="Only the entries of this role, such as submitter."),
    ],
)
commands.write(
    "note",
    Admin.note,
    "Add your own entry to the audit log.",
    "added audit entry {number}",
    example="audit note maintenance --detail 'replaced the disk of gpu-1'",
    options=[
        click.argument("action"),
        click.option("--detail", default="", help="A description to store with the entry."),
    ],
)
