"""Data to stdout, chatter to stderr; plain text where nobody watches."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Any

import yaml
from rich import box
from rich.console import Console
from rich.table import Table
from rich.text import Text

from ringraft.cli.support.form import Form, asked_for, present_form

PLAIN_WIDTH = 10_000
"""Columns where stdout is a file or a pipe: wide enough that nothing is cut."""
COLOUR = re.compile(r"(\x1b\[[0-9;]*m)")
LATE_CONTROLS = {code: f"\\u{code:04x}" for code in range(0x7F, 0xA0)}
"""Control characters that JSON leaves as they are, and some terminals obey."""


def is_terminal() -> bool:
    """Somebody watches stdout."""
    return sys.stdout.isatty()


def data_console() -> Console:
    """stdout. Colours and boxes only on a terminal; NO_COLOR is honoured."""
    return _console(is_terminal(), stderr=False)


def chatter_console() -> Console:
    """stderr."""
    return _console(sys.stderr.isatty(), stderr=True)


def _console(watched: bool, *, stderr: bool) -> Console:
    # What nodes and workers say is text: no markup, no names of emoji.
    width = None if watched and present_form() is not Form.WIDE else PLAIN_WIDTH
    return Console(stderr=stderr, width=width, highlight=False, markup=False, emoji=False, soft_wrap=True)


def plain(text: str, keep: str = "") -> str:
    """``text`` as a terminal may be given it: control characters, but those of ``keep``, are written out.

    Errors and progress come from whatever ran on a worker; raw, they could move the cursor, rename the window
    or forge a line.
    """
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() or one in keep else ascii(one)[1:-1] for one in text)


def log_text(text: str) -> str:
    """A program's output for a terminal: its lines, colours and bars as it wrote them, nothing else."""
    parts = COLOUR.split(text)
    return "".join(part if index % 2 else plain(part, "\n\t\r") for index, part in enumerate(parts))


def tell(text: str = "") -> None:
    """Data for people on stdout, with ``plain`` lines."""
    print(plain(text, "\n\t"), flush=True)


def say(sentence: str) -> None:
    """One line of chatter."""
    print(plain(sentence, "\n\t"), file=sys.stderr, flush=True)


def print_json(value: Any) -> None:
    """One document on stdout: JSON, indented on a terminal, or the same as YAML where ``-o yaml`` asks for it."""
    print(document(value, indent=2 if sys.stdout.isatty() else None), flush=True)


def document(value: Any, indent: int | None = None) -> str:
    """``value`` as ``print_json`` prints it."""
    if present_form() is Form.YAML:
        text: str = yaml.safe_dump(value, sort_keys=False, allow_unicode=True, explicit_start=True)
        return text.removesuffix("\n")
    return json.dumps(value, indent=indent, ensure_ascii=False).translate(LATE_CONTROLS)


def table(columns: Sequence[str], rows: Iterable[Sequence[Any]], *, title: str | None = None) -> Table:
    """A table without lines of its own; None shows as ``-``.

    Columns whose name ends in ``#`` align right, those that begin with ``+`` are for ``-o wide`` only.
    """
    is_wide = present_form() is Form.WIDE
    made = Table(
        box=box.SIMPLE_HEAD if is_terminal() else None,
        title=title, title_justify="left", pad_edge=False, collapse_padding=True, show_header=asked_for().has_headings,
    )  # fmt: skip
    shown = [index for index, column in enumerate(columns) if is_wide or not column.startswith("+")]
    shown = shown[:1] if present_form() is Form.ID else shown
    for column in (columns[index].removeprefix("+") for index in shown):
        made.add_column(column.removesuffix("#"), justify="right" if column.endswith("#") else "left", no_wrap=True)
    for row in rows:
        made.add_row(*(Text("-" if row[index] is None else plain(str(row[index]))) for index in shown))
    return made


def ago(at: str | None) -> str | None:
    """An RFC 3339 time as people say it: ``12 s ago``."""
    if at is None:
        return None
    return f"{span((datetime.now(UTC) - datetime.fromisoformat(at)).total_seconds())} ago"


def span(seconds: float | None) -> str | None:
    """A length of time in its largest fitting unit: ``340 ms``, ``12 s``, ``3 min``, ``2 h``, ``5 d``."""
    if seconds is None:
        return None
    seconds = max(seconds, 0.0)
    if seconds < 1:
        return f"{seconds * 1000:.0f} ms"
    for limit, unit, size in ((120, "s", 1), (7200, "min", 60), (172_800, "h", 3600)):
        if seconds < limit:
            return f"{seconds / size:.0f} {unit}"
    return f"{seconds / 86_400:.0f} d"


def counted(number: int, noun: str) -> str:
    """``1 voter``, ``3 voters``."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def clip(text: str, columns: int) -> str:
    """At most ``columns`` characters; ``…`` stands for what was cut."""
    return text if len(text) <= columns else text[: columns - 1] + "…"
