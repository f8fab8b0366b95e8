"""A pool of HTTP connections that shrinks again after a burst."""

from __future__ import annotations

import aiohttp
from aiohttp.client_proto import ResponseHandler
from aiohttp.client_reqrep import ConnectionKey


class LifoConnector(aiohttp.TCPConnector):
    """Reuses the connection that was used last, so that the spare ones reach their idle timeout.

    aiohttp takes its connections in turn, and has no option for the order. Heartbeats alone would then keep every
    connection of a past burst open, and each counts against a voter's ``http.connections_max``.
    """

    def _release(self, key: ConnectionKey, protocol: ResponseHandler, *, should_close: bool = False) -> None:
        super()._release(key, protocol, should_close=should_close)
        idle = self._conns.get(key)
        if idle and idle[-1][0] is protocol:
            idle.rotate(1)
