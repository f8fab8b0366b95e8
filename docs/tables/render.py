"""Turns declarations into Markdown tables."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from ringraft.base.schema import INTEGER_MAX, Field

UNREACHED_MIN = 10**9
"""A bound from here on only keeps a number storable, and is not shown."""


def table(heading: str, columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A section with one table. Raises ValueError for an empty cell."""
    lines = [f"\n## {heading}\n", f"| {' | '.join(columns)} |", "|---" * len(columns) + "|"]
    for row in rows:
        if not all(row):
            raise ValueError(f"{heading}: {row[0]} has no description; add one where it is declared")
        lines.append(f"| {' | '.join(map(cell, row))} |")
    return "\n".join(lines)


def fields(heading: str, declared: Mapping[str, Field], **typed_as: str) -> str:
    """A table of fields. An object without a description of its own is listed by its fields, as ``outer.inner``.

    ``typed_as`` has the values of the fields that are converted before their schema sees them, or checked after it.
    """
    return table(heading, ("Field", "Value", "Meaning"), _field_rows(declared, "", typed_as))


def limits(heading: str, rows: Mapping[str, str]) -> str:
    return table(heading, ("What", "Limit"), rows.items())


def _field_rows(
    declared: Mapping[str, Field], prefix: str, typed_as: Mapping[str, str]
) -> Iterator[tuple[str, str, str]]:
    for name, field in declared.items():
        if not field.doc and hasattr(field.type, "fields"):
            yield from _field_rows(field.type.fields, f"{prefix}{name}.", typed_as)
        else:
            values = typed_as.get(name) or _values(field.type.json_schema())
            yield f"`{prefix}{name}`", f"{values} (required)" if field.required else values, field.doc


def _values(schema: Mapping[str, Any]) -> str:
    """Say in a few words what a JSON Schema accepts."""
    if "enum" in schema:
        return ", ".join(f"`{word}`" for word in schema["enum"])
    if "anyOf" in schema:
        return ", or ".join(dict.fromkeys(_values(one) for one in schema["anyOf"] if one != {"type": "null"}))
    match schema.get("type"):
        case [kind, "null"]:
            return _values({**schema, "type": kind})
        case "integer" | "number":
            return _range(schema)
        case "boolean":
            return "`true`, `false`"
        case "string":
            return f"up to {schema['maxLength']:,} characters" if "maxLength" in schema else "text"
        case "array":
            return f"a list of up to {schema['maxItems']:,}"
        case "object":
            return "a map"
        case _:
            raise ValueError(f"{schema} does not say what the field takes; give that to fields()")


def _range(schema: Mapping[str, Any]) -> str:
    high = schema.get("maximum", schema.get("exclusiveMaximum", INTEGER_MAX))
    if "exclusiveMinimum" in schema:
        low = f"above {schema['exclusiveMinimum']:,.16g}"
        return low if high >= UNREACHED_MIN else f"{low} and up to {high:,.16g}"
    low = f"{schema['minimum']:,.16g}"
    return f"{low} or more" if high >= UNREACHED_MIN else f"{low} to {high:,.16g}"


def size(count: int) -> str:
    """Bytes in the largest unit that divides them, so that a limit is never rounded."""
    for unit, scale in (("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
        if count % scale == 0:
            return f"{count // scale:,} {unit}"
    return f"{count:,} bytes"


def cell(text: str) -> str:
    """Escape text for a table cell."""
    return " ".join(text.split()).replace("|", "\\|")
