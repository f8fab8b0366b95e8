"""The HTTP server under slow clients, too many connections, and malformed requests."""

from __future__ import annotations

import json
import re
import socket
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import psutil
import pytest

from tests.integration.cluster import FAST, Cluster, Process, call, fresh, outlasted_by
from tests.integration.raw_http import UPGRADE, memory_bytes
from tests.node.processes import free_ports
from tests.waiting import HANG_S, eventually, leave_time

HEADER_S = 1.0
SLOW_BODY = (
    b"POST /work/add HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 100\r\n\r\n{"
)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    directory: Path = tmp_path_factory.mktemp("node")
    (port,) = free_ports(1)
    settings = {
        "http.header_timeout_s": HEADER_S, "http.body_timeout_s": 1, "http.idle_timeout_s": 2,
        "http.connections_max": 220, "http.connections_per_address_max": 210, "http.connections_reserve": 5,
    }  # fmt: skip
    flags = [part for key, value in settings.items() for part in ("--set", f"{key}={value}")]
    process = Process(
        directory, "ringraft.cli.voter", "n1", "--node-id", "n1", "--bind", f"127.0.0.1:{port}",
        "--data-dir", str(directory / "n1"), "--peers", f"n1=127.0.0.1:{port}", *FAST, *flags,
    )  # fmt: skip
    try:
        yield process.start().wait_ready()
    finally:
        process.kill()


def dial(node: Process, begins: bytes = b"", address: str = "127.0.0.1") -> socket.socket:
    port = int(node.url.rpartition(":")[2])
    connection = socket.create_connection(("127.0.0.1", port), timeout=HANG_S, source_address=(address, 0))
    connection.sendall(begins)
    return connection


def cpu_s(node: Process) -> float:
    return sum(psutil.Process(node.ready["pid"]).cpu_times()[:2])


def is_closed(connection: socket.socket) -> bool:
    """Whether the peer has closed a connection on which it has sent nothing."""
    connection.setblocking(False)
    try:
        return connection.recv(1) == b""
    except OSError as error:
        return not isinstance(error, BlockingIOError)


def read_to_end(connection: socket.socket) -> bytes:
    """Read until the peer closes the connection."""
    parts = []
    try:
        while part := connection.recv(65536):
            parts.append(part)
    except ConnectionResetError:
        pass
    return b"".join(parts)


def problem_of(raw: bytes) -> tuple[int, dict[str, object]]:
    head, _, body = raw.partition(b"\r\n\r\n")
    lines = head.decode().split("\r\n")
    headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines[1:])}
    assert headers["content-type"].startswith("application/problem+json"), raw
    problem = json.loads(body)
    assert problem["instance"] == headers["x-ringraft-request-id"]
    return int(lines[0].split()[1]), problem


@pytest.mark.parametrize(
    "sent",
    [
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n",
        b"GET /health HTTP/1.1\r\nHost: localhost\r\nBad Name: 1\r\n\r\n",
        b"POST /work/add HTTP/1.1\r\nHost: localhost\r\nContent-Length: ten\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: localhost\r\nX-Long: " + b"a" * 9000 + b"\r\n\r\n",
    ],
    ids=["tls", "header name", "length", "too long"],
)
def test_malformed_http_is_refused_with_a_problem_document(node: Process, sent: bytes) -> None:
    with closing(dial(node, sent)) as connection:
        status, problem = problem_of(answer := read_to_end(connection))
    assert (status, problem["code"], problem["outcome"]) == (400, "bad_json", "not_applied")
    assert all(b"\r\nX-Ringraft-%s: " % name in answer for name in (b"Node", b"Term", b"Index", b"Request-Id"))
    assert str(problem["detail"]).isprintable()


POST = b"POST /work/add HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
BODY = b'{"work_type":"smuggled"}'
CHUNKED = b"Transfer-Encoding: chunked\r\n"
PART = b'--x\r\nContent-Disposition: form-data; name="a"\r\n\r\n1\r\n'


@pytest.mark.parametrize(
    "sent",
    [
        POST + CHUNKED + b"Content-Length: 24\r\n\r\n" + BODY,
        POST + b"Content-Length: 24\r\n" + CHUNKED + b"\r\n0\r\n\r\n" + BODY,
        POST + CHUNKED + b"Transfer-Encoding: identity\r\n\r\n18\r\n" + BODY + b"\r\n0\r\n\r\n",
        POST + b"Transfer-Encoding: xchunked\r\n\r\n18\r\n" + BODY + b"\r\n0\r\n\r\n",
        POST + b"Content-Length: 24\r\nContent-Length: 5\r\n\r\n" + BODY,
        POST + b"Content-Length: +24\r\n\r\n" + BODY,
        POST + b"Content-Length: 24\r\nX-Folded: a\r\n b\r\n\r\n" + BODY,
        POST.replace(b"\r\n", b"\n") + b"Content-Length: 24\n\n" + BODY,
        POST + b"Content-Length : 24\r\n\r\n" + BODY,
        POST + CHUNKED + b"\r\n18;" + b"x" * 100_000 + b"\r\n" + b"{" * 24 + b"\r\n0\r\n\r\n",
        POST + CHUNKED + b"\r\n" + b"1\r\n \r\n" * 100_000 + b"0\r\n\r\n",
        POST + CHUNKED + b"\r\n-1\r\n" + BODY,
        POST.replace(b"application/json", b"multipart/form-data; boundary=x") + b"Content-Length: 5300005\r\n\r\n"
        + PART * 100_000 + b"--x--",
    ],
    ids=["te and length", "length and te", "two te", "strange te", "two lengths", "signed length", "folded", "bare lf",
         "space before colon", "chunk extension", "tiny chunks", "negative chunk", "many parts"],
)  # fmt: skip
def test_request_smuggling_attempts_have_no_effect_and_delay_no_client(node: Process, sent: bytes) -> None:
    before_s = cpu_s(node)
    with closing(dial(node)) as connection:
        try:
            connection.sendall(sent)
            connection.shutdown(socket.SHUT_WR)
        except OSError:
            pass  # The node closed the connection during the send.
        answers = read_to_end(connection)
    assert answers[9:12] in (b"", b"400", b"413", b"415", b"422"), answers[:300]
    assert b'"status":"added"' not in answers
    assert call(node.url, "GET", "/health").status == 200
    assert cpu_s(node) - before_s < 5, "other clients wait for as long as the node computes"
    assert call(node.url, "GET", "/work/status").body["total_items"] == 0


def test_slow_heads_are_cut_off_although_their_bytes_keep_coming(node: Process) -> None:
    slow = [dial(node, b"GET /status HTTP/1.1\r\nHost: localhost\r\nX-Slow: ") for _ in range(200)]

    def are_closed() -> bool:
        assert call(node.url, "GET", "/health").status == 200
        for connection in slow:
            with suppress(OSError):
                connection.sendall(b"a")
        return all(map(is_closed, slow))

    try:
        eventually(are_closed)
    finally:
        for connection in slow:
            connection.close()


LIVEZ = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"


@pytest.mark.parametrize("is_second", [False, True], ids=["first", "second"])
def test_a_slow_head_is_cut_off_sooner_than_an_idle_connection(node: Process, is_second: bool) -> None:
    with closing(dial(node, LIVEZ if is_second else b"")) as slow:
        if is_second:
            assert slow.recv(65536).startswith(b"HTTP/1.1 200")
        slow.sendall(b"GET /livez HTTP/1.1\r\nHo")
        with closing(dial(node, LIVEZ)) as idle:
            read_to_end(idle)
        assert is_closed(slow)


def test_a_slow_body_is_refused_and_an_idle_connection_ended(node: Process) -> None:
    with closing(dial(node, SLOW_BODY)) as connection:
        status, problem = problem_of(read_to_end(connection))
        assert status == 400
        assert "1 s" in str(problem["detail"])
    begun_s = time.monotonic()
    with outlasted_by(node.url, "GET", f"/events?wait_s=29&since={2**50}"), closing(dial(node, LIVEZ)) as connection:
        read_to_end(connection)
    assert time.monotonic() - begun_s > 1.5


def hold_slot(node: Process) -> socket.socket | None:
    """Occupy an ordinary connection slot with a long poll. Returns None if the node has none free.

    The first of the two pipelined requests is answered only in an ordinary slot. Without that proof, a connection of an
    earlier test that the node has not yet closed could keep a slot now and free it later.
    """
    requests = (b"GET /none", b"GET /events?wait_s=60&since=%d" % 2**50)
    connection = dial(node, b"".join(request + b" HTTP/1.1\r\nHost: localhost\r\n\r\n" for request in requests))
    with suppress(ConnectionResetError):
        if connection.recv(12) == b"HTTP/1.1 404":
            return connection
    connection.close()
    return None


def test_a_full_node_answers_health_and_peers_only(node: Process) -> None:
    held: list[socket.socket] = []
    try:
        for _ in range(210):
            held.append(eventually(lambda: hold_slot(node)))
        status, problem = problem_of(first_response(node, b"GET /status HTTP/1.1\r\nHost: localhost\r\n\r\n"))
        assert (status, problem["code"], problem["retryable"]) == (429, "rate_limited", True)
        assert "connections_per_address_max" in str(problem["detail"])
        health = call(node.url, "GET", "/health")
        assert health.status == 200
        # Another source address has its own limit, within the total.
        with closing(dial(node, b"GET /status HTTP/1.1\r\nHost: localhost\r\n\r\n", "127.0.0.2")) as other:
            assert other.recv(12) == b"HTTP/1.1 200"
        # A reserved connection slot serves only the requests that the reserve is meant for.
        with closing(dial(node, b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")) as reserved:
            assert reserved.recv(65536).startswith(b"HTTP/1.1 200")
            reserved.sendall(b"GET /status HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert b" 429 " in read_to_end(reserved)
        pipelined = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\nGET /status HTTP/1.1\r\nHost: localhost\r\n\r\n"
        with closing(dial(node, pipelined)) as reserved:
            assert re.findall(rb"HTTP/1.1 (\d+)", read_to_end(reserved)) == [b"200", b"429"]
    finally:
        for connection in held:
            connection.close()
    last = b"GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    eventually(lambda: b" 200 " in first_response(node, last))
    assert 'ringraft_http_connections_closed_total{reason="full"}' in call(node.url, "GET", "/metrics").raw.decode()


def test_500_slow_heads_and_100_slow_bodies_at_the_leader_delay_nobody_and_cause_no_election(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, "--set", "http.header_timeout_s=300", "--set", "http.body_timeout_s=300")
    slow: list[socket.socket] = []
    try:
        leader, follower = cluster.start().leader(), cluster.followers()[0]
        term = cluster.get(leader, "/raft/status").body["term"]
        slow += [dial(cluster.nodes[leader], b"GET /status HTTP/1.1\r\nX-Slow: ") for _ in range(500)]
        slow += [dial(cluster.nodes[leader], SLOW_BODY) for _ in range(100)]
        for _ in range(30):
            assert cluster.get(leader, "/health").status == 200
            assert cluster.post(follower, "/work/add", {"work_type": fresh()}).status == 200
            leave_time(0.1, for_="an election")
        assert not any(map(is_closed, slow)), "every answer came while the slow clients were still there"
        assert cluster.get(leader, "/raft/status").body["term"] == term
    finally:
        for connection in slow:
            connection.close()
        cluster.close()


FRAME_START = b"\x82\xff" + (16 * 1024 * 1024 - 1).to_bytes(8, "big") + bytes(4)
"""The header of a masked WebSocket frame of the largest size that voters send each other."""


def test_unauthenticated_raft_connections_use_little_memory_and_block_no_voter(shared: Cluster) -> None:
    node = shared.nodes[shared.leader()]
    term = shared.get(node.node_id, "/raft/status").body["term"]
    before = memory_bytes(node)
    unauthenticated = []
    try:
        for _ in range(100):
            connection = dial(node, UPGRADE)
            unauthenticated.append(connection)
            assert connection.recv(12) == b"HTTP/1.1 101"
            try:
                connection.sendall(FRAME_START + bytes(1024 * 1024))
            except OSError:
                continue  # The node closed the connection during the send.
        assert memory_bytes(node) - before < 32 * 1024 * 1024
        again = shared.followers()[0]
        shared.nodes[again].terminate()
        shared.nodes[again].start().wait_ready()
        eventually(lambda: shared.get(again, "/health").body["status"] == "ok")
        assert shared.get(node.node_id, "/raft/status").body["term"] == term
    finally:
        for connection in unauthenticated:
            connection.close()


def first_response(node: Process, sent: bytes) -> bytes:
    with closing(dial(node, sent)) as connection:
        return connection.recv(65536)
