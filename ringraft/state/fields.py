"""msgpack, and codecs derived from the type annotations of records. They check every field in both directions."""

from __future__ import annotations

import types
from collections.abc import Callable
from dataclasses import MISSING
from enum import StrEnum
from itertools import compress
from operator import attrgetter, is_not
from typing import Any, NamedTuple, Union, get_args, get_origin, get_type_hints

import msgpack
import msgspec

from ringraft.state.model import POSITIONAL, Epoch, fields_of, is_record_type, later_fields

INT_MAX = 1 << 56
"""Bound of all encoded integers. It exceeds any that the state machine produces, and sums of a few fit 64 bits."""

Place = str | tuple[Any, str | int]
"""The location of a value: a name, or (parent location, field or position). It is formatted only for errors."""
Encode = Callable[[Any], Any]
Decode = Callable[[Any, Place], Any]
Reader = tuple[str, Any, type[Any] | None, Decode]
"""For one field of a record: its name, default, plain type and decoder."""


class CodecError(ValueError):
    """A value cannot be encoded or decoded. The message gives its location and the reason."""


def path_of(where: Place) -> str:
    """Format a location, such as ``entry.commands[3].add.item``."""
    if isinstance(where, str):
        return where
    around, part = where
    return f"{path_of(around)}[{part}]" if isinstance(part, int) else f"{path_of(around)}.{part}"


class FieldCodec(NamedTuple):
    """The encoder and decoder of one type. Both validate, so everything that is written can be read."""

    encode: Encode
    decode: Decode
    plain: type[Any] | None = None
    """A type whose values need no conversion, so callers may skip the codec. Integers still need the range check."""


def plain_codec(kind: type[Any]) -> FieldCodec:
    is_int = kind is int

    def encode(value: Any) -> Any:
        if type(value) is not kind or (is_int and not -INT_MAX <= value <= INT_MAX):
            raise CodecError(f"{value!r:.80} cannot be written as {kind.__name__}")
        return value

    def decode(value: Any, where: Place) -> Any:
        if type(value) is not kind:
            raise CodecError(f"{path_of(where)} is {type(value).__name__}, not {kind.__name__}")
        if is_int and not -INT_MAX <= value <= INT_MAX:
            raise CodecError(f"{path_of(where)} is {value}, beyond {INT_MAX}")
        return value

    return FieldCodec(encode, decode, kind)


def optional(inner: FieldCodec) -> FieldCodec:
    def encode(value: Any) -> Any:
        return None if value is None else inner.encode(value)

    def decode(value: Any, where: Place) -> Any:
        return None if value is None else inner.decode(value, where)

    return FieldCodec(encode, decode, inner.plain)


def sequence(inner: FieldCodec) -> FieldCodec:
    def encode(value: Any) -> Any:
        if type(value) is not tuple:
            raise CodecError(f"{value!r:.80} cannot be written as a tuple")
        return list(map(inner.encode, value))

    def decode(value: Any, where: Place) -> Any:
        if type(value) is not list:
            raise CodecError(f"{path_of(where)} is {type(value).__name__}, not a list")
        decode_one = inner.decode
        return tuple([decode_one(one, (where, number)) for number, one in enumerate(value)])

    return FieldCodec(encode, decode)


def _pair(inner: list[FieldCodec], kind: type[Any] = tuple) -> FieldCodec:
    def encode(value: Any) -> Any:
        if not isinstance(value, kind) or len(value) != len(inner):
            raise CodecError(f"{value!r:.80} cannot be written as a {kind.__name__} of {len(inner)}")
        return [one.encode(part) for one, part in zip(inner, value, strict=True)]

    def decode(value: Any, where: Place) -> Any:
        if type(value) is not list or len(value) != len(inner):
            raise CodecError(f"{path_of(where)} is not a list of {len(inner)}")
        return tuple([one.decode(part, where) for one, part in zip(inner, value, strict=True)])

    return FieldCodec(encode, decode)


def _enum(kind: type[StrEnum]) -> FieldCodec:
    members = {one.value: one for one in kind}

    def encode(value: Any) -> Any:
        if type(value) is not kind:
            raise CodecError(f"{value!r:.80} cannot be written as {kind.__name__}")
        return value.value

    def decode(value: Any, where: Place) -> Any:
        if not isinstance(value, str) or value not in members:
            raise CodecError(f"{path_of(where)} is {value!r}, which is not a {kind.__name__}")
        return members[value]

    return FieldCodec(encode, decode)


def codec_for(hint: Any) -> FieldCodec:
    if hint in (int, str, bytes, bool):
        return plain_codec(hint)
    origin, args = get_origin(hint), get_args(hint)
    if origin in (Union, types.UnionType):
        [inner] = [arg for arg in args if arg is not type(None)]
        return optional(codec_for(inner))
    if origin is tuple:
        return sequence(codec_for(args[0])) if args[-1] is Ellipsis else _pair([codec_for(arg) for arg in args])
    if hint is Epoch or hint in POSITIONAL:
        pair = _pair([codec_for(part) for part in get_type_hints(hint).values()], hint)
        return FieldCodec(pair.encode, lambda value, where: hint(*pair.decode(value, where)))
    if isinstance(hint, type) and issubclass(hint, StrEnum):
        return _enum(hint)
    if is_record_type(hint):
        form = RecordCodec(hint)
        return FieldCodec(form.to_map, form.from_map)
    raise TypeError(f"no codec for {hint}")


def read_parts(values: list[Any], readers: list[Reader], where: Place) -> list[Any]:
    """Decode a record's fields. Defaults and plain values skip the decoder call."""
    return [
        value
        if value is default or (type(value) is plain and (plain is not int or -INT_MAX <= value <= INT_MAX))
        else decode(value, (where, name))
        for value, (name, default, plain, decode) in zip(values, readers, strict=False)
    ]


def _has_record(hint: Any) -> bool:
    return is_record_type(hint) or any(map(_has_record, get_args(hint)))


class RecordCodec:
    """Encodes and decodes one record type, as a map by field name or as a list in field order."""

    def __init__(self, kind: Any) -> None:
        hints = get_type_hints(kind)
        codecs = [(name, default, codec_for(hints[name])) for name, default in fields_of(kind)]
        self._kind = kind
        self._fields = [(name, default, coding.plain, coding.encode) for name, default, coding in codecs]
        self._plain = {name: coding.plain for name, _, coding in codecs}
        self._defaults = [default for _, default, _ in codecs]
        self._numbers = range(len(codecs))
        self._codings = {name: coding for name, _, coding in codecs}
        self._readers = [(name, default, coding.plain, coding.decode) for name, default, coding in codecs]
        self._required = frozenset(name for name, default, _ in codecs if default is MISSING)
        self.is_flat = not any(_has_record(hints[name]) for name, _, _ in codecs)
        """Whether it contains only scalars and tuples, so that ``listed`` can be packed without conversion."""
        self._shortest = len(codecs) - len(later_fields(kind))
        """Minimum length of the list form. Later fields are omitted from the end while they have their defaults."""
        names = [name for name, _, _ in codecs]
        # attrgetter reads all fields in one call, but returns a bare value for a single name.
        self.parts: Callable[[Any], tuple[Any, ...]] = (
            attrgetter(*names) if len(names) > 1 else lambda value: tuple([getattr(value, name) for name in names])
        )

    def to_map(self, value: Any) -> dict[str, Any]:
        """The fields that differ from their defaults."""
        if type(value) is not self._kind:
            raise CodecError(f"{value!r:.80} is not {self._kind.__name__}")
        result = {}
        parts, specs = self.parts(value), self._fields
        # Most fields are identical to their defaults, and compress() skips those without a loop iteration.
        for number in compress(self._numbers, map(is_not, parts, self._defaults)):
            part = parts[number]
            name, default, plain, encode = specs[number]
            if default is None or default is MISSING or part != default or type(part) is not type(default):
                is_plain = type(part) is plain and (plain is not int or -INT_MAX <= part <= INT_MAX)
                result[name] = part if is_plain else encode(part)
        return result

    def from_map(self, value: Any, where: Place) -> Any:
        """Build the record from a freshly unpacked map, which is converted in place."""
        if type(value) is not dict:
            raise CodecError(f"{path_of(where)} is {type(value).__name__}, not a map")
        plain_of = self._plain.get
        for name, part in value.items():
            kind = type(part)
            if kind is not plain_of(name) or (kind is int and not -INT_MAX <= part <= INT_MAX):
                if name not in self._codings:
                    raise CodecError(
                        f"{path_of(where)} has the unknown field {name!r}: it is from a newer version, or damaged"
                    )
                value[name] = self._codings[name].decode(part, (where, name))
        try:
            return self._kind(**value)
        except TypeError:
            raise CodecError(f"{path_of(where)} lacks {', '.join(sorted(self._required - value.keys()))}") from None

    def listed(self, value: Any) -> tuple[Any, ...]:
        """A record's field values in order, without trailing defaults and not yet encoded."""
        parts = self.parts(value)
        count = len(parts)
        while count > self._shortest and parts[count - 1] == self._defaults[count - 1]:
            count -= 1
        return parts[:count]

    def to_list(self, value: Any) -> list[Any]:
        if type(value) is not self._kind:
            raise CodecError(f"{value!r:.80} is not {self._kind.__name__}")
        parts = zip(self.listed(value), self._fields, strict=False)
        return [part if type(part) is plain is not int else encode(part) for part, (_, _, plain, encode) in parts]

    def from_list(self, value: Any, where: Place) -> Any:
        if type(value) is not list or not self._shortest <= len(value) <= len(self._fields):
            raise CodecError(f"{path_of(where)} is not a list of {len(self._fields)} fields")
        return self._kind(*read_parts(value, self._readers, where))


pack: Callable[[Any], bytes] = msgspec.msgpack.Encoder().encode
"""Writes the same bytes as the msgpack library, in less time. Decoding uses msgpack, which can read a stream."""
_pack_exactly: Callable[[Any], bytes] = msgpack.Packer().pack


def unpack(data: bytes, what: str) -> Any:
    """Decode exactly one msgpack value. ``what`` names it in errors."""
    try:
        return msgpack.unpackb(data, strict_map_key=False)
    except (ValueError, TypeError, RecursionError, msgpack.exceptions.UnpackException) as error:
        raise CodecError(f"{what} is not msgpack: {str(error) or type(error).__name__}") from error


def pack_value(value: Any) -> bytes:
    """Encode a plain value, such as a stored outcome. Unlike ``pack``, this does not over-allocate its buffer."""
    return _pack_exactly(value)
