"""Decodes the values that people type without a type: a CSV file's cells, and ``KEY=VALUE`` arguments.

``1.10`` may be a number or a label, and the number loses its last digit. A column decides that as a whole.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Sequence
from typing import Any, Final

NUMBER: Final = re.compile(r"[-+]?((0|[1-9][0-9]*)(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]+)?")
"""A decimal number. One with leading zeros, such as ``007``, is a label."""
TO_ASCII: Final = str.maketrans({"\N{MINUS SIGN}": "-"} | {chr(ord(one) + 0xFEE0): one for one in "0123456789+-.eE"})
"""The minus sign of typeset text, and the full-width characters of East Asian keyboards."""
VERSION: Final = re.compile(r"[vV][0-9]+(\.[0-9]+)*|[0-9]+(\.[0-9]+){2,}")
AMBIGUOUS: Final = re.compile(r"[1-9][0-9]*\.[1-9][0-9]*0")
"""Looks like a version number, and is another version without its last zero."""
LABEL_NAME: Final = re.compile(r"(.*[^a-z])?(label|name|tag|id|version|release|revision|commit)", re.IGNORECASE)


def number(text: str) -> int | float | None:
    """The number that ``text`` spells. None also for a hash that looks like a huge number."""
    text = text.strip().translate(TO_ASCII)
    if not NUMBER.fullmatch(text) or not math.isfinite(float(text)):
        return None
    if not text.lstrip("+-").isdecimal():
        return float(text)
    return int(text) if abs(int(text)) < 2**63 else None


def decoded(cell: str) -> Any:
    """Decode a cell as a number or as JSON, or return it as text. A spreadsheet's TRUE and FALSE become booleans."""
    if NUMBER.fullmatch(cell.strip().translate(TO_ASCII)):
        return cell if (value := number(cell)) is None else value
    try:
        return json.loads(cell.lower() if cell.strip().lower() in ("true", "false") else cell, parse_constant=str)
    except (ValueError, RecursionError):
        return cell


def are_labels(name: str, cells: Sequence[str]) -> bool:
    """Whether a column must stay text, because numbers would change the spelling of what are evidently labels.

    The evidence is the column's name, a cell such as ``v2`` or ``1.2.3``, or both ``1.1`` and ``1.10``.
    """
    distinct = {cell.strip() for cell in cells}
    changed = [cell for cell in distinct if (value := number(cell)) is not None and str(value) != cell]
    if not changed:
        return False
    if LABEL_NAME.fullmatch(name) or any(map(VERSION.fullmatch, distinct)):
        return True
    return any(AMBIGUOUS.fullmatch(cell) and cell.rstrip("0") in distinct for cell in changed)


def doubtful(cells: Sequence[str]) -> str | None:
    """A cell such as ``1.10`` that may be a label, unless the column is formatted to a fixed number of decimals."""
    distinct = dict.fromkeys(cell.strip() for cell in cells if cell.strip())
    is_formatted = len(distinct) > 1 and len({len(cell.partition(".")[2]) for cell in distinct}) == 1
    return None if is_formatted else next(filter(AMBIGUOUS.fullmatch, distinct), None)
