"""Builds commands that send one request and print its answer."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import click

from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.help import with_examples
from ringraft.cli.support.output import (
    OutputFormat,
    echo,
    echo_err,
    is_terminal,
    output_format,
    print_fields,
    print_json,
    stdout_console,
)
from ringraft.cli.support.tables import Table
from ringraft.cli.support.watch import watchable

Answer = Any
Cell = str | Callable[[Any], Any]
Option = Callable[[Callable[..., Any]], Callable[..., Any]]

COMPLETERS = {"node_id": completion.node_ids, "work_id": completion.work_ids}


@dataclass(frozen=True, slots=True)
class Rows:
    """Describes how to print a list in a JSON response as a table.

    ``member`` is the response's field that holds the list, or empty if the response itself is the list. If the field
    holds a mapping, each value becomes a row and its name becomes the field ``key``.
    """

    member: str
    columns: Mapping[str, Cell]
    """Maps each column heading, with the markers of ``tables.py``, to a field name or a function of the row."""

    def of(self, answer: Answer) -> Table:
        found = answer.get(self.member, ()) if self.member else answer
        if isinstance(found, dict):
            found = [{"key": key, **each} for key, each in found.items()]
        cells = [[row[cell] if isinstance(cell, str) else cell(row) for cell in self.columns.values()] for row in found]
        return Table(tuple(self.columns), cells)


def get_command(
    name: str, path: str, doc: str, *rows: Rows, example: str, options: tuple[Option, ...] = ()
) -> click.Command:
    """A command that prints the answer to ``GET path``: its simple fields as lines, then the tables in ``rows``.

    Each ``{name}`` in the path becomes an argument of the command. The values of ``options`` go into the query.
    """

    async def ask(target: Target, **given: Any) -> int:
        query = {key.removesuffix("_"): str(value) for key, value in given.items() if _is_query(path, key, value)}
        async with target.client() as client:
            answer = await client.get(path.format(**given), params=query)
        show(answer, *rows, as_json=target.as_json)
        return ExitCode.OK

    return _command(name, path, with_examples(doc, example), cluster_command(watchable(ask)), options)


def post_command(
    name: str, path: str, doc: str, message: str, *, example: str, options: tuple[Option, ...] = (), question: str = ""
) -> click.Command:
    """A command that sends its arguments and options as the body of ``POST path``.

    ``message`` is formatted with the answer's fields and printed. ``question`` must be confirmed first, or skipped with
    ``--yes``.
    """

    async def ask(target: Target, yes: bool = False, **given: Any) -> int:
        if question and not yes:
            ask_confirmation(question)
        body = {key: value for key, value in given.items() if _is_query(path, key, value)}
        async with target.client() as client:
            answer = await client.post(path.format(**given), body, key=client.new_key())
        if target.as_json:
            print_json(answer)
        else:
            echo_err(message.format(**answer))
        return ExitCode.OK

    agreed = (click.option("--yes", is_flag=True, help="Do not ask for confirmation."),) if question else ()
    return _command(name, path, with_examples(doc, example), cluster_command(ask), (*options, *agreed))


def ask_confirmation(question: str) -> None:
    """Ask a yes-or-no question and abort on no. Raises UsageError if stdin is not a terminal."""
    if not sys.stdin.isatty():
        raise click.UsageError(f"{question} Pass --yes to confirm without a terminal")
    click.confirm(question, abort=True, err=True)


def _is_query(path: str, key: str, value: Any) -> bool:
    return value is not None and "{" + key + "}" not in path


def _command(name: str, path: str, doc: str, run: Callable[..., Any], options: tuple[Option, ...]) -> click.Command:
    for option in reversed(options):
        run = option(run)
    for argument in reversed(re.findall(r"\{(\w+)\}", path)):
        run = click.argument(argument, shell_complete=COMPLETERS.get(argument))(run)
    return click.command(name, help=doc)(run)


def show(answer: Answer, *rows: Rows, as_json: bool) -> None:
    """Print a response as JSON or YAML, or else as name-value lines followed by tables."""
    if as_json:
        print_json(answer)
        return
    tables = [table for table in (one.of(answer) for one in rows) if table or len(rows) == 1]
    fields = []
    if isinstance(answer, dict) and output_format() is not OutputFormat.ID:
        tabled = {one.member for one in rows}
        fields = list(_flatten({key: value for key, value in answer.items() if key not in tabled}))
        print_fields(fields)
    for index, table in enumerate(tables):
        if is_terminal() and (fields or index):
            echo()
        stdout_console().print(table)


def _flatten(answer: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the fields that have a value. Fields of nested objects are named ``outer.inner``."""
    for name, value in answer.items():
        if isinstance(value, dict):
            yield from _flatten(value, f"{prefix}{name}.")
        elif value not in (None, []):
            yield f"{prefix}{name}", value
