"""The link to one peer: where it is dialled, and the frames that wait to be sent there.

A peer may have several addresses, of which some work from here. It is dialled where it was linked last; while
that fails, every other dial goes to one of its other addresses in turn.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Protocol

import aiohttp

from ringraft.consensus.core.messages import join, may_wait

BATCH_BYTES = 1024 * 1024
"""Messages that wait together travel in one WebSocket message of about this size."""
WAITING_BYTES_MAX = 64 * 1024 * 1024
"""A link that falls further behind is closed: the peer catches up from the log when it is back."""


class Addresses(Protocol):
    """The node's one memory of where others are and which of their addresses work."""

    def addresses_of(self, node_id: str) -> Sequence[str]:
        """Where a node is reached, the likeliest first; empty for one that nobody named."""
        ...

    def succeeded(self, address: str, took_s: float = 0.0) -> None:
        """``address`` answered after ``took_s`` seconds."""
        ...


class NoAddresses:
    """Knows nobody: each peer has the address that the log says."""

    def addresses_of(self, node_id: str) -> Sequence[str]:
        return ()

    def succeeded(self, address: str, took_s: float = 0.0) -> None: ...


class Outgoing:
    """The link to one peer: frames that wait, and the task that dials and sends."""

    def __init__(self, peer_id: str, said: str, configured: str, addresses: Addresses) -> None:
        self.peer_id = peer_id
        self.said = said
        """Where the log or the peer itself says that it is."""
        self._configured = configured
        """Where the configuration has it: all voters may have moved, and the log knows where each of them was."""
        self._addresses = addresses
        self.likeliest = self._likeliest()
        """Where it was linked last, or is expected."""
        self.dialled = self.likeliest
        self.is_up = False
        self.dialling: asyncio.Task[None] | None = None
        self.refused = ""
        """What the peer said when it refused this node last."""
        self.redial = asyncio.Event()
        """Set when the peer showed that it is there: dial now."""
        self.connecting: asyncio.Timeout | None = None
        """While a connection is asked for: when that ends."""
        self.sending: asyncio.Task[None] | None = None
        """While it is connected; the link breaks when this ends."""
        self._dials = 0
        """In vain, since it was linked or heard last."""
        self._frames: deque[bytes] = deque()
        self._pieces: deque[bytes] = deque()
        """Of a snapshot; they leave one by one while nothing else waits, so a heartbeat is behind one at most."""
        self._bytes = 0
        self._more = asyncio.Event()

    # Where

    def _likeliest(self) -> str:
        known = self._addresses.addresses_of(self.peer_id)
        return known[0] if self.said in known else self.said  # What knows the newest address knows which one works.

    def next_address(self) -> str:
        """Where to dial now."""
        named = (*self._addresses.addresses_of(self.peer_id), self.said, self._configured)
        others = [address for address in dict.fromkeys(named) if address != self.likeliest]
        turn, is_others = divmod(self._dials, 2)
        self._dials += 1
        self.dialled = others[turn % len(others)] if others and is_others else self.likeliest
        return self.dialled

    def linked(self, took_s: float) -> None:
        """The peer has proven itself where it was dialled, ``took_s`` seconds after that."""
        self.clear()
        self.is_up, self.refused, self.likeliest, self._dials = True, "", self.dialled, 0
        self._addresses.succeeded(self.dialled, took_s)

    def moved(self, said: str) -> None:
        """The peer is to be reached at ``said`` from now on."""
        self.said = said
        self.likeliest = self._likeliest()
        if self.sending is not None and self.dialled != self.likeliest:
            self.sending.cancel()
        self.hint()

    def hint(self) -> None:
        """The peer showed that it is there: dial it now where it is likeliest, and wait at no other address for it."""
        self._dials = 0
        self.redial.set()
        connecting = self.connecting
        if connecting is not None and not connecting.expired() and self.dialled != self.likeliest:
            connecting.reschedule(asyncio.get_running_loop().time())

    # What

    def put(self, frame: bytes) -> bool:
        """Queue a frame; False when the link is too far behind."""
        (self._pieces if may_wait(frame) else self._frames).append(frame)
        self._bytes += len(frame)
        self._more.set()
        return self._bytes <= WAITING_BYTES_MAX

    def clear(self) -> None:
        self._frames.clear()
        self._pieces.clear()
        self._bytes = 0
        self._more.clear()

    async def send_all(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        """Send what waits, for ever; raises ConnectionError or ClientError when the link breaks."""
        while True:
            await self._more.wait()
            self._more.clear()
            while self._frames or self._pieces:
                batch = [(self._frames or self._pieces).popleft()]
                size = len(batch[0])
                while not may_wait(batch[0]) and self._frames and size + len(self._frames[0]) <= BATCH_BYTES:
                    batch.append(self._frames.popleft())
                    size += len(batch[-1])
                self._bytes -= size
                await socket.send_bytes(batch[0] if len(batch) == 1 else join(batch))
