"""Declarative schemas for JSON values: fast validation, detailed error messages and JSON Schema output.

Requests, settings and game.yaml are all validated here. ``as_typed`` first converts what people type.

``Checker.accepts`` is the hot path and builds no messages. ``Checker.faults`` walks a rejected value again and reports
every fault with a JSON pointer.

Why not msgspec or pydantic? The bounds come from the cluster's limits at run time, and an error must list all faults at
once, with the allowed values and the nearest known field name. msgspec stops at the first fault and accepts duplicate
keys.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, NamedTuple, Protocol

Predicate = Callable[[object], bool]

INTEGER_MAX = 2**53 - 1
"""The largest integer that every JSON parser represents exactly."""

VALUE_REF = "#/components/schemas/Value"
"""The OpenAPI component that ``Anything`` refers to."""

FAULTS_MAX = 100
"""The maximum number of faults in one error."""

SHOWN_CHARS_MAX = 60
"""The maximum length of a value that a message quotes."""

PATTERN_SHOWN_MAX = 40
"""A longer pattern is left out of messages, because it would not help the reader."""

ID_CHARS_MAX = 64
NODE_ID_CHARS_MAX = 48
ID_PATTERN = r"^[A-Za-z0-9][A-Za-z0-9._-]*$"
NAME_CHARS_MAX = 128
NAME_PATTERN = r"^[ -~]+$"


class Fault(NamedTuple):
    """One invalid field. ``code`` is the API error code."""

    pointer: str
    message: str
    code: str = "invalid_field"

    @property
    def path(self) -> str:
        """The pointer as the author of a YAML file would name the field: ``selfplay.requirements.gpu``."""
        names = (name.replace("~1", "/").replace("~0", "~") for name in self.pointer.split("/")[1:])
        return ".".join(name[:ID_CHARS_MAX] for name in names)


class Schema(Protocol):
    """The interface of all schemas. Each one describes and validates one type of JSON value."""

    def predicate(self) -> Predicate:
        """Build the function that validates a value. It is built once and called often."""
        ...

    def explain(self, value: object, pointer: str, faults: list[Fault]) -> None:
        """Append a fault for everything in ``value`` that is invalid."""
        ...

    def json_schema(self) -> dict[str, Any]:
        """The equivalent JSON Schema 2020-12."""
        ...


def shown(value: object) -> str:
    """Quote a value for an error message: shortened, with control characters escaped."""
    text = repr(value)
    return text if len(text) <= SHOWN_CHARS_MAX else text[: SHOWN_CHARS_MAX - 1] + "…"


def escape(name: str) -> str:
    """Escape a key for a JSON pointer (RFC 6901)."""
    return name.replace("~", "~0").replace("/", "~1")


def nearest(name: str, names: Iterable[str], *, likeness: float = 0.6) -> str | None:
    """The known name closest to ``name``, if its similarity (0 to 1) is at least ``likeness``."""
    name, names = name[:ID_CHARS_MAX], list(names)
    words = sorted(name.split("_"))
    # The same words in another order are closer than any typo: ``max_machines``.
    found = [one for one in names if sorted(one.split("_")) == words and name not in names]
    found = found or difflib.get_close_matches(name, names, n=1, cutoff=likeness)
    return found[0] if found else None


_KINDS = {bool: "a boolean", int: "a number", float: "a number", str: "a string", list: "an array", dict: "an object"}


def kind(value: object) -> str:
    """The JSON type of ``value``, with its article."""
    return "null" if value is None else _KINDS.get(str if isinstance(value, str) else type(value), "a binary value")


def _wrong_type(pointer: str, what: str, value: object) -> Fault:
    return Fault(pointer, f"must be {what}, not {kind(value)}" + ("" if value is None else f" ({shown(value)})"))


def _digits(bound: float) -> str:
    return f"{bound:.0f}" if abs(bound) <= INTEGER_MAX and bound == int(bound) else f"{bound:g}"


@dataclass(frozen=True, slots=True)
class String:
    """A string of ``min_chars`` to ``max_chars`` characters that fully matches ``pattern``."""

    max_chars: int
    min_chars: int = 0
    pattern: str | None = None
    what: str = "a string"
    format: str | None = None
    parse: Callable[[str], object] | None = None
    """An optional parser that returns None for an invalid string."""

    def predicate(self) -> Predicate:
        low, high, parse = self.min_chars, self.max_chars, self.parse
        if self.pattern is not None:
            match = re.compile(self.pattern.removesuffix("$") + r"\Z").match
            return lambda v: type(v) is str and low <= len(v) <= high and match(v) is not None
        if parse is not None:
            return lambda v: type(v) is str and low <= len(v) <= high and parse(v) is not None
        return lambda v: type(v) is str and low <= len(v) <= high

    def explain(self, value: object, pointer: str, faults: list[Fault]) -> None:
        if type(value) is not str:
            faults.append(_wrong_type(pointer, self.what, value))
        elif len(value) != self.min_chars == self.max_chars and self.pattern:
            faults.append(Fault(pointer, f"{shown(value)} is not {self.what}"))
        elif len(value) > self.max_chars:
            faults.append(Fault(pointer, f"has {len(value)} characters, the maximum is {self.max_chars}"))
        elif len(value) < self.min_chars:
            faults.append(Fault(pointer, f"has {len(value)} characters, the minimum is {self.min_chars}"))
        elif not self.predicate()(value):
            form = f" (it must match {self.pattern})" if 0 < len(self.pattern or "") <= PATTERN_SHOWN_MAX else ""
            if self.pattern == ID_PATTERN:
                form = "; use only letters, digits, '.', '_' and '-', and begin with a letter or a digit"
            faults.append(Fault(pointer, f"{shown(value)} is not {self.what}{form}"))

    def json_schema(self) -> dict[str, Any]:
        out: dict[str, Any] = {"type": "string", "maxLength": self.max_chars}
        if self.min_chars:
            out["minLength"] = self.min_chars
        if self.pattern:
            out["pattern"] = self.pattern
        if self.format:
            out["format"] = self.format
        return out


@dataclass(frozen=True, slots=True)
class Integer:
    """An integer from ``minimum`` to ``maximum``. Booleans and the float 3.0 are rejected."""

    minimum: int = 0
    maximum: int = INTEGER_MAX

    def predicate(self) -> Predicate:
        low, high = self.minimum, self.maximum
        return lambda v: type(v) is int and low <= v <= high

    def explain(self, value: object, pointer: str, faults: list[Fault]) -> None:
        if type(value) is not int:
            faults.append(_wrong_type(pointer, "an integer", value))
        elif not self.minimum <= value <= self.maximum:
            faults.append(Fault(pointer, f"is {shown(value)}, expected {self.minimum} to {self.maximum}"))

    def json_schema(self) -> dict[str, Any]:
        return {"type": "integer", "minimum": self.minimum, "maximum": self.maximum}


@dataclass(frozen=True, slots=True)
class Number:
    """A finite number from ``minimum`` to ``maximum``. ``above`` excludes the minimum."""

    minimum: float = 0
    maximum: float = float(INTEGER_MAX)
    above: bool = False

    def predicate(self) -> Predicate:
        low, high, above = self.minimum, self.maximum, self.above

        def accepts(v: object) -> bool:
            if type(v) is not int and type(v) is not float:
                return False
            return low <= v <= high and not (above and v == low)

        return accepts

    def explain(self, value: object, pointer: str, faults: list[Fault]) -> None:
        if type(value) is not int and type(value) is not float:
            faults.append(_wrong_type(pointer, "a number", value))
        elif not self.predicate()(value):
            low = f"{'above' if self.above else 'from'} {_digits(self.minimum)}"
            faults.append(Fault(pointer, f"is {shown(value)}, expected a number {low} to {_digits(self.maximum)}"))

    def json_schema(self) -> dict[str, Any]:
        low = "exclusiveMinimum" if self.above else "minimum"
        return {"type": "number", low: self.minimum, "maximum": self.maximum}


@dataclass(frozen=True, slots=True)
class Boolean:
    """true or false, never 0 or 1."""

    def predicate(self) -> Predicate:
        return lambda v: v is True or v is False

    def explain(self, value: object, pointer: str, faults: list[Fault]) -> None:
        if value is not True and value is not False:
            faults.append(Fault(pointer, f"must be true or false, not {shown(value)}"))

    def json_schema(self) -> dict[str, Any]:
        return {"type": "boolean"}


@dataclass(frozen=True, slots=True)
class Choice:
    """A string enum."""

    words: tuple[str, ...]

    def predicate(self) -> Predicate:
        words = frozenset(self.words)
        return lambda v: type(v) is str and v in words

    def explain(self, value: object, pointer: str, faults: list[Fault]) -> None:
        if type(value) is not str or value not in self.words:
            near = nearest(value, self.words) if isinstance(value, str) else None
            hint = f"; did you mean {str(near)!r}?" if near else ""
            faults.append(Fault(pointer, f"{shown(value)} is not one of {', '.join(self.words)}{hint}"))

    def json_schema(self) -> dict[str, Any]:
        return {"type": "string", "enum": list(self.words)}


@dataclass(frozen=True, slots=True)
class Anything:
    """Any JSON value."""

    def predicate(self) -> Predicate:
        return lambda v: True

    def explain(self, value: object, pointer: str, faults: list[Fault]) -> None:
        return

    def json_schema(self) -> dict[str, Any]:
        return {"$ref": VALUE_REF}


@dataclass(frozen=True, slots=True)
class Nullable:
    """A value of the type ``of``, or null. Null means the same as omitting the field."""

    of: Schema

    def predicate(self) -> Predicate:
        inner = self.of.predicate()
        return lambda v: v is None or inner(v)

    def explain(self, value: object, pointer: str, faults: list[Fault]) -> None:
        if value is not None:
            self.of.explain(value, pointer, faults)

    def json_schema(self) -> dict[str, Any]:
        inner = self.of.json_schema()
        if isinstance(inner.get("type"), str) and "enum" not in inner:
            return {**inner, "type": [inner["type"], "null"]}
        return {"anyOf": [inner, {"type": "null"}]}


@dataclass(frozen=True, slots=True)
class Either:
    """One of several types. Faults are reported for the option whose JSON type matches."""

    options: tuple[Schema, ...]
    what: str

    def predicate(self) -> Predicate:
        inner = tuple(option.predicate() for option in self.options)
        return lambda v: any(accepts(v) for accepts in inner)

    def explain(self, value: object, pointer: str, faults: list[Fault]) -> None:
        if self.predicate()(value):
            return
        for option in self.options:
            own: list[Fault] = []
            option.explain(value, pointer, own)
            if own and not any(f.pointer == pointer and f.message.startswith("must be ") for f in own):
                faults.extend(own)
                return
        faults.append(_wrong_type(pointer, self.what, value))

    def json_schema(self) -> dict[str, Any]:
        return {"anyOf": [option.json_schema() for option in self.options]}


@dataclass(frozen=True, slots=True)
class Array:
    """``min_items`` to ``max_items`` values of one type. ``unique`` forbids duplicate strings or numbers."""

    of: Schema
    max_items: int
    min_items: int = 0
    unique: bool = False

    def predicate(self) -> Predicate:
        inner, low, high, unique = self.of.predicate(), self.min_items, self.max_items, self.unique

        def accepts(v: object) -> bool:
            if type(v) is not list or not low <= len(v) <= high:
                return False
            if unique and len(set(map(repr, v))) < len(v):
                return False
            # A generator for all() would cost more than the checks.
            for item in v:
                if not inner(item):
                    return False
            return True

        return accepts

    def explain(self, value: object, pointer: str, faults: list[Fault]) -> None:
        if type(value) is not list:
            faults.append(_wrong_type(pointer, "an array", value))
            return
        if not self.min_items <= len(value) <= self.max_items:
            faults.append(Fault(pointer, f"has {len(value)} elements, expected {self.min_items} to {self.max_items}"))
        for i, item in enumerate(value[: self.max_items]):
            if len(faults) >= FAULTS_MAX:
                return
            self.of.explain(item, f"{pointer}/{i}", faults)
            if self.unique and item in value[:i]:
                faults.append(Fault(f"{pointer}/{i}", f"{shown(item)} is a duplicate"))

    def json_schema(self) -> dict[str, Any]:
        out: dict[str, Any] = {"type": "array", "items": self.of.json_schema(), "maxItems": self.max_items}
        if self.min_items:
            out["minItems"] = self.min_items
        if self.unique:
            out["uniqueItems"] = True
        return out


@dataclass(frozen=True, slots=True)
class Map:
    """An object with arbitrary keys of the type ``name``, and values of one type."""

    of: Schema
    max_items: int
    name: Schema = field(default_factory=lambda: String(NAME_CHARS_MAX))

    def predicate(self) -> Predicate:
        inner, names, high = self.of.predicate(), self.name.predicate(), self.max_items
        return lambda v: type(v) is dict and len(v) <= high and all(names(k) and inner(item) for k, item in v.items())

    def explain(self, value: object, pointer: str, faults: list[Fault]) -> None:
        if type(value) is not dict:
            faults.append(_wrong_type(pointer, "an object", value))
            return
        if len(value) > self.max_items:
            faults.append(Fault(pointer, f"has {len(value)} keys, the maximum is {self.max_items}"))
        for name, item in list(value.items())[: self.max_items]:
            self.name.explain(name, f"{pointer}/{escape(name)}", faults)
            self.of.explain(item, f"{pointer}/{escape(name)}", faults)

    def json_schema(self) -> dict[str, Any]:
        return {
            "type": "object",
            "additionalProperties": self.of.json_schema(),
            "propertyNames": self.name.json_schema(),
            "maxProperties": self.max_items,
        }


@dataclass(frozen=True, slots=True)
class Field:
    """One field of an ``Object``.

    ``missing_code`` is the error code if a required field is absent. ``refers`` marks a field whose validity a schema
    cannot express, such as a reference to an existing item; see ``Object.json_schema``.
    """

    type: Schema
    doc: str = ""
    required: bool = False
    missing_code: str = "invalid_field"
    refers: bool = False
    always_valid: Schema | None = None
    """For a field with ``refers``: the type of the values that are valid in every cluster. The JSON Schema uses it."""
    fix: str = ""
    """The next step, which is appended to the field's faults. The fields of a nested object give their own."""

    def advised(self, fault: Fault, at: str) -> Fault:
        """Append ``fix`` to a fault of this field, whose pointer is ``at``."""
        is_own = fault.pointer == at or not isinstance(self.type, Object)
        return fault._replace(message=f"{fault.message}; {self.fix}") if self.fix and is_own else fault


@dataclass(frozen=True, slots=True)
class Object:
    """An object with known fields. ``open`` also accepts others, except those in ``refused`` (name: message)."""

    fields: Mapping[str, Field]
    open: bool = False
    refused: Mapping[str, str] = field(default_factory=dict)
    one_of: tuple[str, ...] = ()
    """Exactly one of these fields must be present."""

    def predicate(self) -> Predicate:
        checks = {name: f.type.predicate() for name, f in self.fields.items()}
        find = checks.get
        required = frozenset(name for name, f in self.fields.items() if f.required)
        is_open, refused, one_of = self.open, frozenset(self.refused), self.one_of

        def accepts(v: object) -> bool:
            if type(v) is not dict:
                return False
            for name, item in v.items():
                check = find(name)
                if check is not None:
                    if not check(item):
                        return False
                elif not is_open or name in refused:
                    return False
            if not required <= v.keys():
                return False
            return not one_of or sum(name in v for name in one_of) == 1

        return accepts

    def explain(self, value: object, pointer: str, faults: list[Fault]) -> None:
        if type(value) is not dict:
            faults.append(_wrong_type(pointer, "an object", value))
            return
        for name, item in value.items():
            if len(faults) >= FAULTS_MAX:
                return
            at = f"{pointer}/{escape(name)}" if isinstance(name, str) else pointer
            member = self.fields.get(name)
            if member is not None:
                first = len(faults)
                member.type.explain(item, at, faults)
                faults[first:] = [member.advised(fault, at) for fault in faults[first:]]
            elif name in self.refused:
                faults.append(Fault(at, self.refused[name]))
            elif not self.open:
                faults.append(Fault(at, f"{shown(name)} is not a known field; {self._hint(name)}", "unknown_field"))
        for name, member in self.fields.items():
            if member.required and name not in value:
                at = f"{pointer}/{escape(name)}"
                faults.append(member.advised(Fault(at, "is missing", member.missing_code), at))
        if self.one_of and sum(name in value for name in self.one_of) != 1:
            faults.append(Fault(pointer, f"must have exactly one of {', '.join(self.one_of)}"))

    def _hint(self, unknown: object) -> str:
        for name, known in self.fields.items():
            if isinstance(known.type, Object) and unknown in known.type.fields:
                return f"it belongs under {name!r}"
        near = nearest(unknown.lower(), self.fields) if isinstance(unknown, str) else None
        return f"did you mean {near!r}?" if near else f"known fields: {', '.join(sorted(self.fields))}"

    def json_schema(self) -> dict[str, Any]:
        """Return the JSON Schema.

        Fields with ``refers`` are listed under ``x-also-accepts``, which validators and request generators ignore. A
        generator cannot know which referenced values exist.
        """

        def one(f: Field) -> dict[str, Any]:
            return {**f.type.json_schema(), **({"description": f.doc} if f.doc else {})}

        out: dict[str, Any] = {
            "type": "object",
            "properties": {
                name: one(f if f.always_valid is None else replace(f, type=f.always_valid))
                for name, f in self.fields.items()
                if not f.refers or f.always_valid is not None
            },
        }
        refers = {name: one(f) for name, f in self.fields.items() if f.refers}
        if refers:
            out["x-also-accepts"] = refers
        required = [name for name, f in self.fields.items() if f.required]
        if required:
            out["required"] = required
        if self.open:
            out["additionalProperties"] = {"$ref": VALUE_REF}
            if self.refused:
                out["propertyNames"] = {"not": {"enum": sorted(self.refused)}}
        else:
            out["additionalProperties"] = False
        if self.one_of:
            out["oneOf"] = [{"required": [name]} for name in self.one_of]
        return out


@dataclass(frozen=True)
class Checker:
    """Validates values against a schema, with a validation function that is built once."""

    schema: Schema

    @cached_property
    def accepts(self) -> Predicate:
        """The validation function.

        It is compiled on first use, because a node uses few of its eighty or so checkers.
        """
        return self.schema.predicate()

    def faults(self, value: object, pointer: str = "") -> list[Fault]:
        """All faults of ``value``, up to ``FAULTS_MAX``; empty if it is valid."""
        if self.accepts(value):
            return []
        found: list[Fault] = []
        self.schema.explain(value, pointer, found)
        assert found, f"the predicate rejects {shown(value)}, but explain() reports no fault"
        return found[:FAULTS_MAX]


ID = String(ID_CHARS_MAX, 1, ID_PATTERN, "an id")
NODE_ID = String(NODE_ID_CHARS_MAX, 1, ID_PATTERN, "a node id")
NAME = String(NAME_CHARS_MAX, 1, NAME_PATTERN, "1 to 128 printable characters")
