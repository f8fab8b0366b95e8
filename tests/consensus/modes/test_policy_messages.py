"""Encoding and validation of the lease election's messages."""

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringraft.consensus.core.messages import WireError
from ringraft.consensus.modes.messages import (
    Ask,
    Granted,
    Heartbeat,
    Inquiry,
    Refused,
    Release,
    Response,
    Victory,
    decode,
    encode,
)

ALL = (
    Inquiry(1, 5), Response(1, True), Ask(2, 5, 0, 10_000, 3), Granted(2, 4), Refused(2, "n3", 4, 900), Release(2),
    Victory(4, 5), Heartbeat(-1),
)  # fmt: skip


def test_every_message_round_trips() -> None:
    assert [decode(encode(message)) for message in ALL] == list(ALL)
    assert [msgpack.unpackb(encode(message))[0] for message in ALL] == list(range(len(ALL)))


@pytest.mark.parametrize(
    "fields",
    [None, [], ["a"], [8], [0], [0, 1], [0, 1, "x"], [0, -1, 0], [0, 1 << 60, 0], [1, 1, 1], [4, 1, "n" * 600, 1, 1],
     [0, True, 1]],
)  # fmt: skip
def test_invalid_messages_are_refused(fields: object) -> None:
    with pytest.raises(WireError):
        decode(msgpack.packb(fields))


@given(st.binary(max_size=60))
def test_random_bytes_raise_only_wire_error(data: bytes) -> None:
    try:
        decode(data)
    except WireError:
        return
