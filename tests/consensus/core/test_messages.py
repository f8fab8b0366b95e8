"""Encoding and validation of the messages between voters."""

from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringraft.consensus.core import messages as codec
from ringraft.consensus.core.messages import Append, Appended, Chunk, Message, Vote, WireError, decode_all, encode, join

numbers = st.integers(0, 2**63 - 1)
texts = st.text(max_size=codec.TEXT_MAX)
messages: st.SearchStrategy[Message] = st.one_of(
    st.builds(Vote, numbers),
    st.builds(codec.RequestVote, numbers, numbers, numbers, st.booleans()),
    st.builds(codec.PreVote, numbers, numbers, numbers),
    st.builds(codec.PreVoted, numbers, numbers, st.booleans()),
    st.builds(codec.TimeoutNow, numbers),
    st.builds(codec.AskLogEnd, numbers),
    st.builds(codec.LogEnd, numbers, numbers, numbers, numbers, numbers, st.lists(texts, max_size=3).map(tuple)),
    st.builds(
        Append,
        numbers,
        numbers,
        numbers,
        numbers,
        st.lists(st.tuples(numbers, st.binary(min_size=1))).map(tuple),
        numbers,
    ),
    st.builds(Appended, numbers, numbers, st.booleans(), numbers, numbers, numbers),
    st.builds(Chunk, numbers, numbers, numbers, numbers, numbers, st.booleans(), st.binary()),
    st.builds(codec.ChunkAck, numbers, numbers, numbers, st.booleans()),
    st.builds(codec.AskIndex, numbers, numbers),
    st.builds(codec.ReadIndex, numbers, numbers, numbers),
    st.builds(
        codec.Introduce,
        *(numbers, st.booleans(), texts, numbers, numbers, texts, texts, texts, numbers),
        *(st.booleans(), st.booleans(), numbers, st.booleans()),
    ),
)
INTRODUCE = codec._NUMBERS[codec.Introduce]


@given(st.lists(messages, max_size=5))
def test_messages_round_trip(sent: list[Message]) -> None:
    assert decode_all(join(encode(message) for message in sent)) == sent


@given(st.binary(max_size=200))
def test_random_bytes_raise_only_wire_error(data: bytes) -> None:
    try:
        decode_all(data)
    except WireError:
        pass


@given(messages, st.data())
def test_truncated_or_corrupt_message_raises_only_wire_error(message: Message, data: st.DataObject) -> None:
    encoded = bytearray(encode(message))
    with pytest.raises(WireError):
        decode_all(bytes(encoded[: data.draw(st.integers(1, len(encoded) - 1))]))
    encoded[data.draw(st.integers(0, len(encoded) - 1))] ^= 1 << data.draw(st.integers(0, 7))
    try:
        decode_all(bytes(encoded))
    except WireError:
        pass


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ([], "begins with its kind"),
        ("text", "begins with its kind"),
        ([99, 1], "kind 99 is not known"),
        ([-1, 1], "kind -1 is not known"),
        ([True, 1], "begins with its kind"),
        ([1, 1, 2], "Vote must have 1 fields, not 2"),
        ([1, "1"], "Vote.term is str, not int"),
        ([1, True], "Vote.term is bool, not int"),
        ([1, -1], "Vote.term is -1"),
        ([1, 2**63], "Vote.term is"),
        ([3, 1, 1, 1, 1, {}, 0], "Append.entries is dict"),
        ([3, 1, 1, 1, 1, [[1]], 0], "a log entry must be"),
        ([3, 1, 1, 1, 1, [[1, b""]], 0], "a log entry must have a term"),
        ([3, 1, 1, 1, 1, [[-1, b"x"]], 0], "a log entry must have a term"),
        ([codec._NUMBERS[codec.LogEnd], 1, 1, 1, 1, 1, ["n1", 2]], "must hold at most 256 ids"),
        ([codec._NUMBERS[codec.LogEnd], 1, 1, 1, 1, 1, ["n"] * 257], "must hold at most 256 ids"),
        ([4, 1, 1, 1, 1, 1, 0], "Appended.matched is int"),
        (
            [INTRODUCE, 1, True, "d" * 513, 1, 1, "", "", "", 1, True, True, 1, False],
            "Introduce.data_id has 513 characters",
        ),
        ([INTRODUCE, 1, True, b"d", 1, 1, "", "", "", 1, True, True, 1, False], "Introduce.data_id is bytes"),
    ],
)
def test_invalid_message_is_refused_with_the_reason(fields: Any, reason: str) -> None:
    with pytest.raises(WireError, match=reason):
        decode_all(msgpack.packb(fields))


def test_extension_types_are_refused() -> None:
    with pytest.raises(WireError):
        decode_all(msgpack.packb([1, msgpack.ExtType(1, b"x")]))


def test_deep_nesting_is_refused() -> None:
    with pytest.raises(WireError):
        decode_all(b"\x91" * 100_000)


def test_pickle_replacement_round_trips_plain_values() -> None:
    value = ["add", "n4", None]
    assert codec.PlainValues.loads(codec.PlainValues.dumps(value)) == value
