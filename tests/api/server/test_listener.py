"""A listener that closes while it accepts a connection, and one that many clients reach at once."""

import asyncio
import socket
import sys
from contextlib import ExitStack

import pytest
import uvloop
from aiohttp import web

from ringraft.api.server import closing, connection
from ringraft.api.server.admission import STARTS_MAX
from ringraft.api.server.connection import HANDSHAKES_MAX, Listener
from ringraft.tls.contexts import Contexts, Files
from tests.api.server.listening import listening_node
from tests.tls.kit import CertificateDirectory
from tests.waiting import leave_time_async, until


async def answer(_request):
    return web.Response(text="ok")


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("iterations", range(8))
def test_closing_during_an_accept_logs_no_error_and_frees_the_slot(new_loop, iterations, caplog):
    async def scenario():
        server = web.Server(answer)
        limiter = listening_node(connections_max=10).limiter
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


async def test_a_burst_of_tls_handshakes_is_spread_over_iterations_of_the_loop(tmp_path, monkeypatch):
    monkeypatch.setattr(connection, "HELLO_WAIT_S", 600)
    monkeypatch.setattr(connection, "HELLO_AGE_S_MAX", 600)
    vault, clients = CertificateDirectory(tmp_path), 3 * HANDSHAKES_MAX
    vault.issue("n1")
    contexts = Contexts(Files(*vault.paths("n1"), vault.ca_file, "n1", True, ()))
    limiter = listening_node().limiter
    bound = socket.create_server(("127.0.0.1", 0))
    listener = Listener(web.Server(None), bound, limiter, contexts, backlog=100)
    with ExitStack() as stack:
        connections = [stack.enter_context(socket.create_connection(bound.getsockname())) for _ in range(clients)]
        await leave_time_async(0.05, for_="connections without a hello to be accepted")
        assert len(limiter) == 0
        for client in connections:
            client.sendall(b"\x16")
        while (before := len(limiter)) < clients:
            await asyncio.sleep(0)
            assert len(limiter) - before <= HANDSHAKES_MAX
    await until(lambda: len(limiter) == 0)
    listener.close()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells how long a connection has waited")
@pytest.mark.parametrize("clients", [1, 20])
async def test_connections_that_have_waited_long_get_no_handshake_if_many_wait(tmp_path, monkeypatch, clients):
    monkeypatch.setattr(connection, "HELLO_AGE_S_MAX", 0.0)
    vault = CertificateDirectory(tmp_path)
    vault.issue("n1")
    contexts = Contexts(Files(*vault.paths("n1"), vault.ca_file, "n1", True, ()))
    limiter, closed = listening_node().limiter, []
    limiter.count = closed.append
    bound = socket.create_server(("127.0.0.1", 0))
    with ExitStack() as stack:
        for _ in range(clients):
            stack.enter_context(socket.create_connection(bound.getsockname())).sendall(b"\x16")
        await leave_time_async(0.05, for_="the connections to age")
        listener = Listener(web.Server(None), bound, limiter, contexts, backlog=100)
        await until(lambda: len(limiter) + len(closed) == clients)
        assert len(limiter) == min(clients, HANDSHAKES_MAX)
    await until(lambda: len(limiter) == 0)
    listener.close()


@pytest.mark.parametrize(("waiting", "begun"), [(STARTS_MAX, 6), (STARTS_MAX + 1, 1)])
async def test_handshakes_give_way_to_requests_that_queue_up(tmp_path, monkeypatch, waiting, begun):
    monkeypatch.setattr(connection, "HANDSHAKE_GAP_S", 600)
    monkeypatch.setattr(connection, "HELLO_AGE_S_MAX", 600)
    vault = CertificateDirectory(tmp_path)
    vault.issue("n1")
    contexts = Contexts(Files(*vault.paths("n1"), vault.ca_file, "n1", True, ()))
    limiter = listening_node().limiter
    limiter.admission.waiting = waiting
    bound = socket.create_server(("127.0.0.1", 0))
    with ExitStack() as stack:
        for _ in range(6):
            stack.enter_context(socket.create_connection(bound.getsockname())).sendall(b"\x16")
        listener = Listener(web.Server(None), bound, limiter, contexts, backlog=100)
        await until(lambda: len(limiter) >= begun)
        await leave_time_async(0.05, for_="further handshakes to begin")
        assert len(limiter) == begun
    await until(lambda: len(limiter) == 0)
    listener.close()


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_connections_that_close_together_are_ended_in_slices(new_loop, monkeypatch, caplog):
    monkeypatch.setattr(closing, "STEPS_MAX", 4)

    async def scenario():
        server, limiter = web.Server(answer), listening_node().limiter
        bound = socket.create_server(("127.0.0.1", 0))
        listener = Listener(server, bound, limiter, None, backlog=100)
        with ExitStack() as stack:
            for _ in range(40):
                stack.enter_context(socket.create_connection(bound.getsockname()))
            await until(lambda: len(limiter) == 40)
        while before := len(limiter):
            await asyncio.sleep(0)
            # This task's turn need not fall on the border between two slices.
            assert before - len(limiter) <= 2 * closing.STEPS_MAX
        await until(lambda: not server.connections)
        listener.close()

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(scenario())
    assert [record.getMessage() for record in caplog.records if record.levelname in ("WARNING", "ERROR")] == []
