"""The peer handshake: negotiates the protocol version, and limits connections that are not authenticated yet.

Each end names its oldest and newest version, and the link uses the newest that both support. Releases that know only
version 3 accept no other value in ``version``, so that field carries the oldest. Messages of a later version are sent
only on links that negotiated it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple, Protocol, runtime_checkable

import aiohttp
import msgpack
from aiohttp import WSMsgType, web

HELLO_BYTES_MAX = 4096


class HandshakeError(Exception):
    """The peer failed authentication or has no protocol version in common with this node."""


class VersionRange(NamedTuple):
    """The protocol versions that one end supports."""

    oldest: int
    newest: int

    def describe(self) -> str:
        return str(self.newest) if self.oldest == self.newest else f"{self.oldest} to {self.newest}"

    def handshake_fields(self) -> dict[str, int]:
        """The handshake fields that announce this range."""
        return {"version": self.oldest, "newest": self.newest}

    def negotiate(self, fields: Mapping[str, Any]) -> int | None:
        """The version to use with a peer that sent these fields, or None if there is no common version."""
        oldest = fields.get("version", self.oldest)
        newest = fields.get("newest", oldest)
        if type(oldest) is not int or type(newest) is not int:
            return None
        version = min(newest, self.newest)
        return version if version >= max(oldest, self.oldest) else None


SUPPORTED_VERSIONS = VersionRange(3, 3)
"""Each release also supports the previous version, so that voters stay connected during a rolling upgrade."""


async def receive_fields(socket: aiohttp.ClientWebSocketResponse | web.WebSocketResponse) -> dict[str, Any]:
    """Receive the peer's next handshake message. Raises HandshakeError."""
    frame = await socket.receive()
    if frame.type is not WSMsgType.BINARY or len(frame.data) > HELLO_BYTES_MAX:
        raise HandshakeError(f"expected a handshake message, but got {frame.type.name} or an oversized frame")
    try:
        fields = msgpack.unpackb(frame.data, strict_map_key=True, max_ext_len=0)
    except (ValueError, msgpack.UnpackException) as error:
        raise HandshakeError(f"the handshake message is not msgpack: {error}") from error
    if not isinstance(fields, dict):
        raise HandshakeError("the handshake message is not a map")
    if "refused" in fields:
        raise HandshakeError(f"the peer refused the connection: {fields['refused']}")
    return fields


def field_of(fields: dict[str, Any], name: str) -> bytes:
    """Return the nonce or HMAC proof ``name`` from a handshake message. Raises HandshakeError."""
    value = fields.get(name)
    if not isinstance(value, bytes) or not 16 <= len(value) <= 64:
        raise HandshakeError(f"the handshake message has no {name} of 16 to 64 bytes")
    return value


UNAUTHENTICATED_MAX = 64
"""The limit on unauthenticated connections. A voter authenticates within milliseconds."""
UNAUTHENTICATED_BYTES_MAX = 16 * 1024
"""The most that an unauthenticated connection may send. A handshake needs less than 1 KiB."""


@runtime_checkable
class Bounded(Protocol):
    """A connection whose incoming bytes can be limited."""

    def limit_incoming(self, bytes_max: int | None) -> None:
        """Close the connection if more than ``bytes_max`` bytes arrive. None removes the limit."""
        ...


class HandshakeLimiter:
    """Limits the number and size of connections that are still in the handshake."""

    def __init__(self, count_max: int = UNAUTHENTICATED_MAX) -> None:
        self._count_max = count_max
        self._waiting: list[web.Request] = []
        """The connections that are in the handshake, oldest first."""

    @contextmanager
    def ask(self, request: web.Request) -> Iterator[None]:
        """Count ``request`` as unauthenticated during the block. Its byte limit is lifted if the block succeeds.

        At the connection limit, the oldest connection of the address with the most connections is aborted. A flood
        therefore displaces only its own sender.
        """
        if len(self._waiting) >= self._count_max:
            most, _ = Counter(one.remote for one in self._waiting).most_common(1)[0]
            oldest = next(one for one in self._waiting if one.remote == most)
            self._waiting.remove(oldest)
            if oldest.transport is not None:
                oldest.transport.abort()
        self._waiting.append(request)
        connection = request.protocol
        if isinstance(connection, Bounded):
            connection.limit_incoming(UNAUTHENTICATED_BYTES_MAX)
        try:
            yield
        finally:
            if request in self._waiting:
                self._waiting.remove(request)
        if isinstance(connection, Bounded):
            connection.limit_incoming(None)
