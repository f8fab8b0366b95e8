"""Command lines of game.yaml: splitting one that is given as a string, and finding and filling its placeholders."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from ringraft.base.schema import shown

PLACEHOLDER: Final = re.compile(r"\{([A-Za-z_][\w.-]*)\}")
_BRACES: Final = re.compile(r"\{\{|\}\}|" + PLACEHOLDER.pattern + r"|\{")
_QUOTED_OR_COMMENT: Final = re.compile(r"""'[^']*'|"(?:\\.|[^"\\])*"|\\.|(?<!\S)#[^\n]*""", re.DOTALL)
_SHELL_SYNTAX: Final = re.compile(r"[|&;<>]+|[`\n]|\$[\w({]+")
_ASSIGNMENT: Final = re.compile(r"[A-Za-z_]\w*=")


def split(text: str) -> list[str]:
    """Split ``text`` into arguments as a shell would.

    Raises ValueError for syntax that needs a shell, such as pipes.
    """
    text = _QUOTED_OR_COMMENT.sub(lambda found: "" if found[0].startswith(("#", "\\\n")) else found[0], text).strip()
    try:
        arguments = shlex.split(text)
    except ValueError as error:
        raise ValueError(f"{shown(text)} cannot be split ({str(error).lower()}); write the command as a list") from None
    if syntax := _SHELL_SYNTAX.search(_QUOTED_OR_COMMENT.sub("_", text)):
        what = "a second line" if syntax[0] == "\n" else repr(syntax[0])
        raise ValueError(
            f"{shown(text)} has {what}, but no shell runs the command; "
            "put pipes, redirections, variables and further commands into a script and write [sh, script.sh]"
        )
    if _ASSIGNMENT.match(text):
        raise ValueError(f"{shown(arguments[0])} sets a variable, but no shell runs the command; move it to env")
    return arguments


def placeholders(argument: str) -> list[str]:
    """Return the names of the placeholders in one argument. Raises ValueError for an unmatched ``{``."""
    matches = list(_BRACES.finditer(argument))
    if any(found[0] == "{" for found in matches):
        raise ValueError(
            f"{shown(argument)} has a {{ that opens no placeholder; write {{{{ and }}}} for literal braces"
        )
    return [found[1] for found in matches if found[1]]


def fill(command: Iterable[str], values: Mapping[str, str | Sequence[str]]) -> list[str]:
    """Return ``command`` with its placeholders filled. Each element of a sequence becomes one argument.

    Values are inserted literally: braces and spaces in them are not interpreted.
    """
    filled: list[str] = []
    for argument in command:
        whole = PLACEHOLDER.fullmatch(argument)
        if whole and not isinstance(values[whole[1]], str):
            filled.extend(values[whole[1]])
        else:
            filled.append(_BRACES.sub(lambda found: str(values[found[1]]) if found[1] else found[0][0], argument))
    return filled
