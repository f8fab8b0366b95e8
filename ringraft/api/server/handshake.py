"""A connection until its TLS handshake has ended: nothing of it is read as HTTP before.

The handshake is begun here and not by the listener, so that a connection takes its place among all others while
it still says nothing, and so that each one is met with the certificate there is at that moment.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ringraft.tls.contexts import Contexts

if TYPE_CHECKING:
    from ringraft.api.server.connection import Doors

log = logging.getLogger(__name__)

FAREWELL_S: Final = 1.0
"""How long the other side may take to say goodbye; a connection is closed then without."""


class _Early(asyncio.Protocol):
    """What came together with the end of the handshake, until there is somebody to read it."""

    def __init__(self) -> None:
        self.pieces: list[bytes] = []

    def data_received(self, data: bytes) -> None:
        self.pieces.append(data)


class Handshake(asyncio.Protocol):
    """Turns a connection that shakes hands in time into one of those that ``make`` makes, and closes every other."""

    def __init__(self, make: Callable[[], asyncio.Protocol], doors: Doors, contexts: Contexts) -> None:
        self._make = make
        self._doors = doors
        self._contexts = contexts
        self._shaking: asyncio.Task[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        transport.pause_reading()
        peer = transport.get_extra_info("peername")
        address = peer[0] if isinstance(peer, tuple) else ""
        is_reserved = self._doors.enter(address)
        if is_reserved is None:
            self._doors.count("full")
            transport.abort()
            return
        self._shaking = asyncio.get_running_loop().create_task(self._shake(transport, address, is_reserved))

    async def _shake(self, transport: asyncio.Transport, address: str, is_reserved: bool) -> None:
        early = _Early()
        try:
            secured = await asyncio.get_running_loop().start_tls(
                transport,
                early,
                self._contexts.server,
                server_side=True,
                ssl_handshake_timeout=self._doors.header_timeout_s,
                ssl_shutdown_timeout=FAREWELL_S,
            )
        except OSError as fault:
            self._doors.count("handshake")
            # One that only went away was a load balancer's, or a scanner's.
            level = logging.INFO if isinstance(fault, ssl.SSLError) else logging.DEBUG
            log.log(level, "connection refused action=tls_refused from=%s: %s", address, fault or type(fault).__name__)
            return
        finally:
            self._doors.leave(address, reserved=is_reserved)
        if secured is None:  # It ended in the same moment.
            return
        connection = self._make()
        secured.set_protocol(connection)
        connection.connection_made(secured)
        for piece in early.pieces:
            connection.data_received(piece)
