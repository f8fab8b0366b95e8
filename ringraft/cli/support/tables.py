"""Tables that fit the terminal without cutting an id, a state or a heading.

A column is described by its heading and optional markers:

``COUNT#``
    is aligned right.
``ERROR~``
    holds free text. Only such columns are ever shortened.
``!NODE``
    is never hidden. The first column and a column named ``STATE`` need no marker for this.
``?PRIO``
    is hidden before the other columns.
``+CONFIG``
    appears only with ``-o wide`` and ``-o csv``.
``^WHEN``, ``=NODE``
    ``-o id`` prints the first column. If that holds no ids, it is marked ``^``, and another one may be marked ``=``.

When a table is too wide, free text is shortened first. Then whole columns are hidden: empty ones, those marked ``?``,
the others from right to left, and free text last. A line under the table names them. Output to a file or a pipe, and
``-o wide``, is never shortened.

``rich.table`` is not used, because it narrows every column, headings included, and cannot hide one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from ringraft.cli.support.output import (
    OutputFormat,
    echo_err,
    escape_controls,
    is_terminal,
    output_options,
    print_ids,
    stdout_console,
    wants_everything,
)
from ringraft.cli.support.quantity import Quantity
from ringraft.cli.support.spreadsheet import plain_number, print_csv

if TYPE_CHECKING:
    from rich.console import Console, ConsoleOptions
    from rich.segment import Segment

GAP = "  "
EMPTY = "-"
TEXT_WIDTH_MIN = 20
"""Free text is shortened to this width before a column is hidden."""
EXIT_PREFIX = re.compile(r"^(?:.{0,60}? failed with )?exit code \d+: ")
"""Matches the "exit code N: " prefix of a failed program's error. A shortened cell drops it to show the cause."""
STATE_COLOURS = {
    **dict.fromkeys(("COMPLETED", "alive", "up", "ok", "leader"), "green"),
    **dict.fromkeys(("RUNNING", "ASSIGNED", "ACTIVE"), "cyan"),
    **dict.fromkeys(("BLOCKED", "PAUSED", "HELD", "suspect", "unresponsive"), "yellow"),
    **dict.fromkeys(("FAILED", "failed", "dead", "down", "killed"), "red"),
}


class Heading(NamedTuple):
    """A heading with its markers apart, for a name that comes from users and may contain such characters."""

    text: str
    markers: str = ""

    @classmethod
    def of(cls, spec: str | Heading) -> Heading:
        if isinstance(spec, Heading):
            return spec
        text = spec.lstrip("+!?^=").rstrip("#~")
        return cls(text, spec.replace(text, "", 1))


@dataclass(frozen=True, slots=True, eq=False)
class _Column:
    heading: str
    cells: list[str]
    width: int
    """The width that shows the heading and every cell whole."""
    is_number: bool
    is_text: bool
    is_required: bool
    is_minor: bool

    @property
    def is_empty(self) -> bool:
        return all(cell in (EMPTY, "") for cell in self.cells)

    def width_at(self, text_width: int) -> int:
        """The column's width when free text is limited to ``text_width``."""
        return min(self.width, max(text_width, len(self.heading))) if self.is_text else self.width


class Table:
    """A table that the rich library can print. ``None`` is shown as ``-``, and a boolean as ``yes`` or ``no``."""

    def __init__(self, columns: Sequence[str | Heading], rows: Iterable[Sequence[Any]]) -> None:
        options = output_options()
        self._has_headings = options.has_headings
        self._is_csv = options.format is OutputFormat.CSV
        self._rows = list(rows)
        headings = list(map(Heading.of, columns))
        self._ids = self._ids_in(headings) if options.format is OutputFormat.ID else None
        self._columns = [
            self._column(heading, index)
            for index, heading in enumerate(headings)
            if wants_everything() or "+" not in heading.markers
        ]

    def _ids_in(self, headings: Sequence[Heading]) -> list[Any]:
        marked = (index for index, heading in enumerate(headings) if "=" in heading.markers)
        index = next(marked, None if "^" in headings[0].markers else 0)
        return [] if index is None else [row[index] for row in self._rows if row[index] not in (None, "")]

    def __len__(self) -> int:
        return len(self._rows)

    def _column(self, spec: Heading, index: int) -> _Column:
        from rich.cells import cell_len

        heading = escape_controls(spec.text)
        cells = [_cell(row[index], is_text="~" in spec.markers) for row in self._rows]
        return _Column(
            heading,
            cells,
            width=max(map(cell_len, [heading, *cells])),
            is_number="#" in spec.markers,
            is_text="~" in spec.markers,
            is_required=index == 0 or heading == "STATE" or "!" in spec.markers,
            is_minor="?" in spec.markers,
        )

    def _fit(self, width: int) -> dict[_Column, int]:
        """Choose the columns to show and the width of each. Required columns stay even if they overflow."""

        def fits(columns: Sequence[_Column], text_width: int) -> bool:
            return sum(column.width_at(text_width) + len(GAP) for column in columns) - len(GAP) <= width

        shown = list(self._columns)
        optional = [column for column in reversed(shown) if not column.is_required]
        for column in sorted(optional, key=lambda one: (not one.is_empty, not one.is_minor, one.is_text)):
            if fits(shown, TEXT_WIDTH_MIN):
                break
            shown.remove(column)
        # Hiding a wide column can free enough room for a narrow one that was hidden before it.
        for column in reversed(optional):
            if column not in shown and not column.is_empty and fits([*shown, column], TEXT_WIDTH_MIN):
                shown.append(column)
        widest = min(width, max((column.width for column in shown if column.is_text), default=0))
        text_width = next((limit for limit in range(widest, 0, -1) if fits(shown, limit)), 0)
        return {column: column.width_at(text_width) for column in self._columns if column in shown}

    def _print_csv(self) -> None:
        """The numbers of quantities come last, so that the table's own columns keep their places."""
        headings = [column.heading for column in self._columns]
        rows = [
            [plain_number(row[index]) if column.is_number else row[index] for index, column in enumerate(self._columns)]
            for row in self._rows
        ]
        for index, column in enumerate(self._columns):
            cells = [row[index] for row in self._rows]
            numbers = [cell.numbers if isinstance(cell, Quantity) else {} for cell in cells]
            for name in dict.fromkeys(name for of_row in numbers for name in of_row):
                headings.append(f"{column.heading} {name.upper().replace('_', ' ')}")
                for row, of_row in zip(rows, numbers, strict=True):
                    row.append(of_row.get(name))
        print_csv(headings, rows)

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterator[Segment]:
        from rich.segment import Segment
        from rich.style import Style

        if self._is_csv:
            self._print_csv()
            return
        if self._ids is not None:
            print_ids(self._ids)
            return
        widths = self._fit(options.max_width)
        if self._has_headings:
            headings = GAP.join(_pad(column.heading, column, width) for column, width in widths.items())
            yield Segment(headings.rstrip(), Style(bold=True))
            yield Segment.line()
        last = next(reversed(widths))
        for index in range(len(self._rows)):
            for column, width in widths.items():
                cell = _pad(column.cells[index], column, width)
                colour = STATE_COLOURS.get(column.cells[index]) if column.heading == "STATE" else None
                yield Segment(cell.rstrip() if column is last else cell + GAP, Style.parse(colour) if colour else None)
            yield Segment.line()
        hidden = [column.heading for column in self._columns if column not in widths and not column.is_empty]
        if hidden and self._has_headings:
            note = f"(-o wide also shows {', '.join(hidden)})"
            if len(note) > options.max_width:
                note = f"(-o wide shows {len(hidden)} more columns)"
            yield Segment(note, Style(dim=True))
            yield Segment.line()


def _cell(value: Any, *, is_text: bool) -> str:
    if value is None:
        return EMPTY
    if isinstance(value, bool):
        return "yes" if value else "no"
    return escape_controls(" ".join(str(value).split()) if is_text else str(value))


def _pad(text: str, column: _Column, width: int) -> str:
    from rich.cells import cell_len, set_cell_size

    if cell_len(text) > width:
        text = EXIT_PREFIX.sub("", text)
    spare = width - cell_len(text)
    if spare < 0:
        return set_cell_size(text, width - 1) + "…"
    return " " * spare + text if column.is_number else text + " " * spare


def print_table(columns: Sequence[str | Heading], rows: Iterable[Sequence[Any]], *, empty: str | None = None) -> None:
    """Print a table on stdout. If there are no rows, a terminal gets the message ``empty`` instead."""
    table = Table(columns, rows)
    if not table and empty is not None and is_terminal():
        echo_err(empty)
    else:
        stdout_console().print(table)
