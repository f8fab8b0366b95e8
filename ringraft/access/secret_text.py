"""Finds a secret's value in what people save or paste: below a comment, in quotes, or as ``NAME=value``.

A message is written to follow a file's name, and never quotes the text.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from ringraft.access.credentials import BOM, COMMENT

PEM_START: Final = "-----BEGIN "
PEM_END: Final = "-----END "
QUOTES: Final = ('""', "''", "``", "\u201c\u201d", "\u2018\u2019")

_ASSIGNMENT: Final = re.compile(
    r"(?:export +|set +|\$env:)?(?P<name>\w(?: *+[\w&])*+)(?P<sign>\s*=\s*| *:\s+)(?P<value>[^=].*)"
)
_VARIABLE: Final = re.compile(r"[A-Z][A-Z0-9_]+|(?i:(.*[_ ])?(api_?key|key|token|secret|password))")
"""A name that is unlikely to be a part of the value, as ``host`` is in ``host=db password=x``."""
_EMPTY_VARIABLE: Final = re.compile(r"(export +)?(?P<name>\w+)\s*[=:]")
_QUOTED_VALUE: Final = re.compile(r"""\s*(?:"([^"\\$]*)"|'([^']*)')(?:\s+#.*)?""")
_SHELL_SIGN: Final = re.compile(r"""["'`\u2018\u201c\\$]""")
_TRAILING_COMMENT: Final = re.compile(r"^(\S+|\".*\"|'.*')\s+#\s.*")


class AmbiguousText(ValueError):
    """The text may be the value, but is more likely a mistake."""


def is_unfinished_pem(text: str) -> bool:
    return text.count(PEM_START) > text.count(PEM_END)


def assigned_value(rest: str) -> str | None:
    """Return the value that follows ``NAME=`` on a line, or None if shells and ``.env`` libraries differ about it."""
    if (quoted := _QUOTED_VALUE.fullmatch(rest)) is not None:
        return quoted[1] or quoted[2] or ""
    value = re.split(r"\s#", rest, maxsplit=1)[0]
    return None if _SHELL_SIGN.search(value) else value.strip()


def value_in(text: str, name: str) -> str:
    """Return the value of the secret ``name``. Several lines that are no comments are one value, such as a PEM key.

    Raises AmbiguousText.
    """
    lines = text.splitlines()
    content = [line for line in (line.strip().lstrip(BOM) for line in lines) if line and not _is_comment(line)]
    if len(text.split()) == 1:  # A password may start with #.
        content = [text]
    if not content:
        raise AmbiguousText("has only a comment; put the value on a line of its own")
    if (assigned := _assigned(content, name)) is not None:
        return assigned
    if len(content) == 1:
        return _unquoted(_TRAILING_COMMENT.sub(r"\1", content[0]))
    if content[0].lstrip("\"'").startswith((PEM_START, "{")):
        value = _unquoted(text[text.index(content[0]) :])
        # OpenSSH refuses a key with white space around its lines.
        return "\n".join(map(str.strip, value.splitlines())) if value.startswith(PEM_START) else value
    if content[-1].startswith(PEM_END):
        return text  # OpenSSL writes attributes above a key, and skips them.
    *titles, last = content
    if re.fullmatch(r"[^\s=]+=*", last) and all(re.fullmatch(r"[^=: ]* [^=:]*|[^=]*:", title) for title in titles):
        raise AmbiguousText("seems to have a title above the value; remove it, or start it with #")
    return text


def _is_comment(line: str) -> bool:
    return COMMENT.match(line) is not None and not line.startswith((PEM_START, PEM_END))


def _assigned(content: Sequence[str], name: str) -> str | None:
    """Return the value that the lines give to ``name``, or None if they are no list of variables."""
    pairs = [one for line in content if (one := _ASSIGNMENT.fullmatch(line))]
    own = {assigned_value(one["sign"].lstrip()[1:] + one["value"]) for one in pairs if one["name"] == name}
    empty = [one["name"] for line in content if (one := _EMPTY_VARIABLE.fullmatch(line))]
    is_list = len(pairs) + len(empty) == len(content)
    if own:
        value = own.pop()
        if own or name in empty or not is_list or value is None:
            raise AmbiguousText(f"sets {name} more than once, or with escapes or other text; give only the value")
        if value.strip():
            return value
        empty.append(name)
    if name in empty:
        raise AmbiguousText(f"has no value on the line of {name}; give only the value")
    is_spaced = len(pairs) == 1 and pairs[0]["sign"] == " = "
    if is_list and (is_spaced or any(_VARIABLE.fullmatch(one["name"]) for one in pairs)):
        raise AmbiguousText(f"has the form NAME=value, but does not set {name}; give only the value")
    return None


def _unquoted(value: str) -> str:
    if len(value) < 2 or value[0] + value[-1] not in QUOTES:
        return value
    if not (inside := value[1:-1].strip()) or value[0] in inside or (value[0] == '"' and "\\" in inside):
        raise AmbiguousText("has quotes around nothing, or around escapes or other quotes; give only the value")
    return inside
