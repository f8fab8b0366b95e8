"""The relay's multiplexer, tested frame by frame."""

from __future__ import annotations

import random
from collections import deque

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringraft.relay.mux import Full, Mux, Reset
from ringraft.relay.wire import (
    CHUNK_BYTES,
    FRAME_BYTES_MAX,
    HEAD_BYTES_MAX,
    WINDOW_BYTES,
    BadFrame,
    Frame,
    Kind,
    parse,
)
from tests.breadth import examples

REQUEST_HEAD = {"method": "GET", "target": "/health", "headers": {}, "principal": ["admin", "admin", None]}
RESPONSE_HEAD = {"status": 200, "headers": {"Content-Type": "text/plain"}}
CHUNK = b"x" * CHUNK_BYTES


class Pair:
    """Both ends of a connection, and a trace of the frames between them."""

    def __init__(self, streams_max: int = 4, client_max: int | None = None) -> None:
        self.client = Mux(opens=True, streams_max=client_max or streams_max)
        self.server = Mux(opens=False, streams_max=streams_max)
        self.trace: list[str] = []

    def deliver(self) -> str:
        """Deliver all frames that may be sent, and return their trace."""
        self.trace.clear()
        while self._one(self.client, self.server, ">") or self._one(self.server, self.client, "<"):
            pass
        return " ".join(self.trace)

    def _one(self, sender: Mux, receiver: Mux, arrow: str) -> bool:
        frame = sender.next_frame()
        if frame is None:
            return False
        size = len(frame.body) if frame.kind is Kind.DATA else frame.body if frame.kind is Kind.CREDIT else ""
        self.trace.append(f"{arrow}{frame.stream}:{frame.kind.value}{size}")
        receiver.receive(parse(frame.raw()))
        return True


def test_a_request_and_its_answer() -> None:
    pair = Pair()
    one = pair.client.open(REQUEST_HEAD)
    pair.client.put(one, b"body")
    pair.client.end(one)
    assert pair.deliver() == ">1:open >1:data4 >1:end"
    assert pair.server.head(one) == REQUEST_HEAD
    assert (pair.server.take(one), pair.server.is_peer_done(one)) == (b"body", True)
    pair.server.answer(one, RESPONSE_HEAD)
    pair.server.put(one, b"fine")
    pair.server.end(one)
    pair.server.forget(one)
    assert pair.deliver() == "<1:head <1:data4 <1:end"
    assert (pair.client.head(one), pair.client.take(one), pair.client.is_peer_done(one)) == (
        RESPONSE_HEAD,
        b"fine",
        True,
    )
    pair.client.forget(one)
    assert (len(pair.client), len(pair.server), pair.deliver()) == (0, 0, "")


def answer_with(pair: Pair, number: int, chunks: int) -> None:
    """Send a response head and as much of the body as flow control allows."""
    pair.server.answer(number, RESPONSE_HEAD)
    fill(pair, number, chunks)


def fill(pair: Pair, number: int, chunks: int) -> int:
    sent = 0
    while sent < chunks and pair.server.room(number) >= CHUNK_BYTES:
        pair.server.put(number, CHUNK)
        pair.deliver()
        sent += 1
    return sent


def test_a_stalled_reader_is_sent_no_more_than_its_window() -> None:
    pair = Pair()
    one = pair.client.open(REQUEST_HEAD)
    pair.client.end(one)
    pair.deliver()
    pair.server.answer(one, RESPONSE_HEAD)
    assert fill(pair, one, 100) == WINDOW_BYTES // CHUNK_BYTES + 1, "the window, and one chunk that waits"
    assert pair.server.room(one) == 0
    assert pair.client.take(one) is not None
    assert pair.deliver() == "", "credit is granted only after half a window is read"
    assert pair.client.take(one) is not None
    assert pair.deliver() == f">1:credit{WINDOW_BYTES // 2} <1:data{CHUNK_BYTES}"


def test_bodies_are_sent_round_robin_so_a_small_response_is_not_delayed() -> None:
    pair = Pair()
    large, other, small = (pair.client.open(REQUEST_HEAD) for _ in range(3))
    for number in (large, other, small):
        pair.client.end(number)
    pair.deliver()
    for number in (large, other):
        pair.server.answer(number, RESPONSE_HEAD)
        pair.server.put(number, CHUNK)
    pair.server.answer(small, RESPONSE_HEAD)
    pair.server.put(small, b"ok")
    pair.server.end(small)
    sent = pair.deliver().split()
    assert sent[:3] == ["<1:head", "<2:head", "<3:head"], "response heads go before all body chunks"
    assert sent[3:] == [f"<1:data{CHUNK_BYTES}", f"<2:data{CHUNK_BYTES}", "<3:data2", "<3:end"]


def test_a_reset_reaches_the_other_end() -> None:
    pair = Pair()
    one = pair.client.open(REQUEST_HEAD)
    pair.deliver()
    pair.client.forget(one)
    assert pair.deliver() == ">1:reset"
    with pytest.raises(Reset, match="was cancelled"):
        pair.server.take(one)
    pair.server.forget(one)
    assert len(pair.server) == 0
    two = pair.client.open(REQUEST_HEAD)
    pair.deliver()
    pair.server.reset(two, "broken here")
    pair.deliver()
    with pytest.raises(Reset, match="broken here"):
        pair.client.head(two)


def test_an_early_response_ends_the_request() -> None:
    pair = Pair()
    one = pair.client.open(REQUEST_HEAD)
    for _ in range(WINDOW_BYTES // CHUNK_BYTES + 1):
        pair.client.put(one, CHUNK)
        pair.deliver()
    pair.server.answer(one, RESPONSE_HEAD)
    pair.server.end(one)
    pair.deliver()
    assert pair.client.is_peer_done(one)
    pair.client.forget(one)
    assert pair.deliver() == ">1:reset"
    pair.server.forget(one)
    assert (len(pair.client), len(pair.server)) == (0, 0)


def test_the_stream_limit_is_enforced_at_both_ends() -> None:
    pair = Pair(streams_max=2)
    first = pair.client.open(REQUEST_HEAD)
    pair.client.open(REQUEST_HEAD)
    with pytest.raises(Full):
        pair.client.open(REQUEST_HEAD)
    pair.client.forget(first)
    third = pair.client.open(REQUEST_HEAD)
    pair.deliver()
    assert pair.server.head(third) == REQUEST_HEAD, "a cancelled stream frees its slot at once"
    strange = Pair(streams_max=1, client_max=2)
    strange.client.open(REQUEST_HEAD)
    second = strange.client.open(REQUEST_HEAD)
    strange.deliver()
    with pytest.raises(Reset, match="1 requests are already in flight"):
        strange.client.head(second)


@pytest.mark.parametrize(
    "frames",
    [
        [Frame(1, Kind.DATA, b"x")],
        [Frame(2, Kind.OPEN, REQUEST_HEAD)],
        [Frame(1, Kind.OPEN, REQUEST_HEAD), Frame(1, Kind.OPEN, REQUEST_HEAD)],
        [Frame(1, Kind.OPEN, REQUEST_HEAD), Frame(1, Kind.HEAD, RESPONSE_HEAD)],
        [Frame(1, Kind.OPEN, REQUEST_HEAD), Frame(1, Kind.END), Frame(1, Kind.DATA, b"x")],
        [Frame(1, Kind.OPEN, REQUEST_HEAD), Frame(1, Kind.END), Frame(1, Kind.END)],
        [Frame(1, Kind.OPEN, REQUEST_HEAD), *[Frame(1, Kind.DATA, CHUNK)] * 5],
        [Frame(1, Kind.OPEN, REQUEST_HEAD), Frame(1, Kind.CREDIT, 1)],
    ],
)  # fmt: skip
def test_a_protocol_violation_raises_bad_frame(frames: list[Frame]) -> None:
    mux = Mux(opens=False, streams_max=4)
    for frame in frames[:-1]:
        mux.receive(frame)
    with pytest.raises(BadFrame):
        mux.receive(frames[-1])


def test_bytes_before_the_head_of_an_answer_are_refused() -> None:
    mux = Mux(opens=True, streams_max=4)
    mux.open(REQUEST_HEAD)
    with pytest.raises(BadFrame):
        mux.receive(Frame(1, Kind.DATA, b"x"))
    with pytest.raises(BadFrame):
        mux.receive(Frame(1, Kind.OPEN, REQUEST_HEAD))


@pytest.mark.parametrize(
    "raw",
    [
        b"",
        b"\xc1",
        msgpack.packb([1, "data"]),
        msgpack.packb([1, "data", b"x", 1]),
        msgpack.packb([0, "end", None]),
        msgpack.packb([True, "end", None]),
        msgpack.packb([1, "close", None]),
        msgpack.packb([1, "end", 1]),
        msgpack.packb([1, "data", b""]),
        msgpack.packb([1, "data", "text"]),
        msgpack.packb([1, "data", b"x" * (CHUNK_BYTES + 1)]),
        msgpack.packb([1, "credit", WINDOW_BYTES + 1]),
        msgpack.packb([1, "open", RESPONSE_HEAD]),
        msgpack.packb([1, "open", {**REQUEST_HEAD, "target": "http://127.0.0.1/"}]),
        msgpack.packb([1, "open", {**REQUEST_HEAD, "headers": {"a": 1}}]),
        msgpack.packb([1, "open", {**REQUEST_HEAD, "more": 1}]),
        msgpack.packb([1, "open", {**REQUEST_HEAD, "principal": ["a", "admin"]}]),
        msgpack.packb([1, "head", {**RESPONSE_HEAD, "status": 101}]),
        msgpack.packb([1, "head", REQUEST_HEAD]),
        b"x" * (FRAME_BYTES_MAX + 1),
    ],
)  # fmt: skip
def test_a_malformed_frame_is_rejected(raw: bytes) -> None:
    with pytest.raises(BadFrame):
        parse(raw)


def test_an_oversized_head_is_refused_before_sending() -> None:
    mux = Mux(opens=True, streams_max=4)
    large = {str(number): "x" * 8000 for number in range(1 + HEAD_BYTES_MAX // 8000)}
    with pytest.raises(ValueError, match="too large"):
        mux.open({**REQUEST_HEAD, "headers": large})
    with pytest.raises(ValueError, match="too large"):
        mux.open({**REQUEST_HEAD, "headers": {str(number): "" for number in range(65)}})


@settings(max_examples=examples(60), deadline=None)
@given(st.integers(0, 2**32), st.integers(1, 5))
def test_every_body_arrives_intact_in_any_interleaving_and_no_stream_leaks(seed: int, streams: int) -> None:
    rng = random.Random(seed)
    pair = Pair(streams_max=8)
    bodies = {pair.client.open(REQUEST_HEAD): rng.randbytes(rng.randrange(1, 6 * CHUNK_BYTES)) for _ in range(streams)}
    wanted, got = dict(bodies), dict.fromkeys(bodies, b"")
    left: dict[int, deque[bytes]] = {}
    for number, body in bodies.items():
        pair.client.end(number)
        parts = [body[at : at + 40_000] for at in range(0, len(body), 40_000)]
        left[number] = deque(parts)
    pair.deliver()
    for number in bodies:
        pair.server.answer(number, RESPONSE_HEAD)
    while wanted:
        number = rng.choice(list(wanted))
        match rng.randrange(4):
            case 0 if left.get(number) and pair.server.room(number) >= 40_000:
                pair.server.put(number, left[number].popleft())
            case 1 if number in left and not left[number]:
                del left[number]
                pair.server.end(number)
                pair.server.forget(number)
            case 2:
                frame = pair.server.next_frame()
                if frame is not None:
                    pair.client.receive(parse(frame.raw()))
            case 3:
                got[number] += pair.client.take(number) or b""
                if pair.client.is_peer_done(number):
                    pair.client.forget(number)
                    assert got[number] == wanted.pop(number)
        while (frame := pair.client.next_frame()) is not None:
            pair.server.receive(parse(frame.raw()))
    pair.deliver()
    assert (len(pair.client._streams), len(pair.server._streams)) == (0, 0)
