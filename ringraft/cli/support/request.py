"""Commands that are one request each: what is asked, and how its answer is shown."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import click

from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import OutputFormat, clip, echo, echo_err, output_format, print_json, stdout_console
from ringraft.cli.support.tables import Table
from ringraft.cli.support.watch import watchable

Answer = Any
Cell = str | Callable[[Any], Any]
Option = Callable[[Callable[..., Any]], Callable[..., Any]]

SHOWN_CHARS_MAX = 300
"""Of one member; -o wide has all."""
COMPLETES = {"node_id": completion.node_ids, "work_id": completion.work_ids}


@dataclass(frozen=True, slots=True)
class Rows:
    """The table of the objects in ``member`` of an answer; of the answer itself when that is empty.

    Where they lie under names, each has its own as ``key``.
    """

    member: str
    columns: Mapping[str, Cell]
    """Heading (as ``output.table`` has them) to a member's name or a function of the row."""

    def of(self, answer: Answer) -> Table:
        found = answer.get(self.member, ()) if self.member else answer
        if isinstance(found, dict):
            found = [{"key": key, **each} for key, each in found.items()]
        cells = [[row[cell] if isinstance(cell, str) else cell(row) for cell in self.columns.values()] for row in found]
        return Table(tuple(self.columns), cells)


def get_command(name: str, path: str, doc: str, *rows: Rows, options: tuple[Option, ...] = ()) -> click.Command:
    """A command that shows what ``GET path`` answers: its plain members as lines, then ``rows``.

    ``{names}`` in the path are arguments of the command; what ``options`` give goes into the query.
    """

    async def ask(target: Target, **said: Any) -> int:
        query = {key.removesuffix("_"): str(value) for key, value in said.items() if _is_query(path, key, value)}
        async with target.client() as client:
            answer = await client.get(path.format(**said), params=query)
        show(answer, *rows, as_json=target.as_json)
        return ExitCode.OK

    return _command(name, path, doc, cluster_command(watchable(ask)), options)


def post_command(
    name: str, path: str, doc: str, says: str, *, options: tuple[Option, ...] = (), asks: str = ""
) -> click.Command:
    """A command that sends its arguments and options as the body of ``POST path`` and ``says`` how it went.

    ``says`` is a format of the answer's members. ``asks``: what a person has to agree to before, or ``--yes`` say.
    """

    async def ask(target: Target, yes: bool = False, **said: Any) -> int:
        if asks and not yes:
            ask_confirmation(asks)
        body = {key: value for key, value in said.items() if _is_query(path, key, value)}
        async with target.client() as client:
            answer = await client.post(path.format(**said), body, key=client.new_key())
        if target.as_json:
            print_json(answer)
        else:
            echo_err(says.format(**answer))
        return ExitCode.OK

    agreed = (click.option("--yes", is_flag=True, help="Do not ask before."),) if asks else ()
    return _command(name, path, doc, cluster_command(ask), (*options, *agreed))


def ask_confirmation(question: str) -> None:
    """Go on only when somebody says yes. Raises UsageError where nobody can be asked."""
    if not sys.stdin.isatty():
        raise click.UsageError(f"{question} Say --yes when nobody can be asked")
    click.confirm(question, abort=True, err=True)


def _is_query(path: str, key: str, value: Any) -> bool:
    return value is not None and "{" + key + "}" not in path


def _command(name: str, path: str, doc: str, run: Callable[..., Any], options: tuple[Option, ...]) -> click.Command:
    for option in reversed(options):
        run = option(run)
    for argument in reversed(re.findall(r"\{(\w+)\}", path)):
        run = click.argument(argument, shell_complete=COMPLETES.get(argument))(run)
    return click.command(name, help=doc)(run)


def show(answer: Answer, *rows: Rows, as_json: bool) -> None:
    """An answer for whoever asked: a document, or lines and tables."""
    if as_json:
        print_json(answer)
        return
    tabled = {one.member for one in rows}
    if isinstance(answer, dict) and output_format() is not OutputFormat.ID:
        for name, value in facts({key: value for key, value in answer.items() if key not in tabled}):
            echo(f"{name:<22} {value if output_format() is OutputFormat.WIDE else clip(value, SHOWN_CHARS_MAX)}")
    for one in rows:
        if one.of(answer) or len(rows) == 1:
            stdout_console().print(one.of(answer))


def facts(answer: Mapping[str, Any], before: str = "") -> Iterator[tuple[str, str]]:
    """Name and value of each plain member, those of objects inside as ``outer.inner``; null and empty ones left out."""
    for name, value in answer.items():
        if isinstance(value, dict):
            yield from facts(value, f"{before}{name}.")
        elif value not in (None, []):
            yield f"{before}{name}", value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
