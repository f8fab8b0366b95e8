"""The outgoing link to one peer: the choice of address, and the send queue.

A peer may have several addresses, not all reachable from here. The address that worked last is dialled first. While
that fails, every second attempt goes to one of the other addresses in turn.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Protocol

import aiohttp

from ringraft.consensus.core.messages import can_be_overtaken, join
from ringraft.consensus.transport.outage import has_recovered

BATCH_BYTES = 1024 * 1024
"""Queued messages are batched into WebSocket messages of about this size."""
WAITING_BYTES_MAX = 64 * 1024 * 1024
"""The limit on a link's send queue. Beyond it the link is closed, and the peer catches up after reconnecting."""


class Addresses(Protocol):
    """The node's address book, shared with the other subsystems."""

    def addresses_of(self, node_id: str) -> Sequence[str]:
        """The known addresses of a node, most likely first."""
        ...

    def succeeded(self, address: str, took_s: float = 0.0) -> None:
        """Record that ``address`` responded in ``took_s`` seconds."""
        ...


class NoAddresses:
    """An empty address book. Each peer is dialled at its address in the voter table."""

    def addresses_of(self, node_id: str) -> Sequence[str]:
        return ()

    def succeeded(self, address: str, took_s: float = 0.0) -> None: ...


class Outgoing:
    """The send queue and dialling state for one peer."""

    def __init__(self, peer_id: str, advertised: str, configured: str, addresses: Addresses) -> None:
        self.peer_id = peer_id
        self.advertised = advertised
        """The peer's address according to the voter table or its own handshake."""
        self._configured = configured
        """The peer's address in the settings.

        If all voters have moved, the voter table has only their old addresses.
        """
        self._addresses = addresses
        self.preferred = self._preferred_address()
        """The address that worked last, or is most likely to work."""
        self.dialled = self.preferred
        self.is_up = False
        self.dialling: asyncio.Task[None] | None = None
        self.refused_at = ""
        """The address at which the handshake last failed."""
        self.redial = asyncio.Event()
        """Set when the peer is known to be up, to dial it at once."""
        self.connecting: asyncio.Timeout | None = None
        """The timeout of the connection attempt in progress."""
        self.sending: asyncio.Task[None] | None = None
        """The sending task while the link is up. The link closes when this task ends."""
        self.pinged_s: float | None = None
        """The time of the oldest ping without an answer. It outlasts a connection, because a stall may break one."""
        self._dials = 0
        """The failed attempts since the peer was last connected or heard from."""
        self._endpoints: dict[str, tuple[str, int]] = {}
        """The IP address and port behind the address that worked last."""
        self._frames: deque[bytes] = deque()
        self._chunks: deque[bytes] = deque()
        """Snapshot chunks. They are sent singly when nothing else is queued, so a heartbeat waits for at most one."""
        self._bytes = 0
        self._more = asyncio.Event()

    # Choosing an address

    def _preferred_address(self) -> str:
        known = self._addresses.addresses_of(self.peer_id)
        return (
            known[0] if self.advertised in known else self.advertised
        )  # Trust the address book if it knows the latest address.

    def next_address(self) -> str:
        """The address for the next connection attempt."""
        named = (*self._addresses.addresses_of(self.peer_id), self.advertised, self._configured)
        others = [address for address in dict.fromkeys(named) if address != self.preferred]
        turn, is_others = divmod(self._dials, 2)
        self._dials += 1
        self.dialled = others[turn % len(others)] if others and is_others else self.preferred
        return self.dialled

    def linked(self, took_s: float, endpoint: tuple[str, int] | None) -> None:
        """Record a successful handshake with ``endpoint``, ``took_s`` seconds after dialling."""
        self._endpoints = {} if endpoint is None else {self.dialled: endpoint[:2]}
        self.clear()
        self.is_up, self.preferred, self._dials = True, self.dialled, 0
        self._addresses.succeeded(self.dialled, took_s)

    def moved(self, advertised: str) -> None:
        """Switch to the peer's new advertised address."""
        self.advertised = advertised
        self.preferred = self._preferred_address()
        if self.sending is not None and self.dialled != self.preferred:
            self.sending.cancel()
        self.dial_now()

    def dial_now(self) -> None:
        """Dial the peer's most likely address now, because the peer is known to be up. Abandon any other attempt."""
        self._dials = 0
        self.redial.set()
        if self.dialled != self.preferred:
            self._abandon_attempt()

    async def redial_after_outage(self) -> None:
        """Run beside a connection attempt, and start it again as soon as a silent peer can be reached."""
        endpoint = self._endpoints.get(self.preferred)
        if endpoint is not None and await has_recovered(*endpoint):
            self.dial_now()
            self._abandon_attempt()

    def _abandon_attempt(self) -> None:
        if self.connecting is not None and not self.connecting.expired():
            self.connecting.reschedule(asyncio.get_running_loop().time())

    # Sending

    def put(self, frame: bytes) -> bool:
        """Queue a frame. Returns False if the queue is over its limit."""
        (self._chunks if can_be_overtaken(frame) else self._frames).append(frame)
        self._bytes += len(frame)
        self._more.set()
        return self._bytes <= WAITING_BYTES_MAX

    def clear(self) -> None:
        self._frames.clear()
        self._chunks.clear()
        self._bytes = 0
        self._more.clear()

    async def send_all(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        """Send queued frames until cancelled. Raises ConnectionError or ClientError when the link breaks."""
        while True:
            await self._more.wait()
            self._more.clear()
            while self._frames or self._chunks:
                batch = [(self._frames or self._chunks).popleft()]
                size = len(batch[0])
                while self._frames and not can_be_overtaken(batch[0]) and size + len(self._frames[0]) <= BATCH_BYTES:
                    batch.append(self._frames.popleft())
                    size += len(batch[-1])
                self._bytes -= size
                await socket.send_bytes(batch[0] if len(batch) == 1 else join(batch))
