"""Breaks a message's lines between words, where a terminal would break them at any character.

``textwrap`` is not used, because it would also break a suggested command, and half of one must never be pasted.
"""

from __future__ import annotations

import re
from typing import Final

PROGRAMS: Final = (
    r"(?:bin/)?ringraft(?:-\w+)?|[^ ]*python[\d.]*(?=[ ]-m)|pip|uv|sudo|ssh(?:-\w+)?"
    r"|kubectl|scancel|systemctl|loginctl|chmod|chown|ulimit|useradd"
)
"""The programs whose commands messages suggest without quotation marks."""
UNBREAKABLE: Final = re.compile(
    rf"""
    [ ]* (?:
        [(\[]? `[^`]+` [^ ]*
      | \(? (["']) (?:{PROGRAMS})[ ] .*? \1 [^ ]*
      | \(? (?:{PROGRAMS}) (?: (?<![;,]) (?<!\w[.:)]) [ ] (?: '[^']*' | "[^"]*" | [^ ] )+ )+  # up to its clause's end
      | [^ ]+
    )""",
    re.VERBOSE,
)
"""A command or a word, with the spaces before it."""
TEXT_COLUMNS_MIN: Final = 20
"""With less room beside the indentation, a line is left to the terminal."""


def wrap_line(line: str, columns: int, indent: int) -> list[str]:
    """Break a line, and indent all parts but the first. A word or a command that is too long stays whole.

    The last column stays empty, because ``--watch`` would erase a character there.
    """
    from rich.cells import cell_len

    if cell_len(line) < columns or columns - indent < TEXT_COLUMNS_MIN:
        return [line]
    lines = [""]
    for match in UNBREAKABLE.finditer(line):
        if not lines[-1] or cell_len(lines[-1] + match[0]) < columns:
            lines[-1] += match[0]
        else:
            lines.append(" " * indent + match[0].lstrip(" "))
    return lines
