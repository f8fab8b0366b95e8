"""A relay connection: runs a ``Mux`` over a WebSocket, and offers awaitable reads and writes on its streams."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import Any, Protocol

from aiohttp import ClientError, WSMsgType

from ringraft.relay.mux import Mux, Reset
from ringraft.relay.wire import CHUNK_BYTES, BadFrame, Head, Kind, parse

log = logging.getLogger(__name__)

CLOSE_PROTOCOL = 1002
CLOSE_GOING_AWAY = 1001


class Socket(Protocol):
    """The methods that aiohttp's client and server WebSockets have in common."""

    async def send_bytes(self, data: bytes) -> None: ...

    async def receive(self) -> Any: ...

    async def close(self, *, code: int = 1000, message: bytes = b"") -> Any: ...


class StreamTimeout(Exception):
    """The peer made no progress within the timeout."""


class Stream:
    """One request and its response, at either end."""

    def __init__(self, link: Link, number: int) -> None:
        self._link = link
        self._number = number

    async def head(self, *, within_s: float) -> Head:
        """Wait for the peer's request or response head (start line and headers). Raises Reset, StreamTimeout."""
        end_s = _after(within_s)
        while (head := self._link.mux.head(self._number)) is None:
            await self._link.wait_for_activity(end_s)
        return head

    async def read(self, *, within_s: float) -> bytes | None:
        """Return the next bytes, or None at the end. Raises Reset, or StreamTimeout after ``within_s``."""
        mux, end_s = self._link.mux, _after(within_s)
        while True:
            data = mux.take(self._number)
            if data is not None:
                self._link.wake()  # A window update may be due.
                return data
            if mux.is_peer_done(self._number):
                return None
            await self._link.wait_for_activity(end_s)

    async def chunks(self, *, within_s: float) -> AsyncGenerator[bytes]:
        """Yield the body's chunks. Raises Reset, StreamTimeout."""
        while (data := await self.read(within_s=within_s)) is not None:
            yield data

    async def whole(self, bytes_max: int, *, within_s: float) -> bytes:
        """Read the whole body. Raises Reset, StreamTimeout, or ValueError if it exceeds ``bytes_max``."""
        body = bytearray()
        async with aclosing(self.chunks(within_s=within_s)) as chunks:
            async for data in chunks:
                body += data
                if len(body) > bytes_max:
                    raise ValueError(f"the body has more than {bytes_max} bytes")
        return bytes(body)

    def answer(self, head: Head) -> None:
        """Send the response's status and headers. Raises Reset, ValueError."""
        self._link.mux.answer(self._number, head)
        self._link.wake()

    async def write(self, data: bytes, *, within_s: float) -> None:
        """Send bytes, waiting for flow control. Raises Reset, StreamTimeout."""
        mux = self._link.mux
        for first in range(0, len(data), CHUNK_BYTES):
            part = data[first : first + CHUNK_BYTES]
            end_s = _after(within_s)
            while mux.room(self._number) < len(part):
                await self._link.wait_for_activity(end_s)
            mux.put(self._number, part)
            self._link.wake()

    def end(self) -> None:
        """End this direction of the stream. Raises Reset."""
        self._link.mux.end(self._number)
        self._link.wake()

    def close(self) -> None:
        """Release the stream, in any state."""
        self._link.mux.forget(self._number)
        self._link.wake()


Serve = Callable[[Stream], Awaitable[None]]


class Link:
    """One end of a connection. ``serve`` handles the peer's streams, and is None at the end that opens streams."""

    def __init__(self, socket: Socket, *, streams_max: int, serve: Serve | None = None) -> None:
        self.mux = Mux(opens=serve is None, streams_max=streams_max)
        self.began_s = time.monotonic()
        self.served = 0
        """Number of requests started on this connection."""
        self._socket = socket
        self._serve = serve
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._send_ready = asyncio.Event()
        """Set when there may be a frame to send."""
        self._activity: asyncio.Future[None] | None = None
        self._is_closed = False

    @property
    def is_open(self) -> bool:
        return not self._is_closed

    def open(self, head: Head) -> Stream:
        """Start a request. Raises Full, ValueError, or Reset if the connection is closed."""
        if self._is_closed:
            raise Reset("the relay connection is closed")
        stream = Stream(self, self.mux.open(head))
        self.served += 1
        self.wake()
        return stream

    def wake(self) -> None:
        """Wake the task that sends queued frames over the WebSocket."""
        self._send_ready.set()

    async def wait_for_activity(self, end_s: float) -> None:
        """Wait for any activity on the connection. Raises StreamTimeout at ``end_s``, or Reset if it is closed."""
        if self._is_closed:
            raise Reset("the relay connection is closed")
        if self._activity is None or self._activity.done():
            self._activity = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout_at(end_s):
                await asyncio.shield(self._activity)
        except TimeoutError:
            raise StreamTimeout("timed out waiting for the other end of the relay connection") from None

    async def run(self) -> str:
        """Send and receive frames until the connection ends. Return the reason."""
        sender = asyncio.create_task(self._send(), name="relay-sender")
        reason = "this node closed the relay connection"
        try:
            reason = await self._receive()
        finally:
            self._is_closed = True
            tasks = [sender, *self._tasks.values()]
            for task in tasks:
                task.cancel()
            self._signal_activity()
            await asyncio.gather(*tasks, return_exceptions=True)
        return reason

    async def close(self, code: int = CLOSE_GOING_AWAY, message: bytes = b"") -> None:
        """Close the connection and wake all waiting streams."""
        self._is_closed = True
        self._signal_activity()
        await self._socket.close(code=code, message=message)

    # Internals.

    async def _receive(self) -> str:
        while True:
            message = await self._socket.receive()
            if message.type is not WSMsgType.BINARY:
                return f"the peer closed the relay connection ({message.extra or message.data or message.type.name})"
            try:
                frame = parse(message.data)
                number = self.mux.receive(frame)
            except BadFrame as fault:
                log.warning("closing the relay connection after a bad frame action=relay_bad_frame fault=%s", fault)
                await self.close(CLOSE_PROTOCOL, str(fault).encode()[:120])
                return str(fault)
            if number is not None:
                assert self._serve is not None, "only the end that serves requests accepts new streams"
                self.served += 1
                task = asyncio.create_task(self._answer(number, self._serve), name="relay-answer")
                self._tasks[number] = task
                task.add_done_callback(partial(self._answered, number))
            if frame.kind is Kind.RESET and frame.stream in self._tasks:
                self._tasks[frame.stream].cancel()
            self._signal_activity()
            self.wake()

    def _answered(self, number: int, _task: asyncio.Task[None]) -> None:
        del self._tasks[number]

    async def _answer(self, number: int, serve: Serve) -> None:
        stream = Stream(self, number)
        try:
            await serve(stream)
        except (Reset, StreamTimeout, ValueError) as fault:
            self.mux.reset(number, str(fault))
        finally:
            stream.close()

    async def _send(self) -> None:
        try:
            while True:
                frame = self.mux.next_frame()
                if frame is None:
                    self._send_ready.clear()
                    await self._send_ready.wait()
                    continue
                await self._socket.send_bytes(frame.raw())
                self._signal_activity()
        except (ConnectionError, ClientError, RuntimeError) as fault:
            log.debug("relay connection broke action=relay_broken fault=%r", fault)
            await self._socket.close()

    def _signal_activity(self) -> None:
        if self._activity is not None and not self._activity.done():
            self._activity.set_result(None)


def _after(within_s: float) -> float:
    """Return the deadline ``within_s`` seconds from now, on the event loop's clock."""
    return asyncio.get_running_loop().time() + within_s
