"""In which form a command answers: tables for people, documents for programs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import wraps
from typing import Any

import click

Command = Callable[..., Any]


class Form(StrEnum):
    """What ``-o`` takes."""

    TABLE = "table"
    """Fits the terminal."""
    WIDE = "wide"
    """Every column, nothing cut."""
    JSON = "json"
    YAML = "yaml"
    ID = "id"
    """What stands first in each row, a line each: the arguments of another command."""


@dataclass(slots=True)
class Asked:
    """The form that was asked for, where all that prints for one command line finds it."""

    form: Form = Form.TABLE
    has_headings: bool = True

    @property
    def is_document(self) -> bool:
        return self.form in (Form.JSON, Form.YAML)


def asked_for() -> Asked:
    """Of the command that runs; a table outside of any."""
    context = click.get_current_context(silent=True)
    return (context.find_object(Asked) if context is not None else None) or Asked()


def present_form() -> Form:
    """The form alone."""
    return asked_for().form


def formed(function: Callable[..., Any]) -> Callable[..., Any]:
    """Offer ``-o`` and ``--json``. ``function`` is told ``as_json``: whether it answers with a document."""

    @wraps(function)
    def run(output: str | None, is_json: bool, no_header: bool, **given: Any) -> Any:
        if is_json and output not in (None, Form.JSON):
            raise click.UsageError(f"--json and -o {output} are two forms; leave one out")
        asked = click.get_current_context().ensure_object(Asked)
        asked.form = Form.JSON if is_json else Form(output or Form.TABLE)
        asked.has_headings = not no_header and asked.form is not Form.ID
        return function(as_json=asked.is_document, **given)

    as_json = click.option("--json", "is_json", is_flag=True, help="The same as -o json.")
    bare = click.option("--no-header", is_flag=True, help="Tables without their headings.")
    return click.option(
        "-o", "--output", type=click.Choice([form.value for form in Form]),
        help="table, which is cut to the terminal, when left out; wide cuts nothing, id has the first column only. "
             "Documents have times in RFC 3339.",
    )(as_json(bare(run)))  # fmt: skip


def options(*given: Sequence[Callable[[Command], Command]]) -> Callable[[Command], Command]:
    """Several lists of options as one decorator."""

    def decorate(function: Command) -> Command:
        for option in reversed([option for several in given for option in several]):
            function = option(function)
        return function

    return decorate
