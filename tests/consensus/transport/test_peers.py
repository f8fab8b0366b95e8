"""Peer links over real loopback sockets: authentication, addresses, and a real cluster whose nodes restart."""

import asyncio
import contextlib
import random
import socket
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import aiohttp
import msgpack
import pytest
from aiohttp import web

from ringraft.base.clock import SystemClock
from ringraft.consensus.base import NotLeader, Role, Unavailable
from ringraft.consensus.config import RaftConfig
from ringraft.consensus.core.messages import Chunk, Message, TimeoutNow, encode
from ringraft.consensus.raft import RaftConsensus
from ringraft.consensus.transport import outage, outgoing
from ringraft.consensus.transport import peers as transport
from ringraft.consensus.transport.handshake import SUPPORTED_VERSIONS, HandshakeLimiter, VersionRange
from ringraft.consensus.transport.peers import HandshakeError, PeerLinks
from ringraft.consensus.voters import LocalNode
from ringraft.reach.address_book import AddressBook
from ringraft.state.model import Done
from tests.consensus.raft_kit import Notes, note
from tests.node.processes import free_ports
from tests.waiting import HANG_S, leave_time_async, until


class Secret:
    def __init__(self, *texts: str) -> None:
        self._texts = texts

    def keys(self) -> tuple[str, ...]:
        return self._texts


class RecordingListener:
    """A ``LinkListener`` that records its events."""

    def __init__(self) -> None:
        self.messages: list[tuple[str, Message]] = []
        self.up: set[str] = set()
        self.refused: list[str] = []
        self.round_trips_s: list[float] = []

    def on_messages(self, peer_id: str, messages: list[Message]) -> None:
        self.messages += [(peer_id, message) for message in messages]

    def on_link(self, peer_id: str, is_up: bool) -> None:
        (self.up.add if is_up else self.up.discard)(peer_id)

    def on_refused(self, peer_id: str) -> None:
        self.refused.append(peer_id)

    def on_round_trip(self, peer_id: str, took_s: float) -> None:
        self.round_trips_s.append(took_s)

    def election_timeout_s(self) -> float:
        return 0.5

    def on_links_failed(self, error: Exception) -> None:
        raise error


async def stop_listening(runner: web.AppRunner) -> None:
    """Peers dial again as soon as a link closes, and asyncio leaks a connection that arrives as its server closes."""
    for site in runner.sites:
        await site.stop()


class LinkServer:
    """One node's links, and the HTTP server that accepts connections for them."""

    def __init__(self, links: PeerLinks, port: int) -> None:
        self.links, self.port, self.listener = links, port, RecordingListener()
        self.runner: web.AppRunner

    async def start(self) -> "LinkServer":
        app = web.Application()
        app.router.add_get("/raft/connect", self.links.accept_peer)
        self.runner = web.AppRunner(app, access_log=None)
        await self.links.start(self.listener)
        await self.runner.setup()
        await web.TCPSite(self.runner, "127.0.0.1", self.port).start()
        return self

    async def stop(self) -> None:
        await stop_listening(self.runner)
        await self.links.stop()
        await self.runner.cleanup()


def links(
    name: str,
    ports: list[int],
    *,
    secret: str | None = "s",
    also: tuple[str, ...] = (),
    cluster: str = "c",
    versions: VersionRange = SUPPORTED_VERSIONS,
    book: AddressBook | None = None,
) -> LinkServer:
    addresses = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, 1)}
    own = int(name[1:]) - 1
    peers = {peer: address for peer, address in addresses.items() if peer != name}
    key = None if secret is None else Secret(secret, *also)
    made = PeerLinks(
        node_id=name, address=addresses[name], cluster_id=cluster, secret=key, versions=versions, addresses=book
    )
    made.follow(peers)
    return LinkServer(made, ports[own])


async def test_two_peers_link_both_ways_and_messages_keep_their_order() -> None:
    ports = free_ports(2)
    one, two = await links("n1", ports).start(), await links("n2", ports).start()
    await until(lambda: one.listener.up == {"n2"} and two.listener.up == {"n1"})
    for number in range(500):
        one.links.send("n2", encode(TimeoutNow(number)))
    two.links.send("n1", encode(TimeoutNow(7)))
    await until(lambda: len(two.listener.messages) == 500 and one.listener.messages)
    assert [message.term for _, message in two.listener.messages] == list(range(500))
    await one.stop()
    await until(lambda: not two.listener.up)
    await until(lambda: "n1" in two.listener.refused)
    await two.stop()


async def test_a_link_reports_round_trips_and_answers_the_acceptors_pings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "PING_EVERY_S", 0.05)
    ports = free_ports(2)
    one, two = await links("n1", ports).start(), await links("n2", ports).start()
    try:
        await until(lambda: "n1" in two.links._incoming)
        incoming = two.links._incoming["n1"]
        await incoming.socket.ping()
        await until(lambda: len(one.listener.round_trips_s) >= 3)
        assert two.links._incoming["n1"] is incoming
    finally:
        await one.stop()
        await two.stop()


async def test_a_round_trip_includes_a_stall_that_broke_the_link(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "PONG_S", 0.2)
    ports = free_ports(2)
    one, two = await links("n1", ports).start(), await links("n2", ports).start()
    try:
        await until(lambda: one.listener.round_trips_s)
        two.links._incoming["n1"].request.transport.pause_reading()
        await until(lambda: max(one.listener.round_trips_s) >= 0.2)
    finally:
        await one.stop()
        await two.stop()


async def test_peers_negotiate_the_newest_common_version(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    ports = free_ports(3)
    one = await links("n1", ports, versions=VersionRange(3, 5)).start()
    two = await links("n2", ports, versions=VersionRange(3, 4)).start()
    far = await links("n3", ports, versions=VersionRange(6, 7)).start()
    await until(lambda: one.listener.up == {"n2"} and two.listener.up == {"n1"})
    await until(lambda: "n1 supports 3 to 5" in caplog.text and "n2 supports 3 to 4" in caplog.text)
    assert {record.args[-1] for record in caplog.records if "action=link_up" in record.msg} == {4}
    assert not far.listener.up
    for served in (one, two, far):
        await served.stop()


@pytest.mark.parametrize(
    ("fields", "version"),
    [({"version": 3}, 3), ({"nonce": b""}, 3), ({"version": 3, "newest": 9}, 4), ({"version": 5, "newest": 9}, None)],
)
def test_negotiation_accepts_a_handshake_without_a_version_range(
    fields: dict[str, object], version: int | None
) -> None:
    assert VersionRange(3, 4).negotiate(fields) == version


class NarrowProxy:
    """A TCP proxy with small buffers. It forwards data only while ``is_open`` is set."""

    def __init__(self, to_port: int) -> None:
        self.to_port = to_port
        self.is_open = asyncio.Event()
        self.is_open.set()
        self.listening = socket.socket()
        self.listening.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 * 1024)
        self.listening.bind(("127.0.0.1", 0))
        self.port = int(self.listening.getsockname()[1])
        self.server: asyncio.Server
        self.tasks: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> "NarrowProxy":
        self.server = await asyncio.start_server(self._serve, sock=self.listening, limit=16 * 1024)
        return self

    async def __aexit__(self, *_: object) -> None:
        self.server.close()
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        back_reader, back_writer = await asyncio.open_connection("127.0.0.1", self.to_port)
        self.tasks |= {asyncio.create_task(self._pass(*way)) for way in ((reader, back_writer), (back_reader, writer))}

    async def _pass(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                await self.is_open.wait()
                data = await reader.read(16 * 1024)
                if not data:
                    return
                writer.write(data)
                await writer.drain()
        finally:
            writer.close()


def chunk(number: int) -> Chunk:
    return Chunk(1, 10, 1, 1, number, False, bytes(64 * 1024))


async def test_heartbeat_does_not_wait_behind_snapshot_chunks() -> None:
    ports = free_ports(2)
    async with NarrowProxy(ports[1]) as proxy:
        two = links("n2", [ports[0], proxy.port])
        two.port = ports[1]
        await two.start()
        one = await links("n1", [ports[0], proxy.port]).start()
        await until(lambda: one.listener.up == {"n2"})
        proxy.is_open.clear()
        for number in range(64):
            one.links.send("n2", encode(chunk(number)))
        await leave_time_async(0.1, for_="the kernel's buffers to fill")
        for number in range(3):
            one.links.send("n2", encode(TimeoutNow(number)))
        proxy.is_open.set()
        await until(lambda: len(two.listener.messages) == 67)
        await one.stop()
        await two.stop()
    came = [message for _, message in two.listener.messages]
    assert [message.number for message in came if isinstance(message, Chunk)] == list(range(64)), "chunks keep order"
    assert [message.term for message in came if isinstance(message, TimeoutNow)] == [0, 1, 2], "the rest keeps order"
    before = [type(message) for message in came].index(TimeoutNow)
    assert before <= 10, f"{before} of 64 chunks were sent before the heartbeat"


async def test_peers_connect_at_every_step_of_a_secret_rotation() -> None:
    steps = [("old",), ("old", "new"), ("new", "old"), ("new",)]
    for before, after in pairwise(steps):
        ports = free_ports(2)
        one = await links("n1", ports, secret=before[0], also=before[1:]).start()
        two = await links("n2", ports, secret=after[0], also=after[1:]).start()
        await until(lambda one=one, two=two: one.listener.up == {"n2"} and two.listener.up == {"n1"})
        await one.stop()
        await two.stop()


@pytest.mark.parametrize(
    "other",
    [{"secret": "another"}, {"secret": None}, {"cluster": "another"}],
    ids=["wrong secret", "no secret", "another cluster"],
)
async def test_peer_with_a_wrong_secret_or_cluster_id_is_refused(other: dict[str, str]) -> None:
    ports = free_ports(2)
    one, two = await links("n1", ports).start(), await links("n2", ports, **other).start()
    await leave_time_async(0.3, for_="a link to come up")
    assert not one.listener.up
    assert not two.listener.up
    assert not one.listener.messages
    await one.stop()
    await two.stop()


async def test_a_wrong_secret_is_logged_once_and_reported_until_it_is_right(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "ringraft")
    ports = free_ports(2)
    one, two = await links("n1", ports).start(), await links("n2", ports, secret="another").start()
    for _ in range(3):
        await until(lambda: one.links.refusals and two.links.refusals)
        assert "secret" in two.links.refusals.pop("n1")
    assert [caplog.text.count(f"action={action}") for action in ("link_refused", "link_handshake")] == [2, 2]
    await two.stop()
    two = await links("n2", ports).start()
    await until(lambda: one.listener.up == {"n2"})
    assert not one.links.refusals
    await one.stop()
    await two.stop()


async def test_node_at_another_nodes_address_is_refused() -> None:
    ports = free_ports(3)
    one = await links("n1", ports).start()
    three = await links("n3", [ports[0], ports[2], ports[1]]).start()  # listens at n2's address
    await leave_time_async(0.3, for_="a link to come up")
    assert "n2" not in one.listener.up
    await one.stop()
    await three.stop()


@pytest.fixture
async def one() -> AsyncIterator[LinkServer]:
    served = await links("n1", free_ports(2)).start()
    yield served
    await served.stop()


async def raw(served: LinkServer) -> aiohttp.ClientWebSocketResponse:
    session = aiohttp.ClientSession()
    dialled = await session.ws_connect(f"http://127.0.0.1:{served.port}/raft/connect")
    dialled_close = dialled.close

    async def close() -> bool:
        closed = await dialled_close()
        await session.close()
        return closed

    dialled.close = close  # type: ignore[method-assign,assignment]
    return dialled


@pytest.mark.parametrize(
    "handshake_fields",
    [
        b"\xc1 garbage",
        msgpack.packb([1, 2]),
        msgpack.packb({"version": SUPPORTED_VERSIONS.oldest}),
        msgpack.packb(
            {"version": SUPPORTED_VERSIONS.oldest, "cluster": "c", "from": "n2", "to": "n1", "nonce": b"short"}
        ),
        msgpack.packb(
            {"version": SUPPORTED_VERSIONS.oldest, "cluster": "c", "from": "n9", "to": "n1", "nonce": b"n" * 16}
        ),
        msgpack.packb(
            {"version": SUPPORTED_VERSIONS.oldest, "cluster": "c", "from": ["n2"], "to": "n1", "nonce": b"n" * 16}
        ),
        msgpack.packb(
            {"version": SUPPORTED_VERSIONS.oldest, "cluster": "c", "from": "n2", "to": "n1", "nonce": b"n" * 16}
        ),
        msgpack.packb({"version": 9, "cluster": "c", "from": "n2", "to": "n1", "nonce": b"n" * 16}),
        b"x" * 100_000,
    ],
)
async def test_invalid_handshake_closes_the_connection(one: LinkServer, handshake_fields: bytes) -> None:
    dialled = await raw(one)
    await dialled.send_bytes(handshake_fields)
    async with asyncio.timeout(HANG_S):
        while (await dialled.receive()).type is aiohttp.WSMsgType.BINARY:
            pass
    await dialled.close()
    assert not one.listener.messages


async def test_messages_before_authentication_are_ignored(one: LinkServer) -> None:
    dialled = await raw(one)
    hello = {
        "version": SUPPORTED_VERSIONS.oldest,
        "cluster": "c",
        "from": "n2",
        "to": "n1",
        "address": "a:1",
        "nonce": b"n" * 16,
    }
    await dialled.send_bytes(msgpack.packb(hello))
    assert "nonce" in msgpack.unpackb((await dialled.receive()).data)
    await dialled.send_bytes(encode(TimeoutNow(1)))
    async with asyncio.timeout(HANG_S):
        while (await dialled.receive()).type is aiohttp.WSMsgType.BINARY:
            pass
    await dialled.close()
    assert not one.listener.messages


async def authenticated(served: LinkServer) -> aiohttp.ClientWebSocketResponse:
    dialled = await raw(served)
    other = PeerLinks(node_id="n2", address="127.0.0.1:1", cluster_id="c", secret=Secret("s"))
    await other._prove_dialling(dialled, "n1")
    return dialled


async def test_invalid_message_after_authentication_closes_the_connection(one: LinkServer) -> None:
    dialled = await authenticated(one)
    await dialled.send_bytes(encode(TimeoutNow(1)))
    await dialled.send_bytes(b"\xc1")
    async with asyncio.timeout(HANG_S):
        while (await dialled.receive()).type is aiohttp.WSMsgType.BINARY:
            pass
    await dialled.close()
    assert [message for _, message in one.listener.messages] == [TimeoutNow(1)]


async def test_peer_that_disconnects_before_the_upgrade_logs_no_error(
    one: LinkServer, caplog: pytest.LogCaptureFixture
) -> None:
    request = (
        "GET /raft/connect HTTP/1.1\r\nHost: n1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    )
    for _ in range(20):
        with socket.create_connection(("127.0.0.1", one.port)) as gone:
            gone.sendall(request.encode())
    await leave_time_async(0.2, for_="an error to be logged")
    assert not [record for record in caplog.records if record.name == "aiohttp.server"]


async def test_a_newer_connection_replaces_the_older() -> None:
    served = await links("n1", free_ports(2)).start()
    older = await authenticated(served)
    newer = await authenticated(served)
    async with asyncio.timeout(HANG_S):
        assert (await older.receive()).type is not aiohttp.WSMsgType.BINARY
    await newer.send_bytes(encode(TimeoutNow(2)))
    await until(lambda: served.listener.messages)
    assert served.listener.messages == [("n2", TimeoutNow(2))]
    await older.close()
    await newer.close()
    await served.stop()


async def test_unknown_authenticated_peer_is_linked_while_it_stays_connected() -> None:
    ports = free_ports(2)
    one, two = links("n1", ports), links("n2", ports)
    one.links.follow({})
    await one.start()
    await two.start()
    await until(lambda: one.listener.up == {"n2"} and two.listener.up == {"n1"})
    one.links.send("n2", encode(TimeoutNow(1)))
    await until(lambda: two.listener.messages)
    await two.stop()
    await until(lambda: not one.listener.up)
    assert not one.links._outgoing
    await one.stop()


async def test_unknown_peers_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "UNKNOWN_PEERS_MAX", 0)
    ports = free_ports(2)
    one, two = links("n1", ports), links("n2", ports)
    one.links.follow({})
    await one.start()
    await two.start()
    await leave_time_async(0.3, for_="a link to come up")
    assert not one.listener.up and not two.listener.up
    await one.stop()
    await two.stop()


async def test_peer_is_dialled_at_the_address_in_its_handshake() -> None:
    ports = free_ports(3)
    one, two = links("n1", ports), links("n2", ports)
    one.links.follow({"n2": f"127.0.0.1:{ports[2]}"})
    await one.start()
    await two.start()
    await until(lambda: one.listener.up == {"n2"})
    await one.stop()
    await two.stop()


def book_of(**known: list[int]) -> AddressBook:
    book = AddressBook(time.monotonic)
    for peer, ports in known.items():
        book.learn(peer, [f"127.0.0.1:{port}" for port in ports])
    return book


async def test_the_address_that_works_is_found_and_dialled_first_from_then_on() -> None:
    own, dead, live = free_ports(3)
    book = book_of(n2=[dead, live])
    one, two = links("n1", [own, dead], book=book), links("n2", [dead, live])
    two.links.follow({})  # n2 dials no peer, so it does not reveal its address.
    one.port, two.port = own, live
    await one.start()
    await two.start()
    await until(lambda: one.listener.up == {"n2"})
    assert book.addresses_of("n2")[0] == f"127.0.0.1:{live}"
    await two.stop()
    await until(lambda: "n2" in one.listener.refused)
    two = links("n2", [dead, live])
    two.links.follow({})
    await two.start()
    await until(lambda: one.listener.up == {"n2"})
    again = await links("n1", [free_ports(1)[0], dead], book=book).start()
    assert again.links._outgoing["n2"].dialled == f"127.0.0.1:{live}", "new links use the address book too"
    for served in (one, two, again):
        await served.stop()


async def test_peer_that_connects_is_dialled_at_once_although_another_address_hangs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(transport, "HANDSHAKE_S", 60.0)
    own, live = free_ports(2)
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        mute = int(silent.getsockname()[1])
        one = await links("n1", [own, live], book=book_of(n2=[live, mute])).start()
        link = one.links._outgoing["n2"]
        await until(lambda: link.connecting is not None and link.dialled == f"127.0.0.1:{mute}")
        two = await links("n2", [own, live]).start()
        await until(lambda: one.listener.up == {"n2"} and two.listener.up == {"n1"})
        await one.stop()
        await two.stop()


async def test_a_link_does_not_wait_for_an_attempt_that_an_outage_swallowed(monkeypatch: pytest.MonkeyPatch) -> None:
    def lose_the_first(connect):
        calls = []

        async def lossy(*arguments, **options):
            calls.append(arguments)
            if len(calls) == 1:
                await asyncio.Event().wait()
            return await connect(*arguments, **options)

        return lossy

    monkeypatch.setattr(transport, "HANDSHAKE_S", 10 * HANG_S)
    ports = free_ports(2)
    one, two = await links("n1", ports).start(), await links("n2", ports).start()
    try:
        await until(lambda: one.listener.up and two.listener.up)
        monkeypatch.setattr(outage, "_try_port", lose_the_first(outage._try_port))
        session = SimpleNamespace(ws_connect=lose_the_first(one.links._session.ws_connect))
        with monkeypatch.context() as patch:
            patch.setattr(one.links, "_session", session)
            one.listener.up.clear()
            two.links._incoming["n1"].cut()
            await until(lambda: one.listener.up == {"n2"})
    finally:
        await one.stop()
        await two.stop()


async def test_a_port_that_answers_the_first_attempt_had_no_outage(one: LinkServer) -> None:
    assert not await outage.has_recovered("127.0.0.1", one.port)
    assert not await outage.has_recovered("127.0.0.1", free_ports(1)[0])


async def test_peer_that_restarts_at_another_address_is_reconnected() -> None:
    own, before, after = free_ports(3)
    book = book_of(n2=[before])
    one, two = await links("n1", [own, before], book=book).start(), await links("n2", [own, before]).start()
    await until(lambda: one.listener.up == {"n2"})
    await two.stop()
    await until(lambda: not one.listener.up)
    two = await links("n2", [own, after]).start()
    await until(lambda: one.listener.up == {"n2"})
    assert one.links._outgoing["n2"].dialled == f"127.0.0.1:{after}"
    one.links.send("n2", encode(TimeoutNow(1)))
    await until(lambda: two.listener.messages)
    await one.stop()
    await two.stop()


async def test_malformed_address_fails_only_its_own_link() -> None:
    served = links("n1", free_ports(2))
    served.links.follow({"n2": "[:]:1", "n3": "a b:1", "n4": "nowhere"})
    await served.start()
    await leave_time_async(0.2, for_="the links to be dialled")
    assert not served.listener.up
    await served.stop()


async def test_link_reconnects_after_its_send_queue_overflows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outgoing, "WAITING_BYTES_MAX", 1000)
    ports = free_ports(2)
    one, two = await links("n1", ports).start(), await links("n2", ports).start()
    await until(lambda: one.listener.up == {"n2"} and two.listener.up == {"n1"})
    for number in range(1000):
        one.links.send("n2", encode(TimeoutNow(number)))
    assert not one.listener.up
    await until(lambda: one.listener.up)
    one.links.send("n2", encode(TimeoutNow(7)))
    await until(lambda: two.listener.messages[-1:] == [("n1", TimeoutNow(7))])
    await one.stop()
    await two.stop()


async def test_the_proof_depends_on_every_part() -> None:
    links_of = PeerLinks(node_id="n1", address="a:1", cluster_id="c", secret=None)
    elsewhere = PeerLinks(node_id="n1", address="a:1", cluster_id="d", secret=None)
    ends = "n1", "n2", b"a" * 16, b"b" * 16
    good = links_of._proof(b"s", 3, b"dial", *ends)
    others = [
        links_of._proof(b"s", 4, b"dial", *ends),
        links_of._proof(b"s", 3, b"accept", *ends),
        links_of._proof(b"s", 3, b"dial", "n2", "n1", *ends[2:]),
        links_of._proof(b"s", 3, b"dial", "n1", "n2", b"b" * 16, b"a" * 16),
        links_of._proof(b"t", 3, b"dial", *ends),
        elsewhere._proof(b"s", 3, b"dial", *ends),
    ]
    assert good not in others
    assert len(set(others)) == len(others)
    assert issubclass(HandshakeError, Exception)


class RealNode:
    """A RaftConsensus with its server."""

    def __init__(self, name: str, voters: dict[str, str], directory: Path, incarnation: int = 1) -> None:
        self.state = Notes()
        self.consensus = RaftConsensus(
            own=LocalNode(name, voters[name], f"{name}-1", incarnation),
            voters=voters,
            data_dir=directory / name,
            replicated=self.state,
            config=RaftConfig(snapshot_entries=50, segment_bytes=64 * 1024),
            secret=Secret("s"),
            cluster_id="c",
            clock=SystemClock(),
            rng=random.Random(),
        )
        self.port = int(voters[name].rpartition(":")[2])
        self.runner: web.AppRunner

    async def start(self) -> None:
        app = web.Application()
        app.router.add_get("/raft/connect", self.consensus.accept_peer)
        self.runner = web.AppRunner(app, access_log=None)
        await self.runner.setup()
        await web.TCPSite(self.runner, "127.0.0.1", self.port).start()
        await self.consensus.start()

    async def stop(self) -> None:
        await stop_listening(self.runner)
        await self.consensus.stop()
        await self.runner.cleanup()


async def write(nodes: dict[str, RealNode], text: str) -> None:
    async def propose() -> object:
        for node in list(nodes.values()):
            if node.consensus.status().role is Role.LEADER:
                with contextlib.suppress(NotLeader, Unavailable):
                    outcome = await node.consensus.propose(note(text), deadline_s=HANG_S)
                    return None if getattr(outcome, "code", "") == "starting" else outcome
        return None

    assert isinstance(await until(propose), Done)


async def test_real_cluster_survives_a_restart_of_its_leader_and_of_all_nodes(tmp_path: Path) -> None:
    voters = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(3), 1)}
    nodes = {name: RealNode(name, voters, tmp_path) for name in voters}
    for node in nodes.values():
        await node.start()
    for number in range(30):
        await write(nodes, f"a{number}")
    leader = next(name for name, node in nodes.items() if node.consensus.status().role is Role.LEADER)
    await nodes.pop(leader).stop()
    for number in range(100):
        await write(nodes, f"b{number}")
    nodes[leader] = RealNode(leader, voters, tmp_path, 2)
    await nodes[leader].start()
    await write(nodes, "last")
    expected = [*(f"a{number}" for number in range(30)), *(f"b{number}" for number in range(100)), "last"]
    await until(lambda: all(node.state.notes == expected for node in nodes.values()))
    index = await nodes[leader].consensus.read_barrier(deadline_s=HANG_S)
    assert nodes[leader].consensus.applied_index >= index
    for node in nodes.values():
        await node.stop()
    nodes = {name: RealNode(name, voters, tmp_path, 3) for name in voters}
    for node in nodes.values():
        await node.start()
    await write(nodes, "after all")
    await until(lambda: all(node.state.notes == [*expected, "after all"] for node in nodes.values()))
    for node in nodes.values():
        await node.stop()


async def test_handshake_limit_aborts_the_oldest_connection_of_the_busiest_address() -> None:
    cut: list[str] = []

    def request(address: str, number: int) -> Any:
        transport = SimpleNamespace(abort=lambda: cut.append(f"{address}/{number}"))
        return SimpleNamespace(remote=address, transport=transport, protocol=None)

    limiter = HandshakeLimiter(count_max=4)
    with ExitStack() as asked:
        for address, number in (("a", 1), ("b", 1), ("b", 2), ("c", 1), ("b", 3), ("d", 1)):
            asked.enter_context(limiter.ask(request(address, number)))
        assert cut == ["b/1", "b/2"]
    with limiter.ask(request("e", 1)):
        assert cut == ["b/1", "b/2"], "finished handshakes do not count toward the limit"
