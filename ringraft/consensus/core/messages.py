"""The messages of the peer protocol, encoded as msgpack with explicit types. Decoding never runs code.

A WebSocket message carries one or more protocol messages. Each is a msgpack array whose first element is its kind. A
wrong kind, field count, type or range raises ``WireError``, and the connection is closed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Annotated, Any, NamedTuple

import msgpack
import msgspec

FRAME_BYTES_MAX = 16 * 1024 * 1024
"""The largest WebSocket message accepted from a peer: twice the largest log entry."""

INTEGER_MAX = 2**63 - 1
TEXT_MAX = 512
"""The longest string in a message. Ids and addresses are far shorter."""
NODE_IDS_MAX = 256
"""The most node ids in a message. A cluster has far fewer voters."""


class WireError(Exception):
    """A peer sent bytes that are not a valid message of this protocol version."""


class RequestVote(NamedTuple):
    """A candidate asks for a vote in ``term``."""

    term: int
    last_index: int
    last_term: int
    is_asked_to: bool = False
    """The election is a leadership transfer, requested by the leader."""


class Vote(NamedTuple):
    """The sender's vote for the receiver in ``term``."""

    term: int


class TimeoutNow(NamedTuple):
    """The leader of ``term`` asks the receiver to start an election at once."""

    term: int


class Append(NamedTuple):
    """AppendEntries: the entries that follow ``prev_index``. Without entries it is a heartbeat."""

    term: int
    prev_index: int
    prev_term: int
    commit_index: int
    entries: tuple[tuple[int, bytes], ...]
    """(term, command) of each entry, starting at ``prev_index + 1``."""
    round: int = 0
    """The number of the leader's latest heartbeat round for confirming reads. Numbers restart in each term."""


class Appended(NamedTuple):
    """The response to an Append. It repeats ``prev_index``, so that the leader can recognise stale responses."""

    term: int
    prev_index: int
    matched: bool
    log_index: int
    """If matched, the logs agree up to this index. Otherwise the index to probe next, or 0 for a stale term."""
    log_term: int
    """If not matched, the term of the entry at ``log_index``. Otherwise 0."""
    round: int = 0
    """The ``round`` of the Append that this message answers."""


class Chunk(NamedTuple):
    """One chunk of the snapshot at ``end_index``. Chunks are sent in order of ``number``.

    Chunk 0 carries the command of the entry at ``end_index``. The ``last`` chunk is empty.
    """

    term: int
    end_index: int
    end_term: int
    prev_term: int
    number: int
    last: bool
    data: bytes


class ChunkAck(NamedTuple):
    """Acknowledges the chunks up to ``number``. With ``installed``, the receiver's state has reached ``end_index``."""

    term: int
    end_index: int
    number: int
    installed: bool


class AskIndex(NamedTuple):
    """A follower asks the leader for a read index."""

    term: int
    request: int


class ReadIndex(NamedTuple):
    """The response to AskIndex. A ``read_index`` of 0 means that the sender could not confirm its leadership."""

    term: int
    request: int
    read_index: int


class Introduce(NamedTuple):
    """An introduction: the sender's identity and voter state.

    It is the first message on a link, and is resent after a change.
    """

    standing: int
    """The sender's voter state, as a ``VoterState`` value."""
    has_met_log: bool
    """The sender has entries or knows of a log, so the cluster already exists."""
    data_id: str
    incarnation: int
    command_version: int
    address: str
    """The sender's advertised ``host:port``."""
    formation_id: str
    your_data_id: str
    """The receiver's data id in the sender's voter table; empty if there is none."""
    your_incarnation: int
    you_vote: bool
    """The sender's voter table lists the receiver as a voter."""
    knows_you: bool
    """False if the sender has a voter table and the receiver is not in it."""
    applied_index: int
    """The sender's applied index."""
    asks: bool
    """The sender has no introduction from the receiver and requests one."""


class PolicyMessage(NamedTuple):
    """A message between leadership policies. The log does not interpret ``body``."""

    body: bytes


class PreVote(NamedTuple):
    """The sender asks whether it would get a vote in ``term``, without starting that term."""

    term: int
    last_index: int
    last_term: int


class PreVoted(NamedTuple):
    """The response to a PreVote for ``asked_term``. ``term`` is the sender's current term."""

    term: int
    asked_term: int
    granted: bool


class AskLogEnd(NamedTuple):
    """A voter whose write-ahead log lost its tail asks for the receiver's last log position."""

    term: int


class LogEnd(NamedTuple):
    """The response to AskLogEnd. ``term`` is the sender's current term."""

    term: int
    last_index: int
    last_term: int
    led_term: int
    """The latest term in which the sender's process was the leader; 0 if none."""
    table_index: int
    """The index of the last membership change that the sender has applied."""
    voters: tuple[str, ...]
    """The voters as of ``table_index``, plus any learner whose promotion is in the sender's log but not applied."""


Message = (
    RequestVote
    | Vote
    | TimeoutNow
    | Append
    | Appended
    | Chunk
    | ChunkAck
    | AskIndex
    | ReadIndex
    | Introduce
    | PreVote
    | PreVoted
    | PolicyMessage
    | AskLogEnd
    | LogEnd
)

_KINDS: tuple[type[Message], ...] = (
    RequestVote, Vote, TimeoutNow, Append, Appended, Chunk, ChunkAck, AskIndex, ReadIndex, Introduce,
    PreVote, PreVoted, PolicyMessage, AskLogEnd, LogEnd,
)  # fmt: skip
"""A kind's position in this tuple is its number on the wire, so positions never change."""

_NUMBERS = {kind: number for number, kind in enumerate(_KINDS)}
_FIELD_TYPES: tuple[tuple[type, ...], ...] = (
    (int, int, int, bool),
    (int,),
    (int,),
    (int, int, int, int, list, int),
    (int, int, bool, int, int, int),
    (int, int, int, int, int, bool, bytes),
    (int, int, int, bool),
    (int, int),
    (int, int, int),
    (int, bool, str, int, int, str, str, str, int, bool, bool, int, bool),
    (int, int, int),
    (int, int, bool),
    (bytes,),
    (int,),
    (int, int, int, int, int, list),
)
_pack: Callable[[Any], bytes] = msgspec.msgpack.Encoder().encode

_Number = Annotated[int, msgspec.Meta(ge=0, le=INTEGER_MAX)]
_Entries = tuple[tuple[_Number, Annotated[bytes, msgspec.Meta(min_length=1)]], ...]
_FREQUENT: dict[bytes, tuple[Any, Callable[[bytes], tuple[Any, ...]]]] = {
    bytes([_NUMBERS[kind]]): (kind, msgspec.msgpack.Decoder(fields).decode)
    for kind, fields in (
        (Append, tuple[int, _Number, _Number, _Number, _Number, _Entries, _Number]),
        (Appended, tuple[int, _Number, _Number, bool, _Number, _Number, _Number]),
    )
}
"""Decoders in C for the two messages of every write, by the byte of their kind. They check what ``_message`` does."""


def encode(message: Message) -> bytes:
    return _pack((_NUMBERS[type(message)], *message))


def can_be_overtaken(frame: bytes) -> bool:
    """Whether other messages may overtake this encoded message on its link. True for snapshot chunks."""
    return frame[1] == _NUMBERS[Chunk]


def decode_all(data: bytes) -> list[Message]:
    """Decode every message in ``data``. Raises WireError if any is invalid."""
    # An array of up to 15 fields has a header of one byte.
    if (frequent := _FREQUENT.get(data[1:2])) is not None:
        kind, decode = frequent
        try:
            return [kind._make(decode(data)[1:])]
        except msgspec.DecodeError:
            return _decode_many(data)
    try:
        return [_message(msgpack.unpackb(data, max_ext_len=0))]
    except (ValueError, msgpack.UnpackException, RecursionError):
        return _decode_many(data)


def _decode_many(data: bytes) -> list[Message]:
    """The slow path, for several messages or an invalid one. Creating an ``Unpacker`` costs more than decoding."""
    unpacker = msgpack.Unpacker(
        None, raw=False, use_list=True, strict_map_key=True, max_buffer_size=FRAME_BYTES_MAX, max_ext_len=0
    )
    messages: list[Message] = []
    end = 0
    try:
        unpacker.feed(data)
        for fields in unpacker:
            messages.append(_message(fields))
            end = unpacker.tell()
    except (ValueError, msgpack.UnpackException, RecursionError) as error:
        raise WireError(f"a peer message of {len(data)} bytes is not valid msgpack: {error}") from error
    if end != len(data):
        raise WireError(f"the last peer message was cut off after {len(data) - end} bytes")
    return messages


def _message(fields: Any) -> Message:
    if type(fields) is not list or not fields or type(fields[0]) is not int:
        raise WireError(f"a peer message must be an array that begins with its kind, not {type(fields).__name__}")
    number = fields[0]
    if not 0 <= number < len(_KINDS):
        raise WireError(f"message kind {number} is not known; kinds go up to {len(_KINDS) - 1}")
    kind, types = _KINDS[number], _FIELD_TYPES[number]
    if len(fields) != len(types) + 1:
        raise WireError(f"{kind.__name__} must have {len(types)} fields, not {len(fields) - 1}")
    values = fields[1:]
    for name, value, wanted in zip(kind._fields, values, types, strict=True):
        if type(value) is not wanted:
            raise WireError(f"{kind.__name__}.{name} is {type(value).__name__}, not {wanted.__name__}")
        if type(value) is int and not 0 <= value <= INTEGER_MAX:
            raise WireError(f"{kind.__name__}.{name} is {value}, not in 0..{INTEGER_MAX}")
        if type(value) is str and len(value) > TEXT_MAX:
            raise WireError(f"{kind.__name__}.{name} has {len(value)} characters, more than {TEXT_MAX}")
    if kind is Append:
        values[4] = tuple(map(_entry, values[4]))
    elif kind is LogEnd:
        values[5] = _node_ids(values[5])
    message: Message = kind._make(values)
    return message


def _entry(pair: Any) -> tuple[int, bytes]:
    if type(pair) is not list or len(pair) != 2 or type(pair[0]) is not int or type(pair[1]) is not bytes:
        raise WireError("a log entry must be [term, command]")
    if not 0 <= pair[0] <= INTEGER_MAX or not pair[1]:
        raise WireError(
            f"a log entry must have a term in 0..{INTEGER_MAX} and a command, "
            f"but has term {pair[0]} and a command of {len(pair[1])} bytes"
        )
    return pair[0], pair[1]


def _node_ids(values: list[Any]) -> tuple[str, ...]:
    if len(values) > NODE_IDS_MAX or any(type(value) is not str or len(value) > TEXT_MAX for value in values):
        raise WireError(f"a voter list must hold at most {NODE_IDS_MAX} ids of at most {TEXT_MAX} characters")
    return tuple(values)


def join(frames: Iterable[bytes]) -> bytes:
    """Join encoded messages into one WebSocket message."""
    return b"".join(frames)


class PlainValues:
    """Replaces the library's pickle module with plain msgpack values.

    The library uses pickle for its own commands, which are never created here. If one arrives anyway, it can only
    decode to data.
    """

    @staticmethod
    def dumps(value: Any, protocol: int | None = None) -> bytes:
        packed: bytes = msgpack.packb(value)
        return packed

    @staticmethod
    def loads(data: bytes) -> Any:
        return msgpack.unpackb(data, strict_map_key=True, max_ext_len=0)
