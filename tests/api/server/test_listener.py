"""A listener that closes while it accepts a connection, on both event loops."""

import asyncio
import socket

import pytest
import uvloop
from aiohttp import web

from ringraft.api.server.connection import ConnectionLimiter, Listener
from ringraft.config import load_settings
from tests.api.fake_node import until


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("iterations", range(8))
def test_closing_during_an_accept_logs_no_error_and_frees_the_slot(new_loop, iterations, caplog):
    async def answer(_request):
        return web.Response(text="ok")

    async def scenario():
        server = web.Server(answer)
        limiter = ConnectionLimiter(load_settings({}, files=()).http, None, connections_max=10)
        bound = socket.create_server(("127.0.0.1", 0))
        listener = Listener(server, bound, limiter, None, backlog=10)
        with socket.create_connection(bound.getsockname()) as client:
            client.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
            for _ in range(iterations):
                await asyncio.sleep(0)
            listener.close()
            for _ in range(10):
                await asyncio.sleep(0)
        await until(lambda: len(limiter) == 0 and not server.connections)

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(scenario())
    assert [record.getMessage() for record in caplog.records if record.levelname == "ERROR"] == []
