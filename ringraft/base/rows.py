"""Reads a table from CSV or JSON Lines, as spreadsheets and people save them. ``--each`` and ``--from`` use it.

``csv.Sniffer`` is not used: it guesses from letter frequencies, and splits a file of one column at any character.
"""

from __future__ import annotations

import csv
import io
import json
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import chain, islice
from pathlib import Path
from typing import Any, Final, Literal

from ringraft.base.as_typed import NotTextError, decode_text
from ringraft.base.schema import shown

Commas = Literal["decimal", "text"]
Record = tuple[int, list[str]]
"""The number of a CSV row's first line, and its cells."""

FILE_BYTES_MAX: Final = 64 << 20
ROWS_MAX: Final = 100_000
DELIMITERS: Final = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "bars"}
SAMPLE_ROWS: Final = 50
"""The number of leading rows that are used to detect the delimiter."""
BINARY: Final = {
    b"PK\x03\x04": "a workbook or a zip archive",
    b"\xd0\xcf\x11\xe0": "an Excel workbook",
    b"\x1f\x8b": "compressed with gzip",
    b"\x28\xb5\x2f\xfd": "compressed with zstd",
    **{b"BZh%d1AY&SY" % level: "compressed with bzip2" for level in range(1, 10)},
    b"\xfd7zXZ\0": "compressed with xz",
    b"7z\xbc\xaf\x27\x1c": "a 7z archive",
    b"{\\rtf": "rich text",
}
_SEPARATOR_LINE: Final = re.compile(r'"?sep=([,;\t|])"?[,;\t|]*\n', re.IGNORECASE)
_NUMBER: Final = re.compile(r"[-+]?(\d+([.,]\d*)?|[.,]\d+)([eE][-+]?\d+)?")
_BETWEEN_VALUES: Final = re.compile(r"(?:[\s,\ufeff\x1e]+|(?:#|//)[^\n]*)*")


class RowsError(ValueError):
    """A file cannot be read as a table. The message names the file, the line and the fix."""


@dataclass(slots=True)
class Rows:
    """The rows of a file. The values of a CSV file are strings."""

    name: str
    is_csv: bool = False
    rows: list[dict[str, Any]] = field(default_factory=list)
    lines: list[int] = field(default_factory=list)
    """The line on which each row starts."""
    headers: list[int] = field(default_factory=list)
    """The lines that repeat the header. Each begins another of the files that were joined."""
    warnings: list[str] = field(default_factory=list)


class _SourceFloat(float):
    """A JSON number that keeps its source text, so that ``1e-3`` is passed to a command unchanged."""

    text: str

    @classmethod
    def of(cls, text: str) -> _SourceFloat:
        number = cls(text)
        number.text = text
        return number


def as_argument(value: Any) -> str:
    """A value as a command-line argument: a string as it is, null as an empty argument, anything else as JSON."""
    if isinstance(value, _SourceFloat):
        return value.text
    if isinstance(value, str | Path):
        return str(value)
    return "" if value is None else json.dumps(value, separators=(",", ":"), ensure_ascii=False)


def read_rows(path: str | Path, *, commas: Commas | None = None) -> Rows:
    """Read a file, or standard input for ``-``. Raises RowsError.

    ``commas`` says what a cell such as ``0,5`` means: the number 0.5, or that text. Without it, a file that is
    separated by semicolons or tabs and has such a column is refused.
    """
    name = "standard input" if str(path) == "-" else str(path)
    try:
        if str(path) == "-":
            data = sys.stdin.buffer.read(FILE_BYTES_MAX + 1)
        else:
            with Path(path).open("rb") as file:
                data = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise RowsError(f"{name}: cannot be read: {error.strerror}") from None
    return parse_rows(data, name, commas=commas)


def parse_rows(data: bytes, name: str, *, commas: Commas | None = None) -> Rows:
    """Like ``read_rows``, for the content of the file ``name``. Raises RowsError."""
    table = Rows(name)
    try:
        text, suffix = _decode(data), Path(name).suffix.lower()
        start = text[_skip(text, 0) :]
        is_json = suffix in (".jsonl", ".ndjson", ".json") or re.match(r'(\[\s*)?\{\s*["}]', start) is not None
        table.is_csv = not is_json
        for line, row in _all_rows(_json_rows(text)) if is_json else _csv_rows(text, commas, table):
            table.rows.append(row)
            table.lines.append(line)
        if not table.rows:
            raise RowsError("has no rows" + ("; a CSV file needs a header and a row below it" if table.is_csv else ""))
    except RowsError as error:
        raise RowsError(f"{table.name}: {error}") from None
    table.warnings = [f"{table.name}: {warning}" for warning in table.warnings]
    return table


def _all_rows(rows: Iterator[tuple[int, dict[str, Any]]]) -> list[tuple[int, dict[str, Any]]]:
    """Return the rows with their lines. Raises RowsError if there are too many."""
    first_rows = list(islice(rows, ROWS_MAX + 1))
    if len(first_rows) > ROWS_MAX:
        raise RowsError(f"has more than {ROWS_MAX} rows; split it")
    return first_rows


def _decode(data: bytes) -> str:
    if len(data) > FILE_BYTES_MAX:
        raise RowsError(f"is larger than {FILE_BYTES_MAX >> 20} MiB; split it")
    for signature, kind in BINARY.items():
        if data.startswith(signature):
            raise RowsError(f"is {kind}; save it as CSV or JSON Lines")
    try:
        text = decode_text(data.rstrip(b"\x1a\0"))
    except NotTextError as error:
        raise RowsError(str(error)) from None
    if text.lstrip().startswith("```"):
        raise RowsError("begins with ```, which marks code in Markdown; delete that line and the closing one")
    # Files that were joined have a byte order mark each.
    return re.sub(r"\r+\n|\r", "\n", text).replace("\n\ufeff", "\n").lstrip("\ufeff")


def _skip(text: str, position: int) -> int:
    """Return the next position that is not white space, a comma or a comment."""
    found = _BETWEEN_VALUES.match(text, position)
    assert found is not None
    return found.end()


def _json_rows(text: str) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield the line number and object of each JSON row. Objects may span lines, or be in one top-level array."""
    decoder = json.JSONDecoder(parse_float=_SourceFloat.of, parse_constant=_refuse_constant, object_pairs_hook=_unique)
    position, counted, line = _skip(text, 0), 0, 1
    is_array = text.startswith("[", position) and text.rstrip().endswith("]")
    if is_array and text.startswith(("{", "]"), _skip(text, position + 1)):
        text, position = text.rstrip()[:-1], _skip(text, position + 1)
    while position < len(text):
        line, counted = line + text.count("\n", counted, position), position
        try:
            value, end = decoder.raw_decode(text, position)
        except json.JSONDecodeError as error:
            example = 'write one object per line, such as {"lr": 0.1}'
            raise RowsError(f"line {line} is not JSON ({error.msg}, column {error.colno}); {example}") from None
        except RecursionError:
            raise RowsError(f"line {line} is nested too deeply") from None
        except ValueError as error:
            raise RowsError(f"line {line}: {error}") from None
        if not isinstance(value, dict):
            raise RowsError(f'line {line} is {shown(value)}; write one object per line, such as {{"lr": 0.1}}')
        yield line, value
        position = _skip(text, end)


def _refuse_constant(name: str) -> None:
    raise ValueError(f"{name} is not a valid JSON value; put it in quotes")


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError(f"the key {shown(_repeated([name for name, _ in pairs]))} appears twice; keep one")
    return found


def _repeated(names: list[str]) -> str | None:
    seen: set[str] = set()
    for name in filter(None, names):
        if name in seen:
            return name
        seen.add(name)
    return None


def _csv_rows(text: str, commas: Commas | None, table: Rows) -> Iterator[tuple[int, dict[str, str]]]:
    declared = _SEPARATOR_LINE.match(text)
    text = text if declared is None else "\n" + text[declared.end() :]
    # Leading comments are blanked, not removed, to keep line numbers. "# of games,seed" is a header, not a comment.
    comments = re.match(r"(?:[ \t]*\n|#[^\n]*\n)*", text)
    if comments and not _is_header(comments[0].strip().rpartition("\n")[2], text[comments.end() :]):
        text = "\n" * comments[0].count("\n") + text[comments.end() :]
    delimiter = declared[1] if declared else _delimiter(text)
    records = _records(text, delimiter)
    sample = list(islice(records, SAMPLE_ROWS))
    below_title = _without_title(sample, table)
    if not below_title:
        return
    header_line, header = below_title[0]
    top = [cells for line, cells in sample if line <= header_line]
    body: Iterator[Record] = chain(below_title[1:], records)
    if any(cell.startswith(" ") for cell in header[1:]):
        body = (record for record in _records(text, delimiter, is_spaced=True) if record[0] > header_line)
        header = next(csv.reader([delimiter.join(header)], delimiter=delimiter, skipinitialspace=True))
    if declared:
        top += [cells for _, cells in _records(declared[0], delimiter)]
    rows = _all_rows(_body_rows(body, (header_line, header), top, delimiter, table))
    _read_commas(rows, delimiter, commas)
    table.warnings += _odd_rows(rows)
    yield from rows


def _body_rows(
    body: Iterator[Record], header: Record, top: list[list[str]], delimiter: str, table: Rows
) -> Iterator[tuple[int, dict[str, str]]]:
    """Yield the rows below the header, but no comment, and none of the ``top`` lines, which joined files repeat."""
    header_line, headings = header
    names = _names(header_line, headings)
    is_padded = any(cell.endswith(" ") for cell in headings[:-1])
    repeated = [names, *([cell.strip() for cell in cells] for cells in top)]
    plain_names = list(map(plain_heading, names))
    for line, cells in body:
        stripped = [cell.strip() for cell in cells]
        if stripped in repeated:
            table.headers.append(line)
            continue
        if cells[0].startswith("#") and len(cells) < len(names):
            continue
        may_be_header = len(names) > 1 and plain_heading(cells[0]) in plain_names
        plain_cells = list(map(plain_heading, cells)) if may_be_header else []
        if plain_cells == plain_names:
            table.warnings.append(f"line {line} is ignored, because it repeats the header in another spelling")
            repeated.append(stripped)
            table.headers.append(line)
        elif sorted(plain_cells) == sorted(plain_names):
            raise RowsError(
                f"line {line} is a header with the columns of line {header_line} in another order; "
                "give the joined files one order of columns"
            )
        elif _ends_with_header(stripped, names):
            raise RowsError(
                f"line {line} is a row and a header in one, because a joined file did not end with a newline; "
                "split the line, or join the files with awk 1 FILE…"
            )
        else:
            yield line, _row(line, stripped if is_padded else cells, names, delimiter, header_line)


def _ends_with_header(cells: list[str], names: list[str]) -> bool:
    """Return whether the header follows a row on its line. Their last and first cell then are one."""
    width = len(names)
    return width > 1 and len(cells) == 2 * width - 1 and cells[width:] == names[1:]


@lru_cache(maxsize=1024)
def plain_heading(heading: str) -> str:
    """Return one spelling for ``Player 1``, ``player_1`` and the like."""
    return re.sub(r"[\s_-]", "", heading.lower())


def _is_header(comment: str, rest: str) -> bool:
    """Return True if ``comment``, the last ``#`` line at the top of a CSV file, holds the column names.

    That is assumed if the next row has a number.
    """
    cells = re.split(r"[,;\t|]", rest.partition("\n")[0])
    return bool(comment) and any(_NUMBER.fullmatch(cell.strip()) for cell in cells)


def _records(text: str, delimiter: str, *, is_spaced: bool = False) -> Iterator[Record]:
    """Yield the rows that are not empty."""
    reader = csv.reader(io.StringIO(text), delimiter=delimiter, skipinitialspace=is_spaced, strict=True)
    line = 1
    try:
        for cells in reader:
            if any(cell.strip() for cell in cells):
                yield line, cells
            line = reader.line_num + 1
    except csv.Error as error:
        fix = 'close each quoted cell, and write a quote inside one as ""'
        raise RowsError(f"line {line} is not valid CSV ({error}); {fix}") from None


def _delimiter(text: str) -> str:
    """Detect the delimiter. If several split the header, choose the one that gives all rows the same width."""
    splits, fits, errors = [], [], []
    for delimiter in DELIMITERS:
        try:
            records = _without_title(list(islice(_records(text, delimiter, is_spaced=True), SAMPLE_ROWS)), Rows(""))
        except RowsError:
            if delimiter in text.lstrip().partition("\n")[0]:
                errors.append(delimiter)
            continue
        if records and len(records[0][1]) > 1:
            splits.append(delimiter)
            if len({len(cells) for _, cells in records}) == 1:
                fits.append(delimiter)
    if len(fits) > 1:
        both = " or by ".join(DELIMITERS[delimiter] for delimiter in fits)
        raise RowsError(f"its columns could be separated by {both}; add a first line that says which: sep={fits[0]}")
    return (*fits, *splits, *errors, ",")[0]


def _without_title(records: list[Record], table: Rows) -> list[Record]:
    """Drop the title rows above the header.

    A title row has one filled cell. It is either followed by an empty row, or padded with empty cells by a spreadsheet.
    """
    filled = [[cell for cell in cells if cell.strip()] for _, cells in records]
    first = next((number for number, cells in enumerate(filled) if len(cells) > 1), 0)
    if not first or first == len(filled) - 1 or any(_NUMBER.fullmatch(cell.strip()) for cell in filled[first]):
        return records
    is_set_apart = records[first][0] > records[first - 1][0] + 1
    is_spreadsheet = all(len(cells) == len(records[first][1]) and cells[0].strip() for _, cells in records[:first])
    if not is_set_apart and not is_spreadsheet:
        return records
    table.warnings.append(f"the header is in line {records[first][0]}; the text above it is ignored")
    return records[first:]


def _names(line: int, header: list[str]) -> list[str]:
    names = [cell.strip() for cell in header]
    names[0] = names[0].removeprefix("#").strip() or names[0]
    if number := next((name for name in names if _NUMBER.fullmatch(name)), None):
        raise RowsError(f"line {line} has the number {number} where a column's name should be; add a header line")
    if (twice := _repeated(names)) is not None:
        raise RowsError(f"line {line} names the column {shown(twice)} twice; rename one")
    return names


def _row(line: int, cells: list[str], names: list[str], delimiter: str, header_line: int) -> dict[str, str]:
    width = max(number for number, name in enumerate(names, 1) if name)
    header = f"the header in line {header_line} has {width}"
    if len(cells) < width:
        raise RowsError(f"line {line} has only {len(cells)} column(s), but {header}; fill the row in, or delete it")
    if any(cell.strip() for cell in cells[len(names) :]):
        fix = f"put a cell that contains {DELIMITERS[delimiter]} in quotes, and delete any title above the header"
        raise RowsError(f"line {line} has {len(cells)} columns, but {header}; {fix}")
    # pandas and R write their row numbers into a first column without a name.
    for number, (name, cell) in enumerate(zip(names[1:], cells[1:], strict=False), 2):
        if not name and cell.strip():
            raise RowsError(
                f"line {line} has {shown(cell)} in column {number}, which has no name in line {header_line}; "
                "the header must be one line that names every column, with nothing above it"
            )
    return {name: cell for name, cell in zip(names, cells, strict=False) if name}


def _odd_rows(rows: list[tuple[int, dict[str, str]]]) -> Iterator[str]:
    """Warn of a row of units below the header and a row of totals at the end. Both are read as data."""
    if len(rows) < 3:
        return
    numeric = [name for name in rows[0][1] if all(_NUMBER.fullmatch(row[name]) for _, row in rows[1:])]
    if len(numeric) > 1 and not any(_NUMBER.fullmatch(rows[0][1][name]) for name in numeric):
        yield f"line {rows[0][0]} has no numbers where all other rows do; delete it if it holds units or a header"
    if next(iter(rows[-1][1].values())).strip(" :").lower() in ("total", "totals", "grand total"):
        yield f"line {rows[-1][0]} looks like a row of totals; delete it unless it is meant as an item"


def _read_commas(rows: list[tuple[int, dict[str, str]]], delimiter: str, commas: Commas | None) -> None:
    """Convert or refuse numbers with a decimal comma (``0,5``), which spreadsheets write in many locales."""
    if not rows or commas == "text" or (commas is None and delimiter not in ";\t"):
        return
    for name in rows[0][1]:
        if not all(_NUMBER.fullmatch(row[name].strip()) for _, row in rows if row[name].strip()):
            continue
        for line, row in rows:
            if "," in row[name] and commas is None:
                raise RowsError(
                    f"line {line} has {shown(row[name])} in the column {shown(name)}, which may be a decimal comma or "
                    f"a list; pass --commas decimal to read it as {row[name].replace(',', '.')}, or --commas text "
                    "to keep it as written"
                )
            row[name] = row[name].replace(",", ".")
