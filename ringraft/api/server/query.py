"""Parses query strings with the same schemas as bodies, and defines the paging parameters."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

from ringraft.base.schema import (
    FAULTS_MAX,
    Array,
    Boolean,
    Fault,
    Integer,
    Nullable,
    Number,
    Object,
    Schema,
)


def parse_text(schema: Schema, text: str) -> object:
    """Convert a query parameter to the schema's type.

    Text that cannot be converted is returned unchanged, and validation then reports it.
    """
    match schema:
        case Integer():
            return int(text.partition(".")[0]) if re.fullmatch(r"-?[0-9]{1,17}(\.0{1,17})?", text) else text
        case Number():
            if re.fullmatch(r"-?[0-9]{1,17}(\.[0-9]{1,24})?([eE][-+]?[0-9]{1,3})?", text):
                return int(text) if text.lstrip("-").isdigit() else float(text)
            return text
        case Boolean():
            return {"true": True, "1": True, "false": False, "0": False}.get(text, text)
        case Array(of=of):
            return [parse_text(of, part) for part in text.split(",")] if text else []
        case Nullable(of=of):
            return parse_text(of, text)
        case _:
            return text


def parse_query(schema: Object, pairs: Iterable[tuple[str, str]]) -> tuple[dict[str, Any], list[Fault]]:
    """Parse and validate a query string. Returns the values and the faults, whose pointers have the form ``?name``."""
    values: dict[str, Any] = {}
    faults: list[Fault] = []
    for name, text in pairs:
        if name in values:
            faults.append(Fault(f"?{name}", "is given twice"))
            continue
        known = schema.fields.get(name)
        values[name] = text if known is None else parse_text(known.type, text)
    found: list[Fault] = []
    schema.explain(values, "", found)
    faults += [Fault("?" + f.pointer.removeprefix("/"), f.message, f.code) for f in found]
    return values, faults[:FAULTS_MAX]
