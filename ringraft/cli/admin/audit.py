"""``ringraft audit``: the record of who has done what."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from ringraft.cli.support.output import ago, note_limit, plural
from ringraft.cli.support.request import Commands, Rows
from ringraft.client.admin import Admin

if TYPE_CHECKING:
    from ringraft.responses.admin import AuditEntry
    from ringraft.responses.parts import Page


@click.group()
def audit() -> None:
    """Read or annotate the audit log.

    The audit log records who has run code, changed a run, steered work or administered the cluster.

    \b
    Examples:
      ringraft audit list
    """


ENTRIES: Rows[AuditEntry] = Rows(
    {
        "^WHEN": lambda row: ago(row["at"]),
        "BY": lambda row: row["by"],
        "?NODE": lambda row: row["node_id"],
        "!ACTION": lambda row: row["action"],
        "?EFFECTS": lambda row: ",".join(row["effects"]),
        "DETAIL~": lambda row: row["detail"],
        "=+NUMBER#": lambda row: row["number"],
    },
    "the audit log is empty",
)


def _print_entries(page: Page[AuditEntry]) -> None:
    ENTRIES.items(page)
    if page["next_cursor"]:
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
    lambda done: f"added audit entry {done['number']}",
    example="audit note maintenance --detail 'replaced the disk of gpu-1'",
    options=[
        click.argument("action"),
        click.option("--detail", default="", help="A description to store with the entry."),
    ],
)
