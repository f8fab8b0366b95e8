"""Converts values as people type them, in YAML or in a flag, to the JSON types that a schema asks for.

A value that cannot be converted is returned as it is, and the schema then reports it. ``decode_text`` reads the files
that people save.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from typing import Any

from ringraft.base.schema import (
    INTEGER_MAX,
    Array,
    Boolean,
    Choice,
    Either,
    Integer,
    Map,
    Nullable,
    Number,
    Object,
    Schema,
    String,
)

TRUTH_VALUES = dict.fromkeys(("true", "yes", "on", "1"), True) | dict.fromkeys(("false", "no", "off", "0"), False)


class NotTextError(ValueError):
    """A file is not UTF-8. The message follows the file's name, and quotes none of its content."""


def decode_text(data: bytes) -> str:
    """Return the text of a user's file, which is UTF-8 with or without a byte order mark. Raises NotTextError."""
    if b"\0" in data:  # UTF-16 without a byte order mark would pass for UTF-8.
        raise NotTextError("has NUL bytes, so it is UTF-16 or not text; save it as UTF-8")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise NotTextError(f"is not UTF-8 in line {line}; save it as UTF-8") from None


def coerce(schema: Schema, value: Any, is_null: Callable[[Any], bool] = lambda value: False) -> Any:
    """Convert ``value`` to the types of ``schema``.

    An object's fields are put in the schema's order, and those for which ``is_null`` holds are dropped.
    """
    match schema, value:
        case Nullable(of=of), _:
            return coerce(of, value, is_null)
        case Either(options=options), _:
            for option in options:
                value = coerce(option, value, is_null)
        case Integer() | Number(), str() | float():
            return number(value)
        case Boolean(), str() | int():
            return TRUTH_VALUES.get(str(value).strip().lower(), text(value))
        case Array(of=of), str():
            return [coerce(of, part.strip(), is_null) for part in value.split(",")]
        case Array(of=of), list():
            return [coerce(of, each, is_null) for each in value]
        case Map(of=of), Mapping():
            return {text(name): coerce(of, each, is_null) for name, each in value.items()}
        case Object(fields=fields), Mapping():
            given = [name for name in fields if name in value and not is_null(value[name])]
            known = {name: coerce(fields[name].type, value[name], is_null) for name in given}
            return {name: each for name, each in value.items() if name not in fields} | known
        case (String(), _) | (Choice(), str()):
            return text(value)
    return value


def text(value: Any) -> Any:
    """Convert a number or a boolean back to its YAML text. Other values are unchanged."""
    if isinstance(value, int | float):
        return str(value).lower()
    return str(value) if isinstance(value, str) else value


def number(value: Any) -> Any:
    """Convert the text of a finite number. A whole number becomes an int. Other values are unchanged.

    The text is decimal, even with leading zeros, unless it starts with 0x, 0o or 0b.
    """
    parsed = value
    if isinstance(value, str):
        digits = value.strip().replace("_", "")
        base = 0 if digits.lstrip("+-")[:2] in ("0x", "0o", "0b") else 10
        try:
            parsed = int(digits, base) if base == 0 or digits.lstrip("+-").isdecimal() else float(digits)
        except ValueError:
            return str(value)
    if not isinstance(parsed, int | float):
        return parsed
    if not abs(parsed) <= sys.float_info.max:  # Also true of NaN.
        return str(value)
    return int(parsed) if isinstance(parsed, float) and parsed.is_integer() and abs(parsed) <= INTEGER_MAX else parsed
