"""The messages of the leadership policies and their msgpack encoding.

They travel on the Raft links, which identify the sender. They carry durations and never timestamps.
"""

from __future__ import annotations

import typing
from collections.abc import Callable
from typing import Any, NamedTuple

import msgpack

from ringraft.consensus.core.messages import TEXT_MAX, WireError


class Rank(NamedTuple):
    """The order of preference for leadership: by priority, then by node id."""

    priority: int
    name: str

    @classmethod
    def of(cls, priority: int, node_id: str) -> Rank:
        """Build a rank. The node id is lowercased, because node ids are case-insensitive."""
        return cls(priority, node_id.lower())


class Inquiry(NamedTuple):
    """A candidate asks whether a higher-ranked node is eligible, before it requests the lease."""

    number: int
    priority: int


class Response(NamedTuple):
    """A voter's answer to whether it ranks higher than the candidate and is eligible for the leader lease."""

    number: int
    stands: bool
    """True if the sender ranks higher than the inquirer and is eligible, so that it becomes the candidate instead."""


class Ask(NamedTuple):
    """A candidate asks a voter to grant the leader lease, or the holder asks to renew it."""

    number: int
    """The request number. It increases with each request of a node, also across restarts."""
    priority: int
    epoch: int
    """0 for a new lease. Otherwise the epoch that the candidate holds or wants a majority to agree on."""
    lease_ms: int
    above: int
    """The highest epoch that the candidate knows. A new lease must have a higher one."""


class Granted(NamedTuple):
    """The voter has durably granted the lease under ``epoch``."""

    number: int
    epoch: int


class Refused(NamedTuple):
    """The voter refuses the lease, because it has granted it to another node or under a newer epoch."""

    number: int
    holder: str
    """The node that holds the voter's grant. Empty if the voter has no grant but may not give one now."""
    epoch: int
    """The highest epoch that the voter has granted."""
    left_ms: int


class Release(NamedTuple):
    """The sender gives up the leader lease grants that answered its requests up to ``number``."""

    number: int


class Victory(NamedTuple):
    """The sender holds the lease. The Raft leader responds by transferring leadership to the sender."""

    epoch: int
    priority: int


class Heartbeat(NamedTuple):
    """The sender is alive and does not hold the lease."""

    priority: int


Message = Inquiry | Response | Ask | Granted | Refused | Release | Victory | Heartbeat


_KINDS: tuple[type[Message], ...] = (Inquiry, Response, Ask, Granted, Refused, Release, Victory, Heartbeat)
"""A kind's position in this tuple is its number on the wire, so positions never change."""
_NUMBERS = {kind: number for number, kind in enumerate(_KINDS)}
_TYPES = [tuple(typing.get_type_hints(kind).values()) for kind in _KINDS]
INTEGER_MAX = 1 << 53
_pack: Callable[[Any], bytes] = msgpack.Packer().pack


def encode(message: Message) -> bytes:
    return _pack((_NUMBERS[type(message)], *message))


def decode(data: bytes) -> Message:
    """Decode an election message. Raises WireError if ``data`` is not valid."""
    try:
        fields: Any = msgpack.unpackb(data, strict_map_key=True, max_ext_len=0)
    except (ValueError, msgpack.UnpackException, RecursionError) as error:
        raise WireError(f"an election message of {len(data)} bytes is not valid msgpack: {error}") from error
    if type(fields) is not list or not fields or type(fields[0]) is not int or not 0 <= fields[0] < len(_KINDS):
        raise WireError("an election message must be an array that begins with its kind")
    kind, types = _KINDS[fields[0]], _TYPES[fields[0]]
    if len(fields) != len(types) + 1:
        raise WireError(f"{kind.__name__} must have {len(types)} fields, not {len(fields) - 1}")
    for name, value, wanted in zip(kind._fields, fields[1:], types, strict=True):
        if type(value) is not wanted:
            raise WireError(f"{kind.__name__}.{name} is {type(value).__name__}, not {wanted.__name__}")
        if type(value) is int and (abs(value) > INTEGER_MAX or (value < 0 and name != "priority")):
            raise WireError(f"{kind.__name__}.{name} is {value}, which is out of range")
        if type(value) is str and len(value) > TEXT_MAX:
            raise WireError(f"{kind.__name__}.{name} has {len(value)} characters, more than {TEXT_MAX}")
    message: Message = kind(*fields[1:])
    return message
