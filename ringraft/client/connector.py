"""A pool of HTTP connections that shrinks again after a burst."""

from __future__ import annotations

from typing import Any

import aiohttp


class LifoConnector(aiohttp.TCPConnector):
    """Reuses the connection that was used last, so that the spare ones reach their idle timeout.

    aiohttp takes its connections in turn, and has no option for the order. Heartbeats alone would then keep every
    connection of a past burst open, and each counts against a voter's ``http.connections_max``.

    ``_release`` and ``_conns`` are private. With an aiohttp that lacks either, the client works in aiohttp's order.
    """

    def _release(self, key: Any, protocol: Any, **options: Any) -> None:
        super()._release(key, protocol, **options)
        idle = getattr(self, "_conns", {}).get(key)
        if idle and idle[-1][0] is protocol:
            idle.rotate(1)
