"""Output formats and printing. Results go to stdout; messages and progress go to stderr.

rich and yaml are imported where they are used, because ``--help`` imports this module.
"""

from __future__ import annotations

import io
import json
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, redirect_stdout
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum
from functools import wraps
from typing import TYPE_CHECKING, Any, TypeVar

import click

from ringraft.cli.support.quantity import Quantity
from ringraft.cli.support.wrapping import wrap_line

if TYPE_CHECKING:
    from rich.console import Console
    from rich.progress import Progress

Command = Callable[..., Any]
T = TypeVar("T")

UNLIMITED_WIDTH = 1_000_000
"""The console width for files, pipes and ``-o wide``."""
FIELD_CHARS_MAX = 500
"""The longest value that ``print_fields`` shows whole without ``-o wide``."""
COLOUR = re.compile(r"(\x1b\[[0-9;]*m)")
UNINDENTED_LINE = re.compile(r"\n\S")
C1_CONTROLS = {code: f"\\u{code:04x}" for code in range(0x7F, 0xA0)}
"""DEL and the C1 control characters. JSON does not escape them, but some terminals interpret them."""
ID_FIELDS = ("work_id", "id", "campaign_id", "schedule_id", "token_id", "sha256", "dataset", "name")
"""With ``-o id``, an answer whose views print no id is represented by the first of these fields that it has."""


class OutputFormat(StrEnum):
    """The values of ``-o``."""

    TABLE = "table"
    """Fitted to the terminal."""
    WIDE = "wide"
    """Every column, with nothing shortened."""
    JSON = "json"
    YAML = "yaml"
    ID = "id"
    """Only ids, one a line, for use as the arguments of another command. All else goes to stderr."""
    CSV = "csv"
    """Every column of a command's tables. What it prints beside them goes to stderr."""


@dataclass(slots=True)
class OutputOptions:
    """The output options of the running command. They are stored in the click context."""

    format: OutputFormat = OutputFormat.TABLE
    has_headings: bool = True
    csv_tables: list[str] | None = None
    """While ``render`` runs with ``-o csv``: the tables of its views so far."""
    ids: list[str] | None = None
    """While ``render`` runs with ``-o id``: the ids of its views so far."""

    @property
    def is_document(self) -> bool:
        return self.format in (OutputFormat.JSON, OutputFormat.YAML)


def output_options() -> OutputOptions:
    """The running command's options, or the defaults outside a command."""
    context = click.get_current_context(silent=True)
    return (context.find_object(OutputOptions) if context is not None else None) or OutputOptions()


def output_format() -> OutputFormat:
    return output_options().format


def wants_everything() -> bool:
    """Whether no column may be hidden, and no value shortened."""
    return output_format() in (OutputFormat.WIDE, OutputFormat.CSV)


def wants_csv() -> bool:
    """Whether each number needs a column of its own."""
    return output_format() is OutputFormat.CSV


def wants_ids() -> bool:
    return output_format() is OutputFormat.ID


def wants_document() -> bool:
    """Whether the output is JSON or YAML. Only a command that then asks the cluster for something else needs this."""
    return output_options().is_document


def with_output_options(function: Command) -> Command:
    """Add ``-o``, ``--json`` and ``--no-header``, which ``render`` and the tables obey."""

    @wraps(function)
    def run(output: str | None, is_json: bool, no_header: bool, **given: Any) -> Any:
        if is_json and output not in (None, OutputFormat.JSON):
            raise click.UsageError(f"--json and -o {output} cannot be used together")
        chosen = click.get_current_context().ensure_object(OutputOptions)
        chosen.format = OutputFormat.JSON if is_json else OutputFormat(output or OutputFormat.TABLE)
        chosen.has_headings = not no_header and chosen.format is not OutputFormat.ID
        return function(**given)

    output_option = click.option(
        "-o",
        "--output",
        type=click.Choice([one.value for one in OutputFormat]),
        metavar="FORMAT",
        help="table (default), wide (nothing hidden or shortened), id (only ids), csv, json or yaml.",
    )
    json_option = click.option("--json", "is_json", is_flag=True, help="Same as -o json.")
    header_option = click.option("--no-header", is_flag=True, help="Omit table headings.")
    return output_option(json_option(header_option(run)))


def options(*groups: Sequence[Callable[[Command], Command]]) -> Callable[[Command], Command]:
    """Combine lists of click options into one decorator."""

    def decorate(function: Command) -> Command:
        for option in reversed([option for group in groups for option in group]):
            function = option(function)
        return function

    return decorate


def is_terminal() -> bool:
    """Whether stdout is a terminal."""
    return sys.stdout.isatty()


def stdout_console() -> Console:
    """A console that uses colour only on a terminal, and honours NO_COLOR."""
    return _console(is_terminal(), stderr=False)


def stderr_console() -> Console:
    return _console(sys.stderr.isatty(), stderr=True)


def _console(is_tty: bool, *, stderr: bool) -> Console:
    from rich.console import Console

    width = None if is_tty and output_format() is not OutputFormat.WIDE else UNLIMITED_WIDTH
    # Text from nodes and programs must not be interpreted as rich markup or emoji codes.
    return Console(stderr=stderr, width=width, highlight=False, markup=False, emoji=False, soft_wrap=True)


def escape_controls(text: str, keep: str = "") -> str:
    """Escape the control characters in ``text``, except those in ``keep``.

    Errors and progress come from programs on workers. Unescaped, they could move the cursor, retitle the window or
    forge a line of output.
    """
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() or one in keep else ascii(one)[1:-1] for one in text)


def log_text(text: str) -> str:
    """Make a program's output safe for a terminal, keeping its lines, colours and progress bars."""
    parts = COLOUR.split(text)
    return "".join(part if index % 2 else escape_controls(part, "\n\t\r") for index, part in enumerate(parts))


def fit_line(line: str, *, stderr: bool = False, indent: int = 2, margin: int = 0) -> list[str]:
    """Break a line to the terminal's width, less ``margin``. Files, pipes and ``-o wide`` get it whole.

    Its later parts are indented by ``indent`` more than the line is.
    """
    stream = sys.stderr if stderr else sys.stdout
    # rich replaces the streams while it draws a bar.
    if stream is None or not getattr(stream, "rich_proxied_file", stream).isatty():
        return [line]
    columns = _console(True, stderr=stderr).width - margin
    return wrap_line(line, columns, len(line) - len(line.lstrip(" ")) + indent)


def echo(*lines: str, wrap: bool = True) -> None:
    """Print a result on stdout. Control characters are escaped, so a line break in a field starts no line.

    Turn ``wrap`` off for what is copied or parsed: ids, paths, JSON, a shell's commands and the content of files.
    """
    shown = [escape_controls(line, "\t") for line in lines]
    if wrap:
        shown = [part for line in shown for part in fit_line(line)]
    print("\n".join(shown), flush=True)


def echo_err(*messages: str, wrap: bool = True) -> None:
    """Print messages on stderr, with control characters escaped. Only a message's first line starts at the margin."""
    for message in messages:
        text = escape_controls(message, "\n\t")
        if UNINDENTED_LINE.search(text):
            text = text.replace("\n", "\n  ")
        if wrap:
            text = "\n".join(part for line in text.split("\n") for part in fit_line(line, stderr=True))
        print(f"{text}\n", end="", file=sys.stderr, flush=True)  # A bar is redrawn after each write.


def render(answer: T, *views: str | Callable[[T], object]) -> None:
    """Print a command's answer: as JSON or YAML, or else through each of the ``views``.

    A view is a function that prints the answer for people, or a message for stderr. An empty message is skipped.
    """
    if wants_document():
        print_json(answer)
    elif output_format() is OutputFormat.CSV:
        with _only_tables_on_stdout():
            _show(answer, views)
    elif wants_ids():
        _show_ids(answer, views)
    else:
        _show(answer, views)


def _show_ids(answer: T, views: Iterable[str | Callable[[T], object]]) -> None:
    """Print the ids of the views on stdout, and their other output on stderr."""
    ids: list[str] = []
    output_options().ids = ids
    try:
        with redirect_stdout(sys.stderr):
            _show(answer, views)
    finally:
        output_options().ids = None
    if not ids and isinstance(answer, dict):
        ids = [answer[name] for name in ID_FIELDS if answer.get(name)][:1]
    print_ids(ids)


def print_ids(ids: Iterable[object]) -> None:
    """Print ids, hashes or paths on stdout, one a line. They are all that ``-o id`` prints there."""
    lines = [str(one) for one in ids]
    if (collected := output_options().ids) is not None:
        collected += lines
    elif lines:
        echo(*lines, wrap=False)


@contextmanager
def _only_tables_on_stdout() -> Iterator[None]:
    """Print the block's tables with an empty line between them. If it has any, its other output goes to stderr."""
    tables: list[str] = []
    output_options().csv_tables = tables
    other = io.StringIO()
    try:
        with redirect_stdout(other):
            yield
    finally:
        output_options().csv_tables = None
        print("\n".join(tables), end="", flush=True)
        print(other.getvalue(), end="", file=sys.stderr if tables else sys.stdout, flush=True)


def _show(answer: T, views: Iterable[str | Callable[[T], object]]) -> None:
    for view in views:
        if callable(view):
            view(answer)
        elif view:
            echo_err(view)


def games_in_files(done: Any) -> str:
    return f"{plural(done['games'], 'game')} in {plural(done['files'], 'file')}"


def printed(text: object) -> Callable[[object], None]:
    """The view that prints an id, a hash or a path on stdout."""
    return lambda _: print_ids([text])


def print_json(value: Any) -> None:
    """Print one JSON document, indented on a terminal. With ``-o yaml`` the document is YAML."""
    if output_format() is OutputFormat.YAML:
        import yaml

        text = yaml.safe_dump(value, sort_keys=False, allow_unicode=True, explicit_start=True).removesuffix("\n")
    else:
        text = json.dumps(value, indent=2 if is_terminal() else None, ensure_ascii=False).translate(C1_CONTROLS)
    print(text, flush=True)


def print_fields(fields: Iterable[tuple[str, Any]], *, whole: bool = False) -> None:
    """Print one name and value per line, aligned. Empty values are omitted, and long ones cut unless ``whole``."""
    shown = [(name, as_text(value)) for name, value in fields if value not in (None, "", [], {})]
    width = max((len(name) for name, _ in shown), default=0)
    for name, text in shown:
        if len(text) > FIELD_CHARS_MAX and not whole and output_format() is not OutputFormat.WIDE:
            text = f"{text[:FIELD_CHARS_MAX]}… ({len(text)} characters; -o wide shows all)"
        first, *rest = field_lines(name, text, width + 2)
        echo(f"{name:<{width}}  {first}", *(" " * (width + 2) + line for line in rest), wrap=False)


def field_lines(name: str, text: str, margin: int) -> list[str]:
    """Return the lines of a value that starts at the column ``margin``. A command and JSON are not wrapped."""
    lines = [escape_controls(line, "\t") for line in text.rstrip("\n").split("\n")]
    if name == "command" or text.startswith(('{"', '["', "[{")):
        return lines
    return [part for line in lines for part in fit_line(line, indent=0, margin=margin)]


def as_text(value: Any) -> str:
    """Return a string unchanged, and any other value as JSON."""
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


def ago(at: str | None) -> str | None:
    """Format an RFC 3339 time relative to now: ``12 s ago``. CSV is read later, so it gets the time itself."""
    if (elapsed := age(at)) is None:
        return None
    return at if output_format() is OutputFormat.CSV else f"{elapsed} ago"


def age(at: str | None) -> str | None:
    """Format the time since an RFC 3339 time: ``12 s``. Returns None if the time is unknown."""
    if at is None:
        return None
    return format_duration((datetime.now(UTC) - datetime.fromisoformat(at)).total_seconds())


def format_duration(seconds: float | None) -> str | None:
    """Format a duration in one unit: ``340 ms``, ``12 s``, ``3 min``, ``2 h``, ``5 d``."""
    if seconds is None:
        return None
    seconds = max(seconds, 0.0)
    if seconds < 1:
        return Quantity.of(f"{seconds * 1000:.0f} ms", seconds=seconds)
    for limit, unit, size in ((120, "s", 1), (7200, "min", 60), (172_800, "h", 3600)):
        if seconds < limit:
            return Quantity.of(f"{seconds / size:.0f} {unit}", seconds=seconds)
    return Quantity.of(f"{seconds / 86_400:.0f} d", seconds=seconds)


def plural(number: int, noun: str) -> str:
    """Format a count with its noun: ``1 voter``, ``3 voters``."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def note_limit(rows: str) -> None:
    """Say on stderr that a listing has reached its limit. ``rows`` are those shown: ``the oldest 100 items``."""
    echo_err(f"the list stops at {rows}; raise --limit to see any others")


def clip(text: str, columns: int) -> str:
    """Shorten ``text`` to at most ``columns`` characters, ending in ``…`` if it was longer."""
    return text if len(text) <= columns else text[: columns - 1] + "…"


def can_draw_bar() -> bool:
    """Return whether stderr is a terminal that shows no bar yet. rich replaces ``sys.stderr`` while it draws one."""
    if not sys.stderr.isatty():
        return False
    from rich.file_proxy import FileProxy

    return not isinstance(sys.stderr, FileProxy)


def byte_progress() -> Progress:
    """A progress display for transfers. It is drawn on stderr, and only on a terminal."""
    from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TransferSpeedColumn

    columns = (TextColumn("{task.description}", markup=False), BarColumn(), DownloadColumn(), TransferSpeedColumn())
    return Progress(*columns, console=stderr_console(), transient=True, disable=not stderr_console().is_terminal)


@contextmanager
def transfer_bar(description: str) -> Iterator[Callable[[int, int], None]]:
    """Show one progress bar, and yield the ``progress`` callback for the client's file methods."""
    with byte_progress() as progress:
        task = progress.add_task(escape_controls(description), total=None)
        yield lambda done, total: progress.update(task, completed=done, total=total)


@contextmanager
def count_bar(description: str) -> Iterator[Callable[[int, int], None]]:
    """Show one progress bar that counts items, and yield its ``progress(done, total)`` callback."""
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

    columns = (TextColumn("{task.description}", markup=False), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    with Progress(*columns, console=stderr_console(), transient=True, disable=not sys.stderr.isatty()) as progress:
        task = progress.add_task(escape_controls(description), total=None)
        yield lambda done, total: progress.update(task, completed=done, total=total)
