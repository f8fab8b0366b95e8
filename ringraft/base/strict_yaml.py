"""The one YAML loader. It refuses repeated keys, bounds a document, and does not reinterpret values.

YAML 1.1 reads ``022`` as 18, ``1:30`` as 90, ``3.10`` as 3.1 and ``no`` as false. Here such a value stays text, and
``as_typed`` turns it into the type of its field.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

import yaml

from ringraft.base import as_typed

VALUES_MAX: Final = 1_000_000
"""The most values in one document, with aliases expanded. A list of hosts has about twenty for each."""
DEPTH_MAX: Final = 16
"""Maximum nesting depth. It also stops the expansion of a recursive alias."""

Scalar = Callable[[yaml.ScalarNode], Any]

_TAG: Final = "tag:yaml.org,2002:"
_TAGS: Final = frozenset(
    _TAG + kind for kind in ("map", "seq", "str", "null", "bool", "int", "float", "timestamp", "value", "merge")
)
"""The tags that a value has without being given one."""
_LINE_START: Final = re.compile(r"^[ \xa0-]*([\w.][\w.-]*:[ \xa0]*)?")
"""Matches a line's indentation and key, where text copied from a web page often has no-break spaces."""
_NOT_TEXT: Final = re.compile(r"[\0\ufffd\ud800-\udfff]")


def parse_yaml(text: str | bytes) -> Any:
    """Parse settings, a host list or a pool. Raises ValueError, which names the problem and its line.

    A value is a number only if printing that number gives the same text, and a boolean only if it is ``true`` or
    ``false``.
    """
    return load(as_typed.decode_text(text) if isinstance(text, bytes) else text, _typed_scalar)


def _typed_scalar(node: yaml.ScalarNode) -> Any:
    text: str = node.value
    match node.tag.removeprefix(_TAG):
        case "null":
            return None
        case "bool":
            return {"true": True, "false": False}.get(text.lower(), text)
        case "int" | "float" as kind:
            try:
                number = int(text) if kind == "int" else float(text)
            except ValueError:
                return text
            return number if str(number) == text else text
    return text


def load(text: str, scalar: Scalar, *, values_max: int = VALUES_MAX, ignores_tags: bool = False) -> Any:
    """Parse one document into lists, maps, and what ``scalar`` makes of each scalar. None if it is empty.

    Raises ValueError, which names the problem and its line.
    """
    text = _without_editor_artifacts(text)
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
        raise ValueError(f"a second document starts in line {roots[1].start_mark.line + 1}; keep one")
    return _Tree(scalar, values_max, ignores_tags=ignores_tags).value(roots[0], 0) if roots else None


class _Loader(yaml.SafeLoader):
    """A loader that rejects deeply nested brackets, on which PyYAML's scanner takes quadratic time."""

    def fetch_flow_collection_start(self, TokenClass: type[yaml.Token]) -> None:
        if self.flow_level > DEPTH_MAX:
            raise ValueError(f"line {self.line + 1} is nested more than {DEPTH_MAX} levels deep")
        super().fetch_flow_collection_start(TokenClass)


def _without_editor_artifacts(text: str) -> str:
    text = text.lstrip("\ufeff").rstrip("\x1a")
    lines = text.replace("\r\n", "\n").replace("\r", "\n").split("\n")
    return "\n".join(_LINE_START.sub(lambda found: found[0].replace("\xa0", " "), line).rstrip("\t ") for line in lines)


def _syntax_error(error: yaml.MarkedYAMLError, text: str) -> str:
    number = text.count("\n", 0, error.problem_mark.index) if error.problem_mark else 0
    line = text.split("\n")[number]
    start = f" ({error.context} from line {error.context_mark.line + 1})" if error.context_mark else ""
    if "\t" in line:
        fix = "use spaces instead of tabs"
    elif line.startswith("```"):
        fix = "delete the lines with ```, which mark code in Markdown"
    else:
        fix = "check the indentation and brackets, and put quotes around text that has : , # [ ] { or }"
    return f"line {number + 1} is not valid YAML: {error.problem}{start}; {fix}"


class _Tree:
    """Converts YAML nodes to values, and enforces the limits on depth and count."""

    def __init__(self, scalar: Scalar, values_max: int, *, ignores_tags: bool) -> None:
        self._scalar = scalar
        self._values_max = values_max
        self._ignores_tags = ignores_tags
        self._count = 0

    def value(self, node: yaml.Node, depth: int) -> Any:
        self._count += 1
        if depth > DEPTH_MAX:
            raise ValueError(f"line {node.start_mark.line + 1} is nested more than {DEPTH_MAX} levels deep")
        if self._count > self._values_max:
            raise ValueError(f"has more than {self._values_max} values; keep large data in a file of its own")
        if node.tag not in _TAGS and not self._ignores_tags:
            raise ValueError(f"line {node.start_mark.line + 1} has the tag {node.tag}; write the value itself")
        if isinstance(node, yaml.SequenceNode):
            return [self.value(child, depth + 1) for child in node.value]
        if isinstance(node, yaml.MappingNode):
            return self._map(node, depth + 1)
        assert isinstance(node, yaml.ScalarNode)
        if _NOT_TEXT.search(node.value):
            raise ValueError(f"line {node.start_mark.line + 1} has a character that is not text; save it as UTF-8")
        return self._scalar(node)

    def _map(self, node: yaml.MappingNode, depth: int) -> dict[str, Any]:
        merged: dict[str, Any] = {}
        own: dict[str, Any] = {}
        lines: dict[str, int] = {}
        for key_node, value_node in node.value:
            key, value = as_typed.text(self.value(key_node, depth)), self.value(value_node, depth)
            line = key_node.start_mark.line + 1
            if not isinstance(key_node, yaml.ScalarNode):
                raise ValueError(f"line {line} has a list or map as a key; put quotes around text that has braces")
            if key in lines:
                raise ValueError(f"{key!r} is in line {lines[key]} and again in line {line}; keep one")
            lines[key] = line
            if key != "<<":
                own[key] = value
                continue
            for source in value if isinstance(value, list) else [value]:
                if not isinstance(source, dict):
                    raise ValueError(f"line {line}: the YAML merge key << takes a map, such as *defaults")
                merged = source | merged
        return merged | own
