"""The one port of a node: who may connect, what answers, how it closes."""

from __future__ import annotations

import asyncio
import socket

from aiohttp import web

from ringraft.api.app import SERVICE
from ringraft.api.server.connection import Doors, listen
from ringraft.node.listener import BACKLOG
from ringraft.node.process import connections_allowed
from ringraft.settings.tree import HttpSettings
from ringraft.tls.contexts import Contexts

CLOSE_REQUESTS_S = 1.0
"""How long requests under way may take to end when the node stops."""

LINGER_S = 2.0
"""How long what is left of a refused body is read away, so that its sender sees the refusal."""


class Front:
    """The application behind its listener."""

    def __init__(self, runner: web.AppRunner, listener: asyncio.Server, doors: Doors) -> None:
        self._runner = runner
        self._listener = listener
        self.doors = doors

    @classmethod
    async def open(
        cls, app: web.Application, bound: socket.socket, http: HttpSettings, contexts: Contexts | None = None
    ) -> Front:
        """Serve ``app`` on ``bound``, which closes with this; by TLS with ``contexts``."""
        runner = web.AppRunner(
            app,
            access_log=None,
            handle_signals=False,
            # A claim that waits for a client that is gone would be granted work that nobody does.
            handler_cancellation=True,
            shutdown_timeout=CLOSE_REQUESTS_S,
        )
        await runner.setup()
        assert runner.server is not None
        allowed = connections_allowed(http.connections_max + http.connections_reserve)
        doors = Doors(http, app[SERVICE], connections_max=max(1, allowed - http.connections_reserve))
        listener = await listen(
            runner.server,
            bound,
            doors,
            contexts,
            backlog=BACKLOG,
            access_log=None,
            keepalive_timeout=http.idle_timeout_s,
            lingering_time=LINGER_S,
        )
        return cls(runner, listener, doors)

    async def close(self) -> None:
        """Take nobody in any more, and end the requests under way within ``CLOSE_REQUESTS_S``."""
        self._listener.close()
        await self._runner.cleanup()
