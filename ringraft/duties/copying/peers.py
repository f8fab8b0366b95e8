"""How a voter asks another one. ``api.server.peer_call`` sends the request."""

from __future__ import annotations

from typing import Any, Final, Protocol

ANSWER_BYTES_MAX: Final = 4 * 1024 * 1024


class PeerError(Exception):
    """A voter did not return a usable response."""


class PeerBehind(PeerError):
    """A voter cannot answer yet, because it is starting or has not caught up with the log."""


class Ask(Protocol):
    async def __call__(
        self, node_id: str, path: str, query: dict[str, Any], *, bytes_max: int = ANSWER_BYTES_MAX
    ) -> dict[str, Any]:
        """Send ``GET path`` to a voter. Raises PeerError, TimeoutError, aiohttp.ClientError, OSError."""
        ...
