"""Parses the YAML of game.yaml into lists, maps and strings, and tolerates common encodings and editor artifacts.

YAML's own typing would turn the argument ``010`` into 8, ``1.10`` into 1.1 and ``no`` into false. Here every scalar
stays a string, and the field that contains it determines its type.
"""

from __future__ import annotations

import re
from typing import Final, TypeAlias

import yaml

from ringraft.base.as_typed import encoding_of
from ringraft.games.command import PLACEHOLDER

VALUES_MAX: Final = 50_000
"""Maximum number of values in one document, with aliases expanded."""
DEPTH_MAX: Final = 16
"""Maximum nesting depth. It also stops the expansion of a recursive alias."""

_OPEN, _CLOSE = "\ufdd0", "\ufdd1"
"""Unicode noncharacters that replace a placeholder's braces during parsing, so that placeholders need no quotes."""
_BRACES: Final = str.maketrans({_OPEN: "{", _CLOSE: "}"})
_LINE_START: Final = re.compile(r"^[ \xa0-]*([\w.][\w.-]*:[ \xa0]*)?")
"""Matches a line's indentation and key, where text copied from a web page often has no-break spaces."""


class Plain(str):
    """A scalar without quotes, which may mean a number, a boolean or null."""

    __slots__ = ()


Value: TypeAlias = "str | list[Value] | dict[str, Value]"


def is_null(value: Value | None) -> bool:
    """Whether a field is absent or left empty."""
    return value is None or (isinstance(value, Plain) and value in ("", "~", "null", "Null", "NULL"))


def read(data: bytes) -> Value:
    """Parse the single YAML document in ``data``. Raises ValueError, which names the problem and its line."""
    text = PLACEHOLDER.sub(rf"{_OPEN}\1{_CLOSE}", _decode(data))
    try:
        roots = [node for node in yaml.compose_all(text, _Loader) if node.value != ""]
    except yaml.MarkedYAMLError as error:
        raise ValueError(_syntax_error(error, text)) from None
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, error.position) + 1
        raise ValueError(f"line {line} has the control character {text[error.position]!r}; remove it") from None
    except RecursionError:
        raise ValueError(f"is nested more than {DEPTH_MAX} levels deep") from None
    if len(roots) > 1:
        raise ValueError(f"a second document starts in line {roots[1].start_mark.line + 1}; a file describes one game")
    return _Tree().value(roots[0], 0) if roots else {}


class _Loader(yaml.SafeLoader):
    """A loader that rejects deeply nested brackets, on which PyYAML's scanner takes quadratic time."""

    def fetch_flow_collection_start(self, TokenClass: type[yaml.Token]) -> None:
        if self.flow_level > DEPTH_MAX:
            raise ValueError(f"line {self.line + 1} is nested more than {DEPTH_MAX} levels deep")
        super().fetch_flow_collection_start(TokenClass)


def _decode(data: bytes) -> str:
    # Invalid bytes are harmless in a comment. _Tree rejects them in a value.
    text = data.decode(encoding_of(data), "replace").lstrip("\ufeff").rstrip("\x1a")
    lines = text.replace("\r\n", "\n").replace("\r", "\n").split("\n")
    return "\n".join(_LINE_START.sub(lambda found: found[0].replace("\xa0", " "), line).rstrip("\t ") for line in lines)


def _syntax_error(error: yaml.MarkedYAMLError, text: str) -> str:
    number = text.count("\n", 0, error.problem_mark.index) if error.problem_mark else 0
    line = text.split("\n")[number]
    start = f" ({error.context} from line {error.context_mark.line + 1})" if error.context_mark else ""
    if "\t" in line:
        fix = "use spaces instead of tabs"
    else:
        fix = "check the indentation and brackets, and put quotes around text that has : , # [ ] { or }"
    return f"line {number + 1} is not valid YAML: {error.problem}{start}; {fix}"


class _Tree:
    """Converts YAML nodes to values, and enforces the limits on depth and count."""

    def __init__(self) -> None:
        self._count = 0

    def value(self, node: yaml.Node, depth: int) -> Value:
        self._count += 1
        if depth > DEPTH_MAX:
            raise ValueError(f"line {node.start_mark.line + 1} is nested more than {DEPTH_MAX} levels deep")
        if self._count > VALUES_MAX:
            raise ValueError(f"has more than {VALUES_MAX} values; keep large data in a file of its own")
        if isinstance(node, yaml.SequenceNode):
            return [self.value(child, depth + 1) for child in node.value]
        if isinstance(node, yaml.MappingNode):
            return self._map(node, depth + 1)
        assert isinstance(node, yaml.ScalarNode)
        if any(char in "\0\ufffd" or "\ud800" <= char <= "\udfff" for char in node.value):
            raise ValueError(f"line {node.start_mark.line + 1} has a character that is not text; save it as UTF-8")
        text: str = node.value.translate(_BRACES)
        return text if node.style else Plain(text)

    def _map(self, node: yaml.MappingNode, depth: int) -> dict[str, Value]:
        merged: dict[str, Value] = {}
        own: dict[str, Value] = {}
        lines: dict[str, int] = {}
        for key_node, value_node in node.value:
            key, value = self.value(key_node, depth), self.value(value_node, depth)
            line = key_node.start_mark.line + 1
            if not isinstance(key, str):
                raise ValueError(f"line {line} has a list or map as a key; put quotes around text that has braces")
            if key in lines:
                raise ValueError(f"{key!r} is in line {lines[key]} and again in line {line}; keep one")
            lines[key] = line
            if key != "<<":
                own[str(key)] = value
                continue
            for source in value if isinstance(value, list) else [value]:
                if not isinstance(source, dict):
                    raise ValueError(f"line {line}: the YAML merge key << takes a map, such as *defaults")
                merged = source | merged
        return merged | own
