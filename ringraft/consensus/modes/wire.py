"""Election messages as bytes: msgpack with explicit types, which travel on the log's links."""

from __future__ import annotations

import typing
from collections.abc import Callable
from typing import Any

import msgpack

from ringraft.consensus.core.messages import TEXT_MAX, WireError
from ringraft.consensus.modes.messages import (
    Ask,
    Granted,
    Heartbeat,
    Inquiry,
    Message,
    Refused,
    Release,
    Response,
    Victory,
)

_KINDS: tuple[type[Message], ...] = (Inquiry, Response, Ask, Granted, Refused, Release, Victory, Heartbeat)
"""A kind's position in this tuple is its number on the wire, so positions never change."""
_NUMBERS = {kind: number for number, kind in enumerate(_KINDS)}
_TYPES = [tuple(typing.get_type_hints(kind).values()) for kind in _KINDS]
INTEGER_MAX = 1 << 53
_pack: Callable[[Any], bytes] = msgpack.Packer().pack


def encode(message: Message) -> bytes:
    return _pack((_NUMBERS[type(message)], *message))


def decode(data: bytes) -> Message:
    """Raises WireError if ``data`` is not a valid message."""
    try:
        fields: Any = msgpack.unpackb(data, strict_map_key=True, max_ext_len=0)
    except (ValueError, msgpack.UnpackException, RecursionError) as error:
        raise WireError(f"{len(data)} bytes that are not an election message: {error}") from error
    if type(fields) is not list or not fields or type(fields[0]) is not int or not 0 <= fields[0] < len(_KINDS):
        raise WireError("an election message is an array that begins with its kind")
    kind, types = _KINDS[fields[0]], _TYPES[fields[0]]
    if len(fields) != len(types) + 1:
        raise WireError(f"{kind.__name__} has {len(types)} fields, not {len(fields) - 1}")
    for name, value, wanted in zip(kind._fields, fields[1:], types, strict=True):
        if type(value) is not wanted:
            raise WireError(f"{kind.__name__}.{name} is {type(value).__name__}, not {wanted.__name__}")
        if type(value) is int and (abs(value) > INTEGER_MAX or (value < 0 and name != "priority")):
            raise WireError(f"{kind.__name__}.{name} is {value}")
        if type(value) is str and len(value) > TEXT_MAX:
            raise WireError(f"{kind.__name__}.{name} has {len(value)} characters, more than {TEXT_MAX}")
    message: Message = kind(*fields[1:])
    return message
