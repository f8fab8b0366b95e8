"""Multiplexes many requests over one connection. It does no I/O: callers pass frames in and take frames out.

Each direction of a stream has a flow-control window, which is replenished as the reader consumes bytes. So a slow
reader slows only its own writer. Control frames go first, and bodies are sent round robin by chunk, so a small response
waits for at most one chunk of each other stream.

HTTP/2 (the h2 library) could do this job, but the frame format is fixed by released workers and voters.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from ringraft.relay.wire import CHUNK_BYTES, WINDOW_BYTES, BadFrame, Frame, Head, Kind, head_fits


class Full(Exception):
    """The connection has reached its stream limit."""


class Reset(Exception):
    """The stream was reset. The message gives the reason."""


@dataclass(slots=True)
class _Stream:
    head: Head | None = None
    """The peer's request head or response head."""
    incoming: deque[bytes] = field(default_factory=deque)
    unacknowledged: int = 0
    """Bytes that were read here, but not yet returned to the peer as flow-control credit."""
    open_window: int = WINDOW_BYTES
    """Bytes that the peer may still send."""
    is_peer_done: bool = False
    outgoing: deque[bytes] = field(default_factory=deque)
    credit: int = WINDOW_BYTES
    """Bytes that may still be sent."""
    wants_end: bool = False
    has_ended: bool = False
    is_forgotten: bool = False
    """This end has released the stream. It is removed once its end frame is sent."""
    has_answered: bool = False
    fault: str | None = None


class Mux:
    """One end of a connection. If ``opens``, this end opens the streams and the peer serves them."""

    def __init__(self, *, opens: bool, streams_max: int) -> None:
        self._opens = opens
        self._streams_max = streams_max
        self._streams: dict[int, _Stream] = {}
        self._newest = 0
        self._control_frames: deque[Frame] = deque()
        self._send_queue: deque[int] = deque()
        """Round-robin queue of the streams that have data to send."""

    def __len__(self) -> int:
        """Return the number of open streams."""
        return sum(not stream.is_forgotten and stream.fault is None for stream in self._streams.values())

    # Calls from the local user of the connection.

    def open(self, head: Head) -> int:
        """Open a stream. Raises Full, or ValueError if the head is too large."""
        assert self._opens, "only the end that accepted the connection may open streams"
        if len(self) >= self._streams_max:
            raise Full(f"{self._streams_max} requests are in flight on this connection")
        if not head_fits(head):
            raise ValueError("the request's URL and headers are too large to be relayed")
        self._newest += 1
        self._streams[self._newest] = _Stream()
        self._control_frames.append(Frame(self._newest, Kind.OPEN, head))
        return self._newest

    def answer(self, number: int, head: Head) -> None:
        """Send the response's status and headers, once. Raises Reset, or ValueError if they are too large."""
        stream = self._usable(number)
        assert not self._opens and not stream.has_answered, (
            "only the end that serves a request may send its response headers, and only once"
        )
        if not head_fits(head):
            raise ValueError("the response's headers are too large to be relayed")
        stream.has_answered = True
        self._control_frames.append(Frame(number, Kind.HEAD, head))

    def room(self, number: int) -> int:
        """Return the number of bytes that can be queued on a stream now. Raises Reset if the stream was reset."""
        stream = self._usable(number)
        return max(0, CHUNK_BYTES - sum(map(len, stream.outgoing)))

    def put(self, number: int, data: bytes) -> None:
        """Queue at most ``CHUNK_BYTES`` for sending. Raises Reset."""
        stream = self._usable(number)
        assert 0 < len(data) <= CHUNK_BYTES and not stream.wants_end, (
            "data must be 1 to CHUNK_BYTES bytes, and the stream must not have ended"
        )
        stream.outgoing.append(data)
        self._schedule(number)

    def end(self, number: int) -> None:
        """End this direction of the stream. Raises Reset."""
        self._usable(number).wants_end = True
        self._schedule(number)

    def reset(self, number: int, reason: str) -> None:
        """Reset a stream. Does nothing if it is already gone."""
        if self._streams.pop(number, None) is not None:
            self._control_frames.append(Frame(number, Kind.RESET, reason[:200]))

    def head(self, number: int) -> Head | None:
        """Return the peer's request or response head, or None if it has not arrived. Raises Reset."""
        return self._usable(number).head

    def take(self, number: int) -> bytes | None:
        """Return the next received bytes, or None. Raises Reset."""
        stream = self._usable(number)
        if not stream.incoming:
            return None
        data = stream.incoming.popleft()
        stream.unacknowledged += len(data)
        if stream.unacknowledged >= WINDOW_BYTES // 2 and not stream.is_peer_done:
            self._control_frames.append(Frame(number, Kind.CREDIT, stream.unacknowledged))
            stream.open_window += stream.unacknowledged
            stream.unacknowledged = 0
        return data

    def is_peer_done(self, number: int) -> bool:
        """Return True if the peer has ended the stream and all bytes were read. Raises Reset."""
        stream = self._usable(number)
        return stream.is_peer_done and not stream.incoming

    def forget(self, number: int) -> None:
        """Release a stream. Queued data is still sent if the peer waits for it."""
        stream = self._streams.get(number)
        if stream is None:
            return
        if stream.fault is not None or (stream.is_peer_done and stream.has_ended):
            del self._streams[number]
        elif not self._opens and stream.is_peer_done and stream.wants_end:
            stream.is_forgotten = True
        else:
            # After a complete response, the rest of the request is not needed.
            self.reset(number, "the stream was cancelled")

    # Frames.

    def next_frame(self) -> Frame | None:
        """Return the next frame to send, or None if no frame may be sent now."""
        if self._control_frames:
            return self._control_frames.popleft()
        for _ in range(len(self._send_queue)):
            number = self._send_queue.popleft()
            stream = self._streams.get(number)
            if stream is None:
                continue
            if stream.outgoing and stream.credit:
                return self._next_chunk(number, stream)
            if stream.wants_end and not stream.outgoing:
                stream.has_ended = True
                if stream.is_forgotten:
                    del self._streams[number]
                return Frame(number, Kind.END)
            # A stream without credit is queued again when credit arrives.
        return None

    def _next_chunk(self, number: int, stream: _Stream) -> Frame:
        data = stream.outgoing.popleft()
        now, later = data[: stream.credit], data[stream.credit :]
        if later:
            stream.outgoing.appendleft(later)
        stream.credit -= len(now)
        if stream.outgoing or stream.wants_end:
            self._send_queue.append(number)
        return Frame(number, Kind.DATA, now)

    def receive(self, frame: Frame) -> int | None:
        """Process a frame. If it opens a stream, return the stream's number. Raises BadFrame."""
        number = frame.stream
        if frame.kind is Kind.OPEN:
            return self._opened(frame)
        stream = self._streams.get(number)
        if stream is None:
            if number > self._newest:
                raise BadFrame(f"stream {number} was never opened")
            return None  # The stream was reset here, and the peer does not know yet.
        match frame.kind:
            case Kind.HEAD:
                if not self._opens or stream.head is not None:
                    raise BadFrame(f"stream {number} sent an unexpected response head")
                stream.head = frame.body
            case Kind.DATA:
                stream.open_window -= len(frame.body)
                if stream.open_window < 0 or stream.is_peer_done or stream.head is None:
                    raise BadFrame(f"stream {number} sent data outside its flow-control window")
                stream.incoming.append(frame.body)
            case Kind.END:
                if stream.is_peer_done or stream.head is None:
                    raise BadFrame(f"stream {number} ended unexpectedly")
                stream.is_peer_done = True
            case Kind.CREDIT:
                stream.credit += frame.body
                if stream.credit > WINDOW_BYTES:
                    raise BadFrame(f"stream {number} granted more credit than its flow-control window")
                self._schedule(number)
            case Kind.RESET:
                stream.fault = frame.body
                stream.outgoing.clear()
                if stream.is_forgotten:
                    del self._streams[number]
            case Kind.OPEN:
                raise AssertionError("handled above")
        return None

    def _opened(self, frame: Frame) -> int | None:
        if self._opens or frame.stream != self._newest + 1:
            raise BadFrame(f"stream {frame.stream} may not be opened by the peer")
        self._newest = frame.stream
        self._streams[frame.stream] = _Stream(head=frame.body)
        if len(self) > self._streams_max:
            self.reset(frame.stream, f"{self._streams_max} requests are already in flight")
            return None
        return frame.stream

    def _schedule(self, number: int) -> None:
        stream = self._streams[number]
        if (stream.outgoing or stream.wants_end) and not stream.has_ended and number not in self._send_queue:
            self._send_queue.append(number)

    def _usable(self, number: int) -> _Stream:
        stream = self._streams.get(number)
        if stream is None:
            raise Reset("the stream was reset")
        if stream.fault is not None:
            raise Reset(stream.fault)
        return stream
