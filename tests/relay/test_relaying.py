"""Relayed requests: authorisation, limits, and the addresses that a relay refuses to connect to."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from ringraft.api.server.relay import RELAY
from ringraft.auth.node_signature import SIGNATURE_HEADER
from ringraft.auth.principals import ADMIN, Credentials, Principal, Role
from ringraft.membership.base import Member, MemberState
from ringraft.reach.address_book import AddressBook
from ringraft.relay.address_guard import AddressGuard, AddressRefused
from ringraft.relay.headers import pattern_fits, segments
from ringraft.relay.link import Link, Serve, Stream
from ringraft.relay.registry import Refused, TunnelRegistry
from ringraft.relay.responder import Responder
from ringraft.relay.tunnel import RelayVoter, Tunnel, Via
from tests.api.fake_node import SECRET, ApiClient, FakeCluster, FakeMembership, FakeNode
from tests.waiting import HANG_S, until

READER = Principal("r", Role.READER)
TOKENS = {"reader-token-of-some-length": READER, "worker-token-of-some-length": Principal("w", Role.WORKER, "w1")}


class Members(FakeMembership):
    """A membership with the cluster's voters plus the members that a test adds."""

    def __init__(self, node: FakeNode, *others: Member) -> None:
        super().__init__(node.membership._cluster)
        self._voters = node.membership
        self.others = {member.node_id: member for member in others}

    def members(self) -> Mapping[str, Member]:
        return {**self._voters.members(), **self.others}


def worker(node_id: str, address: str, relay: str = "") -> Member:
    return Member(node_id, MemberState.ALIVE, 1, (address,), ("worker",), 0.1, relay=relay)


@asynccontextmanager
async def pair(
    serve: Serve | None = None, **overrides: Any
) -> AsyncIterator[tuple[FakeNode, FakeNode, FakeNode, Tunnel]]:
    """Start voters n1 and n2, and worker w1 with a relay connection to n1. ``serve`` replaces w1's request handler."""
    cluster = FakeCluster()
    credentials = Credentials(SECRET, TOKENS)
    n1 = await cluster.add_node("n1", credentials=credentials, **overrides)
    n2 = await cluster.add_node("n2", credentials=credentials, **overrides)
    w1 = await cluster.add_node("w1", is_worker=True, **overrides)
    cluster.lead("n1")
    for node, holder in ((n1, "n1"), (n2, "n1")):
        node.membership = Members(node, worker("w1", "203.0.113.7:1", relay=holder))
    outgoing = make_tunnel(w1, lambda: [RelayVoter("n1", n1.url.removeprefix("http://"))], serve)
    running = asyncio.create_task(outgoing.run())
    try:
        await until(lambda: len(n1.app[RELAY].holder) == 1)
        yield n1, n2, w1, outgoing
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        await cluster.close()


def make_tunnel(node: FakeNode, voters: Callable[[], list[RelayVoter]], serve: Serve | None = None) -> Tunnel:
    answering = Responder(
        node.client,
        own_url=node.url,
        sign_caller=lambda head, body: {SIGNATURE_HEADER: head["headers"][SIGNATURE_HEADER]},
        body_bytes_max=8 * 1024 * 1024,
        idle_s=5.0,
        request_s=600.0,
    )
    return Tunnel(
        node.client,
        voters=voters,
        query=lambda: {"node_id": "w1", "incarnation": "1", "always": "true"},
        credential=lambda voter, target: {"Authorization": f"Bearer {SECRET}"},
        serve=serve or answering.serve,
        on_change=lambda holder: None,
        book=AddressBook(lambda: 0.0),
        rng=random.Random(1),
        streams_max=4,
        ping_s=5.0,
        look_s=600.0,
    )


# Authorisation.


@pytest.mark.parametrize("target", ["w1", "n2"])
async def test_a_relayed_request_has_the_callers_role(target: str) -> None:
    async with (
        pair() as (n1, n2, w1, _),
        ApiClient(n1, "reader-token-of-some-length") as reader,
        ApiClient(n1) as admin,
    ):
        assert (await reader.get(f"/relay/to/{target}/whoami"))[1]["role"] == "reader"
        assert (await admin.get(f"/relay/to/{target}/whoami"))[1]["role"] == "admin"
        status, body, _ = await reader.post(f"/relay/to/{target}/admin/shutdown", {})
        assert (status, body["code"]) == (403, "forbidden")
        assert (w1.shutdowns, n2.shutdowns) == ([], [])
        assert (await admin.post(f"/relay/to/{target}/admin/shutdown", {"graceful": False}))[0] == 200
        meant, other = (w1, n2) if target == "w1" else (n2, w1)
        await until(lambda: meant.shutdowns == [False])
        assert other.shutdowns == []


async def test_relayed_admin_requests_are_in_the_audit_log() -> None:
    async with pair() as (_, n2, w1, _), ApiClient(n2) as admin:
        for target, body in (("w1", {"level": "INFO"}), ("n1", {"level": "INFO"}), ("w1", {"token": "s3cr3t"})):
            await admin.post(f"/relay/to/{target}/admin/loglevel", body)
        await admin.get("/relay/to/w1/admin/loglevel")
        rows = (await admin.get("/admin/audit?consistency=leader"))[1]["items"]
        assert [(row["action"], row["node_id"], row["by"]) for row in rows] == [
            ("POST /admin/loglevel", "w1", "admin"),
            ("POST /admin/loglevel", "n1", "admin"),
            ("POST /admin/loglevel", "w1", "admin"),
        ]
        assert rows[2]["detail"] == '{"level": "INFO"}'
        assert "s3cr3t" not in str(rows)
        n2.cluster.lead(None)
        assert (await admin.post("/relay/to/w1/admin/drain?timeout_s=0.2", {"node_id": "w1"}))[0] == 503
        assert w1.shutdowns == []


async def test_the_target_node_authorises_a_relayed_request_itself() -> None:
    """The test bypasses the voter's check, so the target node must refuse the request."""
    async with pair() as (n1, _, w1, _), ApiClient(n1, "reader-token-of-some-length") as reader:
        link = n1.app[RELAY].holder.link("w1")
        assert link is not None
        for who in (READER, ADMIN):
            signed = n1.service.sign(READER, "w1", "id", "POST", "/admin/shutdown", b"{}")
            headers = {"Content-Type": "application/json", SIGNATURE_HEADER: signed}
            head = {"method": "POST", "target": "/admin/shutdown", "headers": headers,
                    "principal": [who.name, str(who.role), None]}  # fmt: skip
            stream = link.open(head)
            await stream.write(b"{}", within_s=5)
            stream.end()
            assert (await stream.head(within_s=5))["status"] == 403
            stream.close()
        assert w1.shutdowns == []
        assert (await reader.get("/relay/to/w1/status"))[0] == 200


async def test_a_relay_connection_needs_the_nodes_own_credential() -> None:
    async with pair() as (n1, _, _, _), ApiClient(n1, "worker-token-of-some-length") as asker:
        n1.membership.others["w2"] = worker("w2", "203.0.113.8:1")
        status, body, _ = await asker.get("/relay/connect?node_id=w2&incarnation=1")
        assert (status, body["code"]) == (403, "forbidden")
    async with pair() as (n1, _, _, _), ApiClient(n1, "reader-token-of-some-length") as asker:
        assert (await asker.get("/relay/connect?node_id=w1&incarnation=1"))[0] == 403


# Limits.


async def test_a_voter_enforces_its_relay_connection_limit() -> None:
    async with pair(**{"relay.connections_max": "1"}) as (n1, _, _, _), ApiClient(n1) as asker:
        n1.membership.others["w2"] = worker("w2", "203.0.113.8:1")
        status, body, headers = await asker.get("/relay/connect?node_id=w2&incarnation=1&always=true")
        assert (status, body["code"]) == (429, "rate_limited")
        assert "relay.connections_max" in body["detail"] and "Retry-After" in headers


async def test_requests_over_the_stream_limit_are_refused_and_later_ones_succeed() -> None:
    async with pair(**{"relay.streams_max": "2"}) as (n1, _, _, _), ApiClient(n1) as asker:
        link = n1.app[RELAY].holder.link("w1")
        assert link is not None
        head = {"method": "PUT", "target": "/data/file/x", "headers": {}, "principal": ["a", "admin", None]}
        streams = [link.open(head) for _ in range(2)]
        status, body, _ = await asker.get("/relay/to/w1/status")
        assert (status, body["code"]) == (429, "rate_limited")
        assert "relay.streams_max" in body["detail"]
        for stream in streams:
            stream.close()
        assert (await asker.get("/relay/to/w1/status"))[0] == 200


async def test_a_request_to_a_silent_node_times_out() -> None:
    async def hangs(stream: Stream) -> None:
        await asyncio.Event().wait()

    async with pair(hangs, **{"relay.idle_s": "0.2"}) as (n1, _, _, _), ApiClient(n1) as asker:
        status, body, _ = await asker.get("/relay/to/w1/status")
        assert (status, body["code"], body["outcome"]) == (503, "unreachable", "not_applied")
        status, body, _ = await asker.post("/relay/to/w1/admin/shutdown", {})
        assert (status, body["code"], body["outcome"]) == (504, "commit_unknown", "unknown"), "it may have been applied"


async def test_an_aborted_response_is_an_error_for_the_caller() -> None:
    is_seen = asyncio.Event()

    async def breaks(stream: Stream) -> None:
        stream.answer({"status": 200, "headers": {"Content-Type": "text/plain"}})
        await stream.write(b"a part", within_s=5)
        await is_seen.wait()
        raise ValueError("the disk is gone")

    async with pair(breaks) as (n1, _, _, _), ApiClient(n1) as asker:
        async with asker.session.get(n1.url + "/relay/to/w1/status", headers=asker.headers) as answer:
            assert await answer.content.read(6) == b"a part"
            is_seen.set()
            with pytest.raises(aiohttp.ClientError):
                await answer.content.read()


async def test_a_caller_that_disconnects_cancels_the_request_on_the_node() -> None:
    begun, ended = asyncio.Event(), asyncio.Event()

    async def waits(stream: Stream) -> None:
        begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    async with pair(waits) as (n1, _, _, _), ApiClient(n1) as asker:
        asking = asyncio.create_task(asker.get("/relay/to/w1/status"))
        await begun.wait()
        asking.cancel()
        await asyncio.gather(asking, return_exceptions=True)
        async with asyncio.timeout(HANG_S):
            await ended.wait()


async def test_a_slow_caller_delays_only_its_own_response() -> None:
    """The writer blocks once the flow-control windows are full, and other requests are still served."""
    written = 0

    async def floods(stream: Stream) -> None:
        nonlocal written
        head = await stream.head(within_s=5)
        await stream.whole(0, within_s=HANG_S)
        stream.answer({"status": 200, "headers": {"Content-Type": "text/plain"}})
        if head["target"] == "/status":
            stream.end()
            return
        while True:
            await stream.write(b"x" * 65_536, within_s=30)
            written += 65_536

    async with pair(floods) as (n1, _, _, _), ApiClient(n1) as asker:
        async with asker.session.get(n1.url + "/relay/to/w1/health", headers=asker.headers) as slow:
            assert slow.status == 200
            before = -1
            while before != written:
                before = written
                for _ in range(20):
                    assert (await asker.get("/relay/to/w1/status"))[0] == 200
            assert 0 < written < 32 * 1024 * 1024


# Opening and replacing relay connections.


async def test_a_newer_incarnation_replaces_the_older_connection() -> None:
    class Quiet:
        """A WebSocket that receives nothing until it is closed."""

        def __init__(self) -> None:
            self.closed = asyncio.Event()

        async def send_bytes(self, data: bytes) -> None: ...

        async def receive(self) -> Any:
            await self.closed.wait()
            return aiohttp.WSMessage(aiohttp.WSMsgType.CLOSED, None, None)

        async def close(self, *, code: int = 1000, message: bytes = b"") -> None:
            self.closed.set()

    holder = TunnelRegistry(connections_max=1)
    links = [Link(Quiet(), streams_max=4) for _ in range(2)]
    first = asyncio.create_task(holder.hold("w1", 1, links[0]))
    await until(lambda: holder.link("w1") is links[0])
    with pytest.raises(Refused, match=r"relay\.connections_max"):
        holder.check("w2", 1)
    second = asyncio.create_task(holder.hold("w1", 2, links[1]))
    await first
    assert holder.link("w1") is links[1]
    with pytest.raises(Refused, match="incarnation 2"):
        holder.check("w1", 1)
    await holder.close()
    await second
    assert (len(holder), holder.link("w1")) == (0, None)


async def test_followers_are_preferred_to_the_leader_and_the_leader_to_failing_voters() -> None:
    book = AddressBook(lambda: 0.0)
    voters = [RelayVoter("n1", "a:1", leads=True), RelayVoter("n2", "b:1"), RelayVoter("n3", "c:1")]
    async with aiohttp.ClientSession() as session:
        outgoing = Tunnel(
            session, voters=lambda: voters, query=dict, credential=lambda voter, target: {}, serve=_never,
            on_change=lambda holder: None, book=book, rng=random.Random(1), streams_max=1, ping_s=1, look_s=1,
        )  # fmt: skip
        assert {voter.node_id for _ in range(50) if (voter := outgoing.choose(voters))} == {"n2", "n3"}
        for _ in range(3):
            book.failed("b:1")
        assert {voter.node_id for _ in range(50) if (voter := outgoing.choose(voters))} == {"n3"}
        for _ in range(3):
            book.failed("c:1")
        assert {voter.node_id for _ in range(50) if (voter := outgoing.choose(voters))} == {"n1"}
        assert outgoing.choose([]) is None


async def _never(stream: Stream) -> None:
    raise AssertionError("this test sends no requests")


async def test_reconnect_delays_grow_and_have_jitter() -> None:
    async with aiohttp.ClientSession() as session:
        outgoing = Tunnel(
            session, voters=list, query=dict, credential=lambda voter, target: {}, serve=_never,
            on_change=lambda holder: None, book=AddressBook(lambda: 0.0), rng=random.Random(1), streams_max=1, ping_s=1,
        look_s=1,
        )  # fmt: skip
        pauses = [await outgoing.once(RelayVoter("n1", "127.0.0.1:1")) for _ in range(30)]
        assert max(pauses[:2]) <= 0.2 and 1.0 < max(pauses) <= 2.0
        assert len(set(pauses)) > 25
        assert outgoing.status()["last_fault"].startswith("n1 at 127.0.0.1:1")


async def test_a_directly_reachable_node_keeps_no_relay_connection() -> None:
    async with pair() as (n1, _, w1, _):
        n1.membership.others["w1"] = worker("w1", w1.url.removeprefix("http://"))
        outgoing = make_tunnel(w1, list)
        outgoing._query = lambda: {"node_id": "w1", "incarnation": "1"}
        pause_s = await outgoing.once(RelayVoter("n1", n1.url.removeprefix("http://")))
        assert 300 <= pause_s <= 900
        assert outgoing.status()["reachable_via"] == Via.DIRECT


# Refused addresses.


@pytest.mark.parametrize(
    "address",
    [
        "127.0.0.1:8770", "[::1]:8770", "[::ffff:127.0.0.1]:8770", "localhost:8770", "169.254.169.254:80",
        "[fe80::1]:80", "0.0.0.0:1", "[::]:1", "224.0.0.1:1", "255.255.255.255:1", "10.0.0.7:8770",
        "[::ffff:10.0.0.7]:1", "192.168.1.1:1", "[fd00::1]:1", "100.64.0.1:1", "no address", "http://1.2.3.4:1",
    ],
)  # fmt: skip
async def test_a_voter_with_a_public_address_refuses_internal_addresses(address: str) -> None:
    with pytest.raises(AddressRefused):
        await AddressGuard(["8.8.8.8:8770"], ()).checked(address)


@pytest.mark.parametrize("own", ["127.0.0.1:1", "10.0.0.1:1"])
async def test_a_link_local_address_is_refused_on_any_network(own: str) -> None:
    with pytest.raises(AddressRefused):
        await AddressGuard([own], ()).checked("169.254.169.254:80")


async def test_the_guard_allows_public_configured_and_same_network_addresses() -> None:
    assert await AddressGuard(["8.8.8.8:1"], ()).checked("9.9.9.9:8770") == "9.9.9.9:8770"
    assert await AddressGuard(["8.8.8.8:1"], ["10.0.0.0/8"]).checked("10.0.0.7:1") == "10.0.0.7:1"
    assert await AddressGuard(["10.0.0.1:1"], ()).checked("192.168.0.7:1") == "192.168.0.7:1"
    assert await AddressGuard(["127.0.0.1:1"], ()).checked("localhost:1") in ("127.0.0.1:1", "[::1]:1")
    with pytest.raises(AddressRefused, match="loopback address of this machine"):
        await AddressGuard(["10.0.0.1:1"], ()).checked("127.0.0.1:1")


async def test_a_response_from_another_service_is_not_passed_on() -> None:
    asked: list[str] = []

    async def other(request: web.Request) -> web.Response:
        asked.append(f"{request.method} {request.path_qs}")
        return web.Response(text="secrets of another service", headers={"X-Ringraft-Node": "w9"})

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", other)
    async with pair() as (n1, _, _, _), ApiClient(n1) as asker, TestServer(app) as server:
        n1.membership.others["w2"] = worker("w2", f"127.0.0.1:{server.port}")
        status, body, _ = await asker.get("/relay/to/w2/status")
        assert (status, body["code"]) == (503, "unreachable")
        assert "secrets" not in str(body)
        status, body, _ = await asker.get("/relay/connect?node_id=w2&incarnation=1")
        assert (status, body["code"]) == (400, "bad_json"), (
            "w2 is not at that address, so the voter expects a WebSocket"
        )
        n1.membership.others["w3"] = worker("w3", "0.0.0.0:1")
        assert (await asker.get("/relay/to/w3/status"))[1]["code"] == "forbidden"
        assert asked == ["GET /status", "GET /livez"]


async def test_a_request_is_forwarded_to_the_relaying_voter_at_most_once() -> None:
    async with pair() as (n1, n2, _, _), ApiClient(n2) as asker:
        status, body, headers = await asker.get("/relay/to/w1/whoami")
        assert (status, headers["X-Ringraft-Served-By"], body["role"]) == (200, "w1", "admin")
        n1.membership.others["w1"] = worker("w1", "203.0.113.7:1", relay="n2")
        link = n1.app[RELAY].holder.link("w1")
        assert link is not None
        n1.app[RELAY].holder._connections.clear()
        status, body, _ = await asker.get("/relay/to/w1/whoami")
        assert (status, body["code"]) == (503, "unreachable")


def test_ambiguous_paths_are_rejected() -> None:
    assert segments("/work/item/a%20b") == ["work", "item", "a b"]
    for strange in (
        "",
        "x",
        "//",
        "/a//b",
        "/a/../b",
        "/a/%2e%2e/b",
        "/a%2fb",
        "/a%5cb",
        "/a\\b",
        "/a%00",
        "/a;b",
        "/ü",
    ):
        assert segments(strange) is None, strange
    assert pattern_fits("/work/item/{id}", ["work", "item", "x"])
    assert not pattern_fits("/work/item/{id}", ["work", "item"])
