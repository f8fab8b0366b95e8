"""``work add --from``: adds one item for each row of a CSV or JSON Lines file."""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection
from typing import TYPE_CHECKING, Any

import click

from ringraft.base import values
from ringraft.cli.support.exits import CommandFailed, ExitCode, exit_code
from ringraft.cli.support.output import count_bar, echo_err
from ringraft.cli.support.reasons import readable
from ringraft.cli.work.scheduling import FIELDS
from ringraft.client import ApiError, ClientError

if TYPE_CHECKING:
    from ringraft.base.rows import Commas, Rows
    from ringraft.client import Client
    from ringraft.responses.work import Added

COMMAS = click.option(
    "--commas", type=click.Choice(["decimal", "text"]), help="Read a cell such as 0,5 as the number 0.5, or as text."
)
ITEM_FIELDS = frozenset({*FIELDS, "work_type", "config", "gang"})
TEXT_FIELDS = frozenset({"work_id", "work_type", "group", "unique_key", "target_node"})
"""Item fields whose CSV cells stay text, even when they look like numbers."""
LIST_FIELDS = frozenset({"depends_on", "excluded_nodes"})
FAULTS_SHOWN = 10
ITEM_POINTER = re.compile(r"/items/(\d+)/?(.*)")


def read(source: str, commas: Commas | None) -> Rows:
    """The rows of a file. Raises CommandFailed."""
    from ringraft.base.rows import RowsError, read_rows

    try:
        return read_rows(source, commas=commas)
    except RowsError as error:
        raise CommandFailed(ExitCode.USAGE, str(error)) from None


async def add(
    client: Client, source: str, commas: Commas | None, text: Collection[str], defaults: dict[str, Any]
) -> list[Added]:
    """Add an item for each row and return the cluster's responses.

    On an error, the message names the invalid lines and says which rows were already added.
    """
    from ringraft.client.batches import add_items

    table = read(source, commas)
    items = items_of(table, text, defaults)
    added = 0
    with count_bar("adding") as bar:

        def progress(done: int, total: int) -> None:
            nonlocal added
            added = done
            bar(done, total)

        try:
            return await add_items(client, items, progress)
        except ClientError as error:
            raise CommandFailed(exit_code(error), _refusal(error, table, added)) from None


def items_of(table: Rows, text: Collection[str], defaults: dict[str, Any]) -> list[dict[str, Any]]:
    """The item of each row. The CSV columns in ``text`` are not decoded. Raises CommandFailed."""
    for warning in table.warnings:
        echo_err(f"warning: {warning}")
    text = _text_columns(table, text)
    return [
        _item(_typed(row, text) if table.is_csv else row, defaults, f"{table.name}: line {line}")
        for line, row in zip(table.lines, table.rows, strict=True)
    ]


def _typed(row: dict[str, str], text: Collection[str]) -> dict[str, Any]:
    """Decode the cells of a CSV row, except in the columns ``text``. Empty cells are left out."""
    typed: dict[str, Any] = {}
    for column, cell in row.items():
        name = column.lower() if column.lower() in ITEM_FIELDS else column
        if not cell.strip():
            continue
        if name in LIST_FIELDS and not cell.lstrip().startswith("["):
            typed[name] = cell.replace(",", " ").split()
        else:
            typed[name] = cell.strip() if name in TEXT_FIELDS or column in text else values.decoded(cell)
    return typed


def _text_columns(table: Rows, named: Collection[str]) -> set[str]:
    """The columns of a CSV file that stay text: those that the user has ``named``, and those that hold labels."""
    columns = table.rows[0].keys()
    if unknown := [name for name in named if name not in columns or not table.is_csv]:
        has = f"its columns are {', '.join(columns)}" if table.is_csv else "JSON Lines has text in quotes"
        raise CommandFailed(ExitCode.USAGE, f"--text {unknown[0]} is not a CSV column of {table.name}; {has}")
    as_text = set(named)
    for column in columns if table.is_csv else ():
        if column in as_text or column.lower() in ITEM_FIELDS:
            continue
        cells = [row[column] for row in table.rows]
        if values.are_labels(column, cells):
            as_text.add(column)
        elif (cell := values.doubtful(cells)) is not None:
            fix = f"if it is a label, pass --text {shlex.quote(column)}"
            echo_err(f"warning: {table.name}: {cell} in the column {column} is read as the number {float(cell)}; {fix}")
    return as_text


def _item(row: dict[str, Any], defaults: dict[str, Any], where: str) -> dict[str, Any]:
    fields = {name: value for name, value in row.items() if name in ITEM_FIELDS and value is not None}
    if not isinstance(fields.get("config", {}), dict):
        raise CommandFailed(ExitCode.USAGE, f'{where}: config must be a JSON object, such as {{"lr": 0.1}}')
    others = {name: value for name, value in row.items() if name not in ITEM_FIELDS}
    item = defaults | fields | {"config": defaults["config"] | others | fields.get("config", {})}
    if item["work_type"] is None:
        raise CommandFailed(
            ExitCode.USAGE, f"{where} has no work_type; add that column, or name the type as an argument"
        )
    return item


def _refusal(error: ClientError, table: Rows, added: int) -> str:
    """Format a failed batch add, with the file's line numbers in place of positions in the batch."""
    faults = [
        f"{table.name}: line {table.lines[added + int(found[1])]}: {found[2]} {fault['message']}"
        for fault in (error.errors if isinstance(error, ApiError) else ())
        if (found := ITEM_POINTER.fullmatch(fault["pointer"]))
    ]
    outcome = f"the {added} rows before line {table.lines[added]} were added" if added else "nothing was added"
    if error.outcome == "unknown":
        outcome = f"{added} rows were added; some rows from line {table.lines[added]} on may have been added too"
    return readable("\n".join((*(faults[:FAULTS_SHOWN] or [str(error)]), outcome)))
