"""``-o csv``: rows that a spreadsheet opens without running anything."""

from __future__ import annotations

import csv
import io
import re
import unicodedata
from collections.abc import Iterable, Sequence
from typing import Any, Final

from ringraft.cli.support.output import as_text, escape_controls, output_options

FORMULA_STARTS: Final = ("=", "+", "-", "@")
NEGATIVE: Final = re.compile(r"-([0-9]+|Infinity)")
"""The negative numbers that the API sends as text."""
AFTER_SEMICOLON: Final = re.compile(r"(?<=;)(?=[\s\"]*[-=+@\uff1d\uff0b\uff0d\uff20])")
"""In some languages a spreadsheet splits lines at semicolons, so a cell may begin there."""
FORMATTED_NUMBER: Final = re.compile(r"[-+]?[0-9]{1,18}(,[0-9]{3}){0,6}(\.[0-9]+)?")


def plain_number(value: Any) -> Any:
    """Return a number that was formatted for people, such as ``+1,200``, as a number. Other values stay."""
    if not isinstance(value, str) or not FORMATTED_NUMBER.fullmatch(value):
        return value
    digits = value.replace(",", "")
    return float(digits) if "." in digits else int(digits)


def cell(value: Any) -> str:
    """A value as a cell. Text that a spreadsheet would read as a formula gets an apostrophe before it."""
    if value is None:
        return ""
    if isinstance(value, int | float):
        return repr(value).lower()
    text = AFTER_SEMICOLON.sub("'", escape_controls(as_text(value)))
    is_formula = unicodedata.normalize("NFKC", text).lstrip(' "').startswith(FORMULA_STARTS)
    return f"'{text}" if is_formula and not NEGATIVE.fullmatch(text) else text


def without_guard(text: str) -> str:
    """Return the text of a cell without the apostrophes that ``cell`` has put into it."""
    if "'" not in text:
        return text
    bare = text.replace(";'", ";")
    return next((plain for plain in (bare.removeprefix("'"), bare) if cell(plain) == text), text)


def csv_text(headings: Sequence[str] | None, rows: Iterable[Iterable[Any]]) -> str:
    """Return a table. Numbers keep all their digits, and a missing value is an empty cell."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    if headings is not None:
        writer.writerow(map(cell, headings))
    writer.writerows(map(cell, row) for row in rows)
    return text.getvalue()


def print_csv(headings: Sequence[str], rows: Iterable[Iterable[Any]]) -> None:
    """Print a table on stdout."""
    text = csv_text(headings if output_options().has_headings else None, rows)
    tables = output_options().csv_tables
    if tables is None:
        print(text, end="", flush=True)
    else:
        tables.append(text)
