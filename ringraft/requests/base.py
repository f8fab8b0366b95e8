"""One class declares a body or a query: its fields, defaults, bounds and documentation.

    class Renewal(Request):
        name: Annotated[str, Field(NAME, "The lock's name.")]
        ttl_s: Annotated[float, Field(Nullable(TTL_S), "Default: {default}.")] = 30

    Route(..., body=Renewal.schema())                           # or query=Renewal.schema()
    renewal = call.body_as(Renewal)                             # in the handler; or call.query_as(Renewal)
    fields_of(lambda: Renewal)(name=name, ttl_s=if_given(ttl))  # in the client; see ``client.fields``

``call.body`` stays as it was sent, because idempotency digests, audit entries and forwarding use it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache
from types import UnionType
from typing import Annotated, Any, ClassVar, NamedTuple, Self, Union, get_args, get_origin, get_type_hints

import msgspec

from ringraft.base.schema import NAME, Anything, Field, Integer, Object, Schema, String

AT_RUN_TIME = Anything()
"""Stands for a type that the route passes to ``Request.schema``, such as one with a limit of the cluster."""


class Request(msgspec.Struct):
    """A body, a query, or an object in a body. Each attribute is ``Annotated[TYPE, Field(...)]``.

    - An attribute without a default is required. If it follows one with a default, the class needs ``kw_only=True``.
    - Null counts as absent. To tell them apart, declare ``TYPE | UnsetType | None`` with the default ``UNSET``.
    - A nested object is another such class: ``Annotated[list[Gpu], Field(Array(Gpu.schema(), 8))]``.
    - A list that is empty by default is a ``Sequence`` with the default ``()``.
    - A trailing underscore is not part of the field's name: ``from_`` is ``from``.
    - ``{default}`` in a field's documentation stands for its default.
    """

    ONE_OF: ClassVar[tuple[str, ...]] = ()
    """Exactly one of these fields must be present."""
    IS_OPEN: ClassVar[bool] = False
    """Whether other fields are accepted. They stay in the original body."""
    REFUSED: ClassVar[Mapping[str, str]] = {}
    """Fields that are rejected with a message of their own."""

    @classmethod
    def schema(cls, **types: Schema) -> RequestSchema:
        """Derive the schema. ``types`` has the types of the attributes that are declared as ``AT_RUN_TIME``."""
        fields: dict[str, Field] = {}
        for name, attribute in _attributes(cls).items():
            field = attribute.field
            fields[name] = replace(field, type=types.pop(attribute.name)) if field.type is AT_RUN_TIME else field
        assert not types, f"{cls.__name__} does not declare {sorted(types)} as AT_RUN_TIME"
        return RequestSchema(fields, cls.IS_OPEN, cls.REFUSED, cls.ONE_OF, request=cls)

    @classmethod
    def of(cls, body: Mapping[str, Any]) -> Self:
        """Read a body or query that the schema has accepted. No number is converted, so 3 does not become 3.0."""
        if body.keys() <= _plain_fields(cls) and None not in body.values():
            return cls(**body)  # Most adds, claims and completions.
        attributes = _attributes(cls)
        values = {}
        for name, value in body.items():
            attribute = attributes.get(name)
            if attribute is not None and (value is not None or attribute.keeps_null):
                values[attribute.name] = value if attribute.read is None else attribute.read(value)
        return cls(**values)


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestSchema(Object):
    """The schema that was derived from the class ``request``."""

    request: type[Request]


class _Attribute(NamedTuple):
    name: str
    field: Field
    keeps_null: bool
    read: Callable[[Any], Any] | None


@cache
def _attributes(request: type[Request]) -> dict[str, _Attribute]:
    """The attributes of a class, by the names of their fields."""
    hints = get_type_hints(request, include_extras=True)
    attributes = {}
    for declared in msgspec.structs.fields(request):
        hint, field = get_args(hints[declared.name])
        default = str(declared.default).lower() if isinstance(declared.default, bool) else str(declared.default)
        field = replace(field, doc=field.doc.replace("{default}", default), required=declared.required)
        keeps_null = declared.required or declared.default is msgspec.UNSET
        attributes[declared.name.removesuffix("_")] = _Attribute(declared.name, field, keeps_null, _reader(hint))
    return attributes


@cache
def _plain_fields(request: type[Request]) -> frozenset[str]:
    """The fields whose values become attributes of the same name, as they are."""
    attributes = _attributes(request).items()
    return frozenset(name for name, attribute in attributes if attribute.name == name and attribute.read is None)


def _reader(hint: Any) -> Callable[[Any], Any] | None:
    """The function that makes the nested requests in a value of the type ``hint``; None if the type has none.

    It leaves a value of another JSON type as it is, so it also reads a union such as ``str | Gpu | None``.
    """
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is None and isinstance(hint, type) and issubclass(hint, Request):
        return lambda value: hint.of(value) if type(value) is dict else value
    readers = [reader for reader in map(_reader, arguments) if reader is not None]
    if not readers:
        return None
    (read,) = readers
    if origin in (list, Sequence):
        return lambda value: [read(element) for element in value] if type(value) is list else value
    if origin is dict:
        return lambda value: {name: read(member) for name, member in value.items()} if type(value) is dict else value
    assert origin in (Union, UnionType), f"{hint} cannot hold a request"
    return read


PAGE_DEFAULT = 100
PAGE_MAX = 1000
CURSOR_CHARS_MAX = 512
CURSOR_DOC = "`next_cursor` from the previous page."

PageSize = Annotated[int, Field(Integer(1, PAGE_MAX), "Page size. Default: {default}.")]
Cursor = Annotated[str | None, Field(String(CURSOR_CHARS_MAX, 1), CURSOR_DOC, refers=True)]


class Paging(Request):
    """The query of a paged list. A subclass adds filters, or declares another ``cursor``."""

    limit: PageSize = PAGE_DEFAULT
    cursor: Cursor = None


class PagingByName(Paging):
    cursor: Annotated[str | None, Field(NAME, CURSOR_DOC, refers=True)] = None
