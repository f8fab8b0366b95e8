"""The peer handshake: negotiates the protocol version, and limits connections that are not authenticated yet.

Each end names its oldest and newest version, and the link uses the newest that both support. Releases that know only
version 3 accept no other value in ``version``, so that field carries the oldest. Messages of a later version are sent
only on links that negotiated it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

import aiohttp
import msgpack
from aiohttp import WSMsgType, web

HELLO_BYTES_MAX = 4096


class HandshakeError(Exception):
    """The peer failed authentication or has no protocol version in common with this node."""


class Dialect(NamedTuple):
    """The protocol versions that one end supports."""

    oldest: int
    newest: int

    def told(self) -> str:
        return str(self.newest) if self.oldest == self.newest else f"{self.oldest} to {self.newest}"

    def greeting(self) -> dict[str, int]:
        """The handshake fields that announce this range."""
        return {"version": self.oldest, "newest": self.newest}

    def spoken_with(self, said: Mapping[str, Any]) -> int | None:
        """The version to use with a peer that sent these fields, or None if there is no common version."""
        oldest = said.get("version", self.oldest)
        newest = said.get("newest", oldest)
        if type(oldest) is not int or type(newest) is not int:
            return None
        spoken = min(newest, self.newest)
        return spoken if spoken >= max(oldest, self.oldest) else None


OWN = Dialect(3, 3)
"""Each release also supports the previous version, so that voters stay connected during a rolling upgrade."""


async def fields_from(socket: aiohttp.ClientWebSocketResponse | web.WebSocketResponse) -> dict[str, Any]:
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
    """Extract a nonce or proof. Raises HandshakeError."""
    value = fields.get(name)
    if not isinstance(value, bytes) or not 16 <= len(value) <= 64:
        raise HandshakeError(f"the handshake message has no {name} of 16 to 64 bytes")
    return value
