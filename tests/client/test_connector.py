"""The client's connections. The chaos suite's check of open files covers the pools of real nodes."""

import asyncio
import ssl

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from ringraft.client import Client, Unreachable
from tests.tls.kit import CertificateDirectory
from tests.waiting import HANG_S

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


@pytest.mark.parametrize("has_tls", [False, True])
async def test_only_a_node_that_speaks_tls_gets_the_advice_to_use_it(tmp_path, monkeypatch, has_tls):
    class HangsUp(asyncio.Protocol):
        def connection_made(self, transport):
            self.transport = transport

        def data_received(self, data):
            self.transport.close()

    monkeypatch.setattr("ringraft.client.cluster.TRY_S", HANG_S)
    certificates, context = CertificateDirectory(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    certificates.issue("n1")
    context.load_cert_chain(*certificates.paths("n1"))
    listening = asyncio.get_running_loop().create_server(HangsUp, "127.0.0.1", 0, ssl=context if has_tls else None)
    async with await listening as server, Client([f"127.0.0.1:{server.sockets[0].getsockname()[1]}"]) as client:
        with pytest.raises(Unreachable) as caught:
            await client.request("POST", "/admin/shutdown", deadline_s=HANG_S)
    assert ("--ca-file" in str(caught.value), "log" in str(caught.value)) == (has_tls, not has_tls)
