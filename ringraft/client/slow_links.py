"""What every transfer needs on a slow link: a time-out on a lack of progress, and pieces that suit the link.

A link of 0.5 Mbit/s that a dozen requests share gives each 5 kB/s. So no request has a fixed time for its body.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import socket
import struct
import sys
import termios
import time
from collections.abc import AsyncIterator, Callable
from types import TracebackType
from typing import Final

import aiohttp
from aiohttp.abc import AbstractStreamWriter

BYTES_PER_S_MIN: Final = 512
"""A slower transfer counts as stalled, so that a peer cannot hold a request open by sending single bytes."""
SMALL_BYTES: Final = 2048
"""A body of this size is one or two packets, and is not watched."""
SLICE_BYTES: Final = 256 << 10
WATCH_S: Final = 0.25
PIECE_BYTES_MIN: Final = 16 << 10
PIECE_BYTES_FIRST: Final = 128 << 10
PIECE_BYTES_MAX: Final = 4 << 20
PIECE_S: Final = 1.5
"""The time that a piece should take. A broken connection loses one piece, and a lease's renewal may queue behind it."""
PIECES_AT_ONCE: Final = 4
"""To or from one peer. More connections would take the link from heartbeats and renewals."""
RESUME_S_MAX: Final = 60.0
SO_NWRITE: Final = 0x1024
"""A socket option of macOS, from its ``sys/socket.h``."""


class StallTimeout:
    """Like ``asyncio.timeout``, but each ``BYTES_PER_S_MIN`` bytes that move add a second, up to ``stall_s`` ahead."""

    __slots__ = ("_stall_s", "_timeout", "_watch")

    def __init__(self, stall_s: float) -> None:
        self._stall_s = stall_s
        self._timeout = asyncio.timeout(stall_s)
        self._watch: asyncio.TimerHandle | None = None

    async def __aenter__(self) -> StallTimeout:
        await self._timeout.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._watch is not None:
            self._watch.cancel()
        self._stall_s = 0.0
        await self._timeout.__aexit__(kind, error, trace)

    def moved(self, count: int) -> None:
        if self._stall_s and not self._timeout.expired() and (when := self._timeout.when()) is not None:
            latest = asyncio.get_running_loop().time() + self._stall_s
            self._timeout.reschedule(min(latest, when + count / BYTES_PER_S_MIN))

    def watch(self, sent_bytes: Callable[[], int], counted: int = 0) -> None:
        """Count the growth of ``sent_bytes`` as progress, from now on."""
        if self._watch is not None:
            self._watch.cancel()
        if (sent := sent_bytes()) > counted:
            self.moved(sent - counted)
        if self._stall_s:
            self._watch = asyncio.get_running_loop().call_later(WATCH_S, self.watch, sent_bytes, max(sent, counted))

    def sending(self, data: bytes | None) -> bytes | Body | None:
        """``data`` as the body of a request, whose sending counts as progress."""
        if data is None or len(data) <= SMALL_BYTES:
            return data

        async def slices() -> AsyncIterator[bytes]:
            for first in range(0, len(data), SLICE_BYTES):
                yield data[first : first + SLICE_BYTES]
                await asyncio.sleep(0)

        return Body(slices, len(data), self)

    async def read(self, response: aiohttp.ClientResponse) -> bytes:
        """The body of a response, whose arrival counts as progress."""
        if response.content.is_eof():
            return await response.read()
        parts = []
        async for part in response.content.iter_any():
            parts.append(part)
            self.moved(len(part))
        return b"".join(parts)


class Body(aiohttp.Payload):
    """A request's body of ``size_bytes``. aiohttp calls ``chunks`` again if it has to use another connection."""

    def __init__(self, chunks: Callable[[], AsyncIterator[bytes]], size_bytes: int, timeout: StallTimeout) -> None:
        super().__init__(chunks, content_type="application/octet-stream")
        self._chunks = chunks
        self._size_bytes = size_bytes
        self._timeout = timeout
        self._transport: asyncio.Transport | None = None
        self._written = 0
        self._begun_s = self._moved_s = 0.0
        self.sent_bytes = 0

    @property
    def size(self) -> int:
        return self._size_bytes

    @property
    def autoclose(self) -> bool:
        return True

    def decode(self, encoding: str = "utf-8", errors: str = "strict") -> str:
        raise TypeError("a streamed body has no text")

    async def write(self, writer: AbstractStreamWriter) -> None:
        self._transport, self._written, self.sent_bytes = getattr(writer, "transport", None), 0, 0
        self._begun_s = self._moved_s = time.monotonic()
        self._timeout.watch(self._measure)
        async for chunk in self._chunks():
            self._written += len(chunk)
            await writer.write(chunk)

    @property
    def moving_s(self) -> float:
        """The time from the first byte to the last one that was seen to leave."""
        return self._moved_s - self._begun_s

    def _measure(self) -> int:
        """The bytes that the peer has acknowledged. Buffers take seconds' worth of a slow link at once."""
        transport = self._transport
        if self._written and transport is not None and not transport.is_closing():
            waiting = transport.get_write_buffer_size()
            with contextlib.suppress(OSError, ValueError, AttributeError):
                waiting += _unacknowledged_bytes(transport.get_extra_info("socket"))
            if self._written - waiting > self.sent_bytes:
                self.sent_bytes, self._moved_s = self._written - waiting, time.monotonic()
        return self.sent_bytes


def _unacknowledged_bytes(connection: socket.socket) -> int:
    """Return the bytes that wait in a socket's send buffer. Raises OSError where the system does not tell."""
    if sys.platform == "darwin":
        return connection.getsockopt(socket.SOL_SOCKET, SO_NWRITE)
    count: int = struct.unpack("i", fcntl.ioctl(connection.fileno(), termios.TIOCOUTQ, bytes(4)))[0]
    return count


class Pace:
    """The pieces that go to one peer, or that come from it: their size, and how many at once."""

    def __init__(self) -> None:
        self.piece_bytes = PIECE_BYTES_FIRST
        self._bytes_max = PIECE_BYTES_MAX
        self._turns = asyncio.Semaphore(PIECES_AT_ONCE)
        self._silences = 0
        self._is_silent = False

    def took(self, size_bytes: int, seconds: float) -> None:
        """Adapt to a piece that has arrived."""
        fitting = min(4 * size_bytes, int(size_bytes * PIECE_S / max(seconds, 1e-3)))
        if seconds < PIECE_S:
            self.piece_bytes = min(self._bytes_max, max(self.piece_bytes, fitting))
        elif size_bytes >= PIECE_BYTES_MIN:
            self.piece_bytes = max(PIECE_BYTES_MIN, min(self.piece_bytes, fitting))

    def stay_below(self, size_bytes: int) -> bool:
        """Adapt to a proxy that refuses pieces of this size. Return False if they cannot be smaller."""
        self._bytes_max = max(PIECE_BYTES_MIN, min(self._bytes_max, size_bytes // 2))
        self.piece_bytes = min(self.piece_bytes, self._bytes_max)
        return self._bytes_max < size_bytes

    def failed(self) -> None:
        self.piece_bytes = max(PIECE_BYTES_MIN, self.piece_bytes // 4)

    @contextlib.asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Wait until a piece may be sent. Raises TimeoutError if the peer has turned out to be silent meanwhile."""
        silences = self._silences
        async with self._turns:
            if self._is_silent and self._silences > silences:
                raise TimeoutError
            try:
                yield
            except (TimeoutError, aiohttp.ClientError) as error:
                self.failed()
                self._is_silent = isinstance(error, TimeoutError)
                self._silences += self._is_silent
                raise
            self._is_silent = False


class Investment:
    """The time that a transfer has taken, which bounds the wait for its peer after a break."""

    def __init__(self) -> None:
        self._begun_s = self._moved_s = time.monotonic()

    def moved(self) -> None:
        self._moved_s = time.monotonic()

    def is_worth_resuming(self) -> bool:
        """Whether waiting for this peer has so far cost less than starting again would."""
        return time.monotonic() - self._moved_s < min(RESUME_S_MAX, self._moved_s - self._begun_s)
