"""Parses the YAML of game.yaml into lists, maps and strings, with placeholders that need no quotes.

YAML's own typing would turn the argument ``010`` into 8, ``1.10`` into 1.1 and ``no`` into false. Here every scalar
stays a string, and the field that contains it determines its type.
"""

from __future__ import annotations

import json
from typing import Final, TypeAlias

import yaml

from ringraft.base import strict_yaml
from ringraft.games.command import PLACEHOLDER

VALUES_MAX: Final = 50_000
"""Maximum number of values in one document, with aliases expanded."""

_OPEN, _CLOSE = "\ufdd0", "\ufdd1"
"""Unicode noncharacters that replace a placeholder's braces during parsing, so that placeholders need no quotes."""
_BRACES: Final = str.maketrans({_OPEN: "{", _CLOSE: "}"})


class Plain(str):
    """A scalar without quotes, which may mean a number, a boolean or null."""

    __slots__ = ()


Value: TypeAlias = "str | list[Value] | dict[str, Value]"


def is_null(value: Value | None) -> bool:
    """Whether a field is absent or left empty."""
    return value is None or (isinstance(value, Plain) and value in ("", "~", "null", "Null", "NULL"))


def read(data: bytes) -> Value:
    """Parse the single YAML document in ``data``. Raises ValueError, which names the problem and its line."""
    # Workers read stored bundles, which may be in any encoding of the YAML standard, or have tags, or a comment
    # in Latin-1. The loader refuses a replaced byte in a value.
    text = data.decode(json.detect_encoding(data), "replace")
    text = PLACEHOLDER.sub(rf"{_OPEN}\1{_CLOSE}", text)
    root: Value | None = strict_yaml.load(text, _scalar, values_max=VALUES_MAX, ignores_tags=True)
    return {} if root is None else root


def _scalar(node: yaml.ScalarNode) -> str:
    text: str = node.value.translate(_BRACES)
    return text if node.style else Plain(text)
