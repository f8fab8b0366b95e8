"""Declares commands that make one call of the client, and the views of their answers."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import click

from ringraft.cli.support.confirmation import Loss, announce
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.help import with_examples
from ringraft.cli.support.output import (
    OutputFormat,
    echo,
    echo_err,
    is_terminal,
    options,
    output_format,
    print_fields,
    render,
    stdout_console,
)
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.tables import Table, print_table
from ringraft.cli.support.watch import Body, watchable
from ringraft.client.subject import Subject

Answer = Any
Cell = str | Callable[[Any], Any]
Option = Callable[[Callable[..., Any]], Callable[..., Any]]
Method = Callable[..., Awaitable[Answer]]
View = Callable[[Answer], object]

YES = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
DRY_RUN = click.option("--dry-run", is_flag=True, help="Only say what would change.")


@dataclass(frozen=True, slots=True)
class Rows:
    """The view that prints a list in a JSON response as a table.

    ``member`` is the response's field that holds the list, or empty if the response itself is the list. If the field
    holds a mapping, each value becomes a row and its name becomes the field ``key``.
    """

    member: str
    columns: Mapping[str, Cell]
    """Maps each column heading, with the markers of ``tables.py``, to a field name or a function of the row."""
    empty: str | None = None
    """What a terminal gets in place of a table without rows."""

    def __call__(self, answer: Answer) -> None:
        print_table(tuple(self.columns), self.cells(answer), empty=self.empty)

    def cells(self, answer: Answer) -> list[list[Any]]:
        found = answer.get(self.member, ()) if self.member else answer
        if isinstance(found, dict):
            found = [{"key": key, **each} for key, each in found.items()]
        return [[row[cell] if isinstance(cell, str) else cell(row) for cell in self.columns.values()] for row in found]


@dataclass(frozen=True, slots=True)
class Commands:
    """Declares the commands of one class of the client, in ``group`` if there is one.

    A command calls ``method`` with its ``options`` as keyword arguments, and renders the answer.
    """

    subject: type[Subject]
    group: click.Group | None = None

    def read(
        self, name: str, method: Method, doc: str, view: View, *, example: str, options: Sequence[Option] = (),
        can_watch: bool = True,
    ) -> click.Command:  # fmt: skip
        async def ask(target: Target, **given: Any) -> None:
            render(await method(self.subject(target.client), **given), view)

        return self._add(name, with_examples(doc, example), watchable(ask) if can_watch else ask, options)

    def write(
        self, name: str, method: Method, doc: str, message: str | Callable[[Answer], str], *, example: str,
        options: Sequence[Option] = (), loss: Callable[..., Awaitable[Loss]] | None = None,
    ) -> click.Command:  # fmt: skip
        """``message`` may name the options and the answer's fields.

        A command that destroys something has ``loss``, which takes the client and the options.
        """

        async def ask(target: Target, **given: Any) -> None:
            if loss is not None:
                await announce(lambda: loss(target.client, **given))
            answer = await method(self.subject(target.client), **given)
            warn(answer.get("warnings", ()))
            render(
                answer, lambda _: echo_err(message(answer) if callable(message) else message.format_map(given | answer))
            )

        return self._add(name, with_examples(doc, example), ask, options)

    def _add(self, name: str, doc: str, body: Body, own: Sequence[Option]) -> click.Command:
        command = click.command(name, help=doc)(options(own)(cluster_command(body)))
        if self.group is not None:
            self.group.add_command(command)
        return command


def listed(method: Method, *, is_paged: bool = True) -> Method:
    """Give the rows that ``method`` returns the form of their route's answer."""

    async def call(subject: Subject, **given: Any) -> Answer:
        return {"items": await method(subject, **given)} | ({"next_cursor": None} if is_paged else {})

    return call


def fields_and(*rows: Rows) -> View:
    """The view that prints a response's other fields as name-value lines, followed by tables."""
    return lambda answer: _print_all(answer, rows)


def _print_all(answer: Answer, rows: Sequence[Rows]) -> None:
    tables = [table for one in rows if (table := Table(tuple(one.columns), one.cells(answer))) or len(rows) == 1]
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
