"""``ringraft work compare``: a table of items with their parameters and results, best first."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.support import completion, items
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import (
    OutputFormat,
    clip,
    echo_err,
    is_terminal,
    note_limit,
    output_format,
    output_options,
    plural,
    render,
)
from ringraft.cli.support.tables import Heading, print_table
from ringraft.cli.support.watch import watchable
from ringraft.cli.work.compared_rows import ComparedRow, rows_of
from ringraft.client import ApiError, ClientError

if TYPE_CHECKING:
    from ringraft.client import Client
    from ringraft.responses.work import ComparisonTable, WorkItem

TERMINAL_ROWS = 20
"""A terminal gets only the first rows, so that the best one stays on the screen."""
TEXT_CHARS_MAX = 24
"""The longest parameter on a terminal."""
SORT = click.option(
    "--sort",
    metavar="[-]FIELD",
    help="Lowest first, or with - highest first. min.NAME and max.NAME are a metric's lowest and highest value. "
    "Default: the best first, going by names.",
)


@click.command()
@click.argument("work_ids", nargs=-1, metavar="[WORK_ID]…", shell_complete=completion.work_ids)
@click.option("--group", help="All items of this group, also archived ones.")
@SORT
@click.option(
    "--over",
    multiple=True,
    metavar="PARAMETER",
    help="One row for the items that differ only in this parameter, with the mean and the spread. Repeatable.",
)
@click.option("--state", help="Only items in this state, such as completed.")
@click.option("--diverged", is_flag=True, help="Only items with a result or a last metric that is NaN or infinite.")
@click.option("--type", "work_type", help="Only items of this work type.", shell_complete=completion.work_types)
@click.option(
    "--limit", type=click.IntRange(1), help=f"Maximum number of rows. Default: all, but {TERMINAL_ROWS} on a terminal."
)
@cluster_command
@watchable
async def compare(
    target: Target, work_ids: tuple[str, ...], group: str | None, sort: str | None, state: str | None, diverged: bool,
    work_type: str | None, limit: int | None, over: tuple[str, ...],
) -> None:  # fmt: skip
    """Compare the parameters and results of items.

    There is a column for each parameter that varies, each number in the results, and the last value of each metric.
    Failed items follow the others, and NaN and missing values come last.

    \b
    Examples:
      ringraft work compare --group sweep
      ringraft work compare --group sweep --sort min.val_loss
      ringraft work compare --group sweep --over seed
      ringraft work compare --group sweep --sort -accuracy -o csv
    """
    if limit is None and _is_fitted():
        limit = TERMINAL_ROWS
    filters = {"state": state and state.upper(), "work_type": work_type, "diverged": "true" if diverged else None}
    full_ids = [await full_id(target.client, work_id) for work_id in work_ids]
    table = await read(target.client, group, full_ids, {"sort": sort, **filters}, None if over else limit)
    if over:
        _render_means(table, over, limit)
    else:
        render(table, _print_for_people)
    if len(table["items"]) < table["total"] and not _is_fitted():
        note_limit(f"{len(table['items'])} of {plural(table['total'], 'row')}")
    for note in table["notes"]:
        echo_err(f"warning: {note}")


def _render_means(table: ComparisonTable, over: Sequence[str], limit: int | None) -> None:
    from ringraft.cli.work.means import means_of, print_means

    answer = means_of(table, over, _sorted_by(table), limit)
    render(answer, lambda _: print_means(answer, _sorted_by(table)))
    if len(answer["groups"]) < answer["total"]:
        note_limit(f"{len(answer['groups'])} of {plural(answer['total'], 'row')}")
    if _is_fitted():
        echo_err(f"mean ± standard deviation of the completed items over {', '.join(over)}, {describe_order(table)}")


def _print_for_people(table: ComparisonTable) -> None:
    if output_format() is OutputFormat.CSV:
        from ringraft.cli.support.spreadsheet import print_csv

        names = ["work_id", "state", *(column["name"] for column in table["columns"]), "diverged", "error"]
        print_csv(names, (map(row.get, names) for row in table["items"]))
    else:
        _print(table)
        if _is_fitted():
            echo_err(*_summary(table, "--limit shows more").split("\n"))
            if any(column["name"] == "work_type" and column["kind"] == "param" for column in table["columns"]):
                echo_err("the items are of several types; --type chooses one, such as --type training")


async def full_id(client: Client, word: str) -> str:
    """The id of the item that ``word`` names. Raises CommandFailed, with a hint for those who meant a group."""
    try:
        return (await items.read(client, word))["work_id"]
    except ApiError as error:
        if error.code != "not_found":
            raise
        detail = f"{error.detail.rstrip('.')}; for a group, write --group {shlex.quote(word)}"
        raise CommandFailed(ExitCode.NOT_FOUND, detail) from None


async def read(
    client: Client, group: str | None, work_ids: Sequence[str], query: Mapping[str, str | None], limit: int | None
) -> ComparisonTable:
    """The table of a group or of items. Raises UsageError or CommandFailed for a wrong option."""
    from ringraft.client import comparison

    try:
        return await comparison.read_table(client, {**comparison.chosen(group, work_ids), **query}, limit)
    except ValueError as error:
        raise click.UsageError(str(error).replace("a group", "--group")) from None
    except ApiError as error:
        if error.code != "invalid_field":
            raise
        raise CommandFailed(ExitCode.USAGE, error.detail) from None


async def render_outcomes(target: Target, found: Sequence[WorkItem], *, quiet: bool = False) -> ExitCode:
    """Print the items that a command has waited for, and return its exit code."""
    if quiet or not await print_if_comparable(target, found):
        render(items.one_or_all(found), lambda _: items.print_outcomes(found, quiet=quiet))
    return items.exit_code_of(found)


async def print_if_comparable(target: Target, items: Sequence[WorkItem]) -> bool:
    """On a terminal, print several finished items as a comparison. False if they have no numbers to compare."""
    from ringraft.client.comparison import IDS_MAX

    if len(items) < 2 or not _is_fitted() or not output_options().has_headings:
        return False
    groups = {item["group"] for item in items}
    group = groups.pop() if len(groups) == 1 else None
    is_few = len(items) <= IDS_MAX
    if group is None and not is_few:
        return False
    try:
        if is_few:
            table = await read(target.client, None, [item["work_id"] for item in items], {}, TERMINAL_ROWS)
        else:
            table = await read(target.client, group, (), {}, TERMINAL_ROWS)
    except ClientError:  # The caller has the results, and prints them as they are.
        return False
    if not any(column["kind"] == "result" for column in table["columns"]):
        return False
    _print(table)
    echo_err(*_summary(table, "ringraft work compare shows more").split("\n"))
    return True


def _is_fitted() -> bool:
    return is_terminal() and output_format() is OutputFormat.TABLE


def _print(table: ComparisonTable) -> None:
    sorted_by = _sorted_by(table)
    names = [column["name"] for column in table["columns"]]
    numeric = {name for name in names if any(type(row.get(name)) in (int, float) for row in table["items"])}
    same = {name for name in names if len({row.get(name) for row in table["items"]} - {None}) <= 1}
    headings = [
        Heading(name, "!" * (name == sorted_by) + "?" * (name in same) + "#" * (name in numeric)) for name in names
    ]
    show = _rounded if _is_fitted() else lambda value: value
    rows = (
        (row.work_id, row.state, *(show(row.cells.get(name)) for name in names), _note(row)) for row in rows_of(table)
    )
    print_table(("WORK ID", "STATE", *headings, "?NOTE~"), rows, empty="no item matches")


def _note(row: ComparedRow) -> str | None:
    notes = []
    if row.rerun is not None:
        notes.append(f"rerun with other {', '.join(row.rerun['changed'])}" if row.rerun["changed"] else "rerun")
    if row.error or row.diverged:
        notes.append(row.error or "diverged")
    return "; ".join(notes) or None


def _rounded(value: Any) -> Any:
    if isinstance(value, float):
        return f"{value:.6g}"
    return clip(value, TEXT_CHARS_MAX) if isinstance(value, str) else value


def _sorted_by(table: ComparisonTable) -> str | None:
    sort = table["sort"]
    return sort[1:] if sort and sort.startswith(("-", "+")) else sort


def describe_order(table: ComparisonTable) -> str:
    """Such as ``by loss, lowest first``."""
    if table["sort"] is None:
        return "oldest first"
    return f"by {_sorted_by(table)}, {'highest' if table['sort'].startswith('-') else 'lowest'} first"


def _summary(table: ComparisonTable, how_to_see_more: str) -> str:
    counts = ", ".join(f"{count} {state.lower()}" for state, count in table["by_state"].items())
    diverged = f"; {table['diverged']} diverged" if table["diverged"] else ""
    rows = plural(table["total"], "row")
    if len(table["items"]) < table["total"]:
        return f"{len(table['items'])} of {rows}, {describe_order(table)}; {how_to_see_more}\n{counts}{diverged}"
    return f"{rows}, {describe_order(table)}: {counts}{diverged}"
