"""The node's HTTP server: its connection limits and its shutdown."""

from __future__ import annotations

import asyncio
import socket

from aiohttp import web

from ringraft.api.app import SERVICE
from ringraft.api.server.connection import ConnectionLimiter, listen
from ringraft.node.listener import BACKLOG
from ringraft.node.process import connections_allowed
from ringraft.settings.tree import HttpSettings
from ringraft.tls.contexts import Contexts

CLOSE_REQUESTS_S = 1.0
"""Time that requests in flight get to finish when the node stops."""

LINGER_S = 2.0
"""Time spent discarding the rest of a refused body, so that the sender receives the error."""


class Front:
    """Serves the aiohttp application on the node's socket."""

    def __init__(self, runner: web.AppRunner, listener: asyncio.Server, limiter: ConnectionLimiter) -> None:
        self._runner = runner
        self._listener = listener
        self.limiter = limiter

    @classmethod
    async def open(
        cls, app: web.Application, bound: socket.socket, http: HttpSettings, contexts: Contexts | None = None
    ) -> Front:
        """Serve ``app`` on ``bound``, with TLS if ``contexts`` is given. Closing the server closes the socket."""
        runner = web.AppRunner(
            app,
            access_log=None,
            handle_signals=False,
            # Otherwise the long poll of a disconnected client would be granted work that no worker runs.
            handler_cancellation=True,
            shutdown_timeout=CLOSE_REQUESTS_S,
        )
        await runner.setup()
        assert runner.server is not None
        allowed = connections_allowed(http.connections_max + http.connections_reserve)
        limiter = ConnectionLimiter(http, app[SERVICE], connections_max=max(1, allowed - http.connections_reserve))
        listener = await listen(
            runner.server,
            bound,
            limiter,
            contexts,
            backlog=BACKLOG,
            access_log=None,
            keepalive_timeout=http.idle_timeout_s,
            lingering_time=LINGER_S,
        )
        return cls(runner, listener, limiter)

    async def close(self) -> None:
        """Stop accepting connections, and end the requests in flight within ``CLOSE_REQUESTS_S``."""
        self._listener.close()
        await self._runner.cleanup()
