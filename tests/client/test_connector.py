"""The pool of connections. The chaos suite's check of open files covers the pools of real nodes."""

import asyncio

from aiohttp import web
from aiohttp.test_utils import TestServer

from ringraft.client import Client

BURST = 20


async def test_single_requests_leave_the_other_connections_of_a_burst_idle():
    together = asyncio.Barrier(BURST)

    async def tell_port(request):
        if request.path == "/burst":
            await together.wait()
        return web.json_response({"port": request.transport.get_extra_info("peername")[1]})

    app = web.Application()
    app.router.add_get("/{kind}", tell_port)
    async with TestServer(app) as server, Client([f"127.0.0.1:{server.port}"]) as client:

        async def port_of(path):
            return (await client.get(path))["port"]

        async def burst():
            return set(await asyncio.gather(*(port_of("/burst") for _ in range(BURST))))

        opened = await burst()
        assert len(opened) == BURST
        assert len({await port_of("/single") for _ in range(2 * BURST)}) == 1
        assert await burst() == opened
