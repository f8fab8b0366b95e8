"""Many requests over one connection, frame by frame."""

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

ASKED = {"method": "GET", "target": "/health", "headers": {}, "principal": ["admin", "admin", None]}
ANSWERED = {"status": 200, "headers": {"Content-Type": "text/plain"}}
CHUNK = b"x" * CHUNK_BYTES


class Pair:
    """Both ends of a connection, and a record of what travelled."""

    def __init__(self, streams_max: int = 4, asker_max: int | None = None) -> None:
        self.asks = Mux(opens=True, streams_max=asker_max or streams_max)
        self.answers = Mux(opens=False, streams_max=streams_max)
        self.trace: list[str] = []

    def carry(self) -> str:
        """Send all that may be sent: what travelled, in order."""
        self.trace.clear()
        while self._one(self.asks, self.answers, ">") or self._one(self.answers, self.asks, "<"):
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
    one = pair.asks.open(ASKED)
    pair.asks.put(one, b"body")
    pair.asks.end(one)
    assert pair.carry() == ">1:open >1:data4 >1:end"
    assert pair.answers.head(one) == ASKED
    assert (pair.answers.take(one), pair.answers.is_peer_done(one)) == (b"body", True)
    pair.answers.answer(one, ANSWERED)
    pair.answers.put(one, b"fine")
    pair.answers.end(one)
    pair.answers.forget(one)
    assert pair.carry() == "<1:head <1:data4 <1:end"
    assert (pair.asks.head(one), pair.asks.take(one), pair.asks.is_peer_done(one)) == (ANSWERED, b"fine", True)
    pair.asks.forget(one)
    assert (len(pair.asks), len(pair.answers), pair.carry()) == (0, 0, "")


def answer_with(pair: Pair, number: int, chunks: int) -> None:
    """The answer's head and as much of its body as there is room for."""
    pair.answers.answer(number, ANSWERED)
    fill(pair, number, chunks)


def fill(pair: Pair, number: int, chunks: int) -> int:
    sent = 0
    while sent < chunks and pair.answers.room(number) >= CHUNK_BYTES:
        pair.answers.put(number, CHUNK)
        pair.carry()
        sent += 1
    return sent


def test_a_reader_that_stands_still_is_sent_no_more_than_its_window() -> None:
    pair = Pair()
    one = pair.asks.open(ASKED)
    pair.asks.end(one)
    pair.carry()
    pair.answers.answer(one, ANSWERED)
    assert fill(pair, one, 100) == WINDOW_BYTES // CHUNK_BYTES + 1, "the window, and one chunk that waits"
    assert pair.answers.room(one) == 0
    assert pair.asks.take(one) is not None
    assert pair.carry() == "", "half a window of credit is given at once, not every byte"
    assert pair.asks.take(one) is not None
    assert pair.carry() == f">1:credit{WINDOW_BYTES // 2} <1:data{CHUNK_BYTES}"


def test_bodies_take_turns_and_a_small_answer_passes_large_ones() -> None:
    pair = Pair()
    large, other, small = (pair.asks.open(ASKED) for _ in range(3))
    for number in (large, other, small):
        pair.asks.end(number)
    pair.carry()
    for number in (large, other):
        pair.answers.answer(number, ANSWERED)
        pair.answers.put(number, CHUNK)
    pair.answers.answer(small, ANSWERED)
    pair.answers.put(small, b"ok")
    pair.answers.end(small)
    sent = pair.carry().split()
    assert sent[:3] == ["<1:head", "<2:head", "<3:head"], "heads wait for no body"
    assert sent[3:] == [f"<1:data{CHUNK_BYTES}", f"<2:data{CHUNK_BYTES}", "<3:data2", "<3:end"]


def test_who_gives_up_is_heard_of_by_the_other() -> None:
    pair = Pair()
    one = pair.asks.open(ASKED)
    pair.carry()
    pair.asks.forget(one)
    assert pair.carry() == ">1:reset"
    with pytest.raises(Reset, match="was cancelled"):
        pair.answers.take(one)
    pair.answers.forget(one)
    assert len(pair.answers) == 0
    two = pair.asks.open(ASKED)
    pair.carry()
    pair.answers.reset(two, "broken here")
    pair.carry()
    with pytest.raises(Reset, match="broken here"):
        pair.asks.head(two)


def test_an_answer_before_the_end_of_the_request_ends_it() -> None:
    pair = Pair()
    one = pair.asks.open(ASKED)
    for _ in range(WINDOW_BYTES // CHUNK_BYTES + 1):
        pair.asks.put(one, CHUNK)
        pair.carry()
    pair.answers.answer(one, ANSWERED)
    pair.answers.end(one)
    pair.carry()
    assert pair.asks.is_peer_done(one)
    pair.asks.forget(one)
    assert pair.carry() == ">1:reset"
    pair.answers.forget(one)
    assert (len(pair.asks), len(pair.answers)) == (0, 0)


def test_no_more_streams_than_may_be() -> None:
    pair = Pair(streams_max=2)
    first = pair.asks.open(ASKED)
    pair.asks.open(ASKED)
    with pytest.raises(Full):
        pair.asks.open(ASKED)
    pair.asks.forget(first)
    third = pair.asks.open(ASKED)
    pair.carry()
    assert pair.answers.head(third) == ASKED, "one that was given up makes room at once"
    strange = Pair(streams_max=1, asker_max=2)
    strange.asks.open(ASKED)
    second = strange.asks.open(ASKED)
    strange.carry()
    with pytest.raises(Reset, match="1 requests are already in flight"):
        strange.asks.head(second)


@pytest.mark.parametrize(
    "frames",
    [
        [Frame(1, Kind.DATA, b"x")],
        [Frame(2, Kind.OPEN, ASKED)],
        [Frame(1, Kind.OPEN, ASKED), Frame(1, Kind.OPEN, ASKED)],
        [Frame(1, Kind.OPEN, ASKED), Frame(1, Kind.HEAD, ANSWERED)],
        [Frame(1, Kind.OPEN, ASKED), Frame(1, Kind.END), Frame(1, Kind.DATA, b"x")],
        [Frame(1, Kind.OPEN, ASKED), Frame(1, Kind.END), Frame(1, Kind.END)],
        [Frame(1, Kind.OPEN, ASKED), *[Frame(1, Kind.DATA, CHUNK)] * 5],
        [Frame(1, Kind.OPEN, ASKED), Frame(1, Kind.CREDIT, 1)],
    ],
)  # fmt: skip
def test_an_end_that_breaks_the_rules_is_not_spoken_to(frames: list[Frame]) -> None:
    mux = Mux(opens=False, streams_max=4)
    for frame in frames[:-1]:
        mux.receive(frame)
    with pytest.raises(BadFrame):
        mux.receive(frames[-1])


def test_bytes_before_the_head_of_an_answer_are_refused() -> None:
    mux = Mux(opens=True, streams_max=4)
    mux.open(ASKED)
    with pytest.raises(BadFrame):
        mux.receive(Frame(1, Kind.DATA, b"x"))
    with pytest.raises(BadFrame):
        mux.receive(Frame(1, Kind.OPEN, ASKED))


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
        msgpack.packb([1, "open", ANSWERED]),
        msgpack.packb([1, "open", {**ASKED, "target": "http://127.0.0.1/"}]),
        msgpack.packb([1, "open", {**ASKED, "headers": {"a": 1}}]),
        msgpack.packb([1, "open", {**ASKED, "more": 1}]),
        msgpack.packb([1, "open", {**ASKED, "principal": ["a", "admin"]}]),
        msgpack.packb([1, "head", {**ANSWERED, "status": 101}]),
        msgpack.packb([1, "head", ASKED]),
        b"x" * (FRAME_BYTES_MAX + 1),
    ],
)  # fmt: skip
def test_what_is_no_frame_is_told_apart(raw: bytes) -> None:
    with pytest.raises(BadFrame):
        parse(raw)


def test_heads_are_bounded_before_they_travel() -> None:
    mux = Mux(opens=True, streams_max=4)
    large = {str(number): "x" * 8000 for number in range(1 + HEAD_BYTES_MAX // 8000)}
    with pytest.raises(ValueError, match="too large"):
        mux.open({**ASKED, "headers": large})
    with pytest.raises(ValueError, match="too large"):
        mux.open({**ASKED, "headers": {str(number): "" for number in range(65)}})


@settings(max_examples=examples(60), deadline=None)
@given(st.integers(0, 2**32), st.integers(1, 5))
def test_whatever_the_order_every_body_arrives_whole_and_nothing_stays(seed: int, streams: int) -> None:
    rng = random.Random(seed)
    pair = Pair(streams_max=8)
    bodies = {pair.asks.open(ASKED): rng.randbytes(rng.randrange(1, 6 * CHUNK_BYTES)) for _ in range(streams)}
    wanted, got = dict(bodies), dict.fromkeys(bodies, b"")
    left: dict[int, deque[bytes]] = {}
    for number, body in bodies.items():
        pair.asks.end(number)
        parts = [body[at : at + 40_000] for at in range(0, len(body), 40_000)]
        left[number] = deque(parts)
    pair.carry()
    for number in bodies:
        pair.answers.answer(number, ANSWERED)
    while wanted:
        number = rng.choice(list(wanted))
        match rng.randrange(4):
            case 0 if left.get(number) and pair.answers.room(number) >= 40_000:
                pair.answers.put(number, left[number].popleft())
            case 1 if number in left and not left[number]:
                del left[number]
                pair.answers.end(number)
                pair.answers.forget(number)
            case 2:
                frame = pair.answers.next_frame()
                if frame is not None:
                    pair.asks.receive(parse(frame.raw()))
            case 3:
                got[number] += pair.asks.take(number) or b""
                if pair.asks.is_peer_done(number):
                    pair.asks.forget(number)
                    assert got[number] == wanted.pop(number)
        while (frame := pair.asks.next_frame()) is not None:
            pair.answers.receive(parse(frame.raw()))
    pair.carry()
    assert (len(pair.asks._streams), len(pair.answers._streams)) == (0, 0)
