"""What the ends of a link say first, and which version of the peer protocol it speaks: the newest that both know.

A greeting names the oldest and the newest version of who greets. Version 3 named itself alone and took no other, so
whoever still speaks it greets with it. What comes with a later version is sent on links that speak that one only.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

import aiohttp
import msgpack
from aiohttp import WSMsgType, web

HELLO_BYTES_MAX = 4096


class HandshakeError(Exception):
    """The other side is not who it should be, or speaks another version."""


class Dialect(NamedTuple):
    """The versions that one end speaks."""

    oldest: int
    newest: int

    def told(self) -> str:
        return str(self.newest) if self.oldest == self.newest else f"{self.oldest} to {self.newest}"

    def greeting(self) -> dict[str, int]:
        """What this end says of them."""
        return {"version": self.oldest, "newest": self.newest}

    def spoken_with(self, said: Mapping[str, Any]) -> int | None:
        """The version to speak with whoever greets or answers so; None: there is none that both know."""
        oldest = said.get("version", self.oldest)
        newest = said.get("newest", oldest)
        if type(oldest) is not int or type(newest) is not int:
            return None
        spoken = min(newest, self.newest)
        return spoken if spoken >= max(oldest, self.oldest) else None


OWN = Dialect(3, 3)
"""A new version keeps the one before it, so that voters of two releases stay linked during an upgrade."""


async def fields_from(socket: aiohttp.ClientWebSocketResponse | web.WebSocketResponse) -> dict[str, Any]:
    """The next part of the other end's greeting. Raises HandshakeError."""
    frame = await socket.receive()
    if frame.type is not WSMsgType.BINARY or len(frame.data) > HELLO_BYTES_MAX:
        raise HandshakeError(f"the connection ended, or sent {frame.type.name} instead of its part of the greeting")
    try:
        fields = msgpack.unpackb(frame.data, strict_map_key=True, max_ext_len=0)
    except (ValueError, msgpack.UnpackException) as error:
        raise HandshakeError(f"its greeting is not msgpack: {error}") from error
    if not isinstance(fields, dict):
        raise HandshakeError("its greeting is not a map")
    if "refused" in fields:
        raise HandshakeError(f"it refuses: {fields['refused']}")
    return fields


def field_of(fields: dict[str, Any], name: str) -> bytes:
    """Its nonce or proof. Raises HandshakeError."""
    value = fields.get(name)
    if not isinstance(value, bytes) or not 16 <= len(value) <= 64:
        raise HandshakeError(f"its greeting has no {name} of 16 to 64 bytes")
    return value
