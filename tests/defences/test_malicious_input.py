"""Malicious input from outsiders and workers to real nodes.

Covers the threats T6, T7, T8, T12, T17 to T21, T25 and T28 of ./README.md.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import os
import pickle
import re
import struct
import subprocess
import sys
import threading
import zlib
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.defences.secured_cluster import SECRET, SecuredCluster, port_of, send_raw
from tests.integration.cluster import clean_environment, fresh
from tests.integration.raw_http import UPGRADE, memory_bytes
from tests.waiting import HANG_S, eventually

MIB = 1024 * 1024
RISE_BYTES_MAX = 64 * MIB


class Trap:
    """Unpickling it makes a directory."""

    def __init__(self, marker: Path) -> None:
        self._marker = str(marker)

    def __reduce__(self) -> tuple[Any, ...]:
        return os.mkdir, (self._marker,)


def library_frame(message: object) -> bytes:
    """Encode a message as PySyncObj's own TCP transport does."""
    packed = zlib.compress(pickle.dumps(message), 3)
    return struct.pack("i", len(packed)) + packed


def masked(payload: bytes, *, opcode: int = 2, claims: int | None = None, bits: int = 0x80) -> bytes:
    """A client's WebSocket frame. ``claims`` overrides the length in its header."""
    length = struct.pack("!BQ", 0xFF, len(payload) if claims is None else claims)
    return bytes([bits | opcode]) + length + bytes(4) + payload


def test_no_port_unpickles_its_input(secured: SecuredCluster, tmp_path: Path) -> None:
    marker = tmp_path / "opened"
    trap = pickle.dumps(Trap(marker))
    assert b"mkdir" in trap
    raw = {"Content-Type": "application/octet-stream"}
    for node, process in secured.cluster.nodes.items():
        for address in (port_of(process), *([secured.swim(node)] if node != "w1" else [])):
            for sent in (trap, library_frame(Trap(marker)), UPGRADE + masked(trap), UPGRADE + masked(trap, opcode=1)):
                send_raw(address, sent, timeout_s=0.2)
        for path in ("/work/add", "/gossip", "/nodes/heartbeat", "/admin/config"):
            assert secured.cluster.post(node, path, raw=trap, headers=raw).status in (403, 415)
        secured.cluster.send(node, "PUT", f"/data/file/{hashlib.sha256(trap).hexdigest()}", raw=trap, headers=raw).ok()
    assert not marker.exists()
    pickle.loads(trap)
    assert marker.exists(), "the trap works"


def test_pysyncobj_admin_commands_have_no_effect(secured: SecuredCluster) -> None:
    before = secured.protected_state()
    for process in secured.cluster.nodes.values():
        for command in (["add", "127.0.0.1:1"], ["remove", "n3"], ["set_version", 1], ["transfer", "n2"], ["status"]):
            for sent in (library_frame(command), UPGRADE + masked(library_frame(command))):
                assert b"SUCCESS" not in send_raw(port_of(process), sent, timeout_s=0.1)
    assert secured.protected_state() == before


def test_false_frame_lengths_and_compression_bombs_use_no_memory(secured: SecuredCluster) -> None:
    node = secured.cluster.nodes[secured.cluster.leader()]
    before = memory_bytes(node)
    stream = UPGRADE.replace(b"/raft/connect", b"/work/stream").replace(
        b"\r\n\r\n", b"\r\nSec-WebSocket-Protocol: ringraft.v1\r\nAuthorization: Bearer %s\r\n\r\n" % SECRET.encode()
    )
    bomb = zlib.compress(bytes(1000 * MIB // 16))
    assert len(bomb) < 100_000
    for door in (UPGRADE, stream):
        for claims in (0x7FFFFFFF, 2**64 - 1, 2**63, 0):
            received = send_raw(
                port_of(node), door + masked(b"x" * 1000, claims=claims), timeout_s=0.2, is_answered=True
            )
            assert received.startswith(b"HTTP/1.1 101")
        send_raw(port_of(node), door + masked(bomb, bits=0xC0), timeout_s=0.2)
    packed = gzip.compress(b'{"work_type":"' + b" " * (64 * MIB) + b'"}')
    for headers in ({"Content-Encoding": "gzip"}, {"Content-Encoding": "deflate"}):
        secured.cluster.post("n1", "/work/add", raw=packed, headers=headers).refused(415, "unsupported_media_type")
    assert memory_bytes(node) - before < RISE_BYTES_MAX
    eventually(lambda: secured.cluster.get(node.node_id, "/health").ok()["status"] == "ok")
    log = (secured.cluster.directory / "n1.err").read_text()
    assert "decode content-encoding" not in log, "a refused body is not inflated, so gzip called deflate goes unnoticed"


@pytest.mark.parametrize(
    "raw",
    [b"{", b"[]", b'{"work_type":"a","work_type":"b"}', b'{"work_type":"a","config":{"x":NaN}}', b'{"a":"\xff"}',
     b'{"work_type":"a","config":{"x":9007199254740993}}', b'{"work_type":"a","config":' + b"[" * 50_000,
     json.dumps({"work_type": "a", "config": {"x": "a" * 70_000}}).encode(), b" " * (MIB + 1),
     json.dumps({"items": [{"work_type": "a"}, {"work_type": ""}]}).encode()],
    ids=["cut", "array", "twice", "nan", "utf-8", "2^53", "deep", "64 KiB", "1 MiB", "half good"],
)  # fmt: skip
def test_a_bad_body_leaves_nothing_in_the_log(secured: SecuredCluster, raw: bytes) -> None:
    before = secured.protected_state()["work"]
    for path in ("/work/add", "/work/add_batch"):
        if path == "/work/add_batch" and len(raw) > MIB:
            continue  # A batch may have 8 MiB.
        answer = secured.cluster.post("n2", path, raw=raw)
        assert (answer.status in (400, 413, 422), answer.body["outcome"]) == (True, "not_applied"), answer.raw
    assert secured.protected_state()["work"] == before


def test_file_paths_and_hashes_are_validated(secured: SecuredCluster) -> None:
    cluster, raw = secured.cluster, {"Content-Type": "application/octet-stream"}
    content = b"what is wanted"
    sha256 = hashlib.sha256(content).hexdigest()
    names = ("../../cluster.json", "..%2f..%2fcluster.json", "..%252f..%252fcluster.json", "%2fetc%2fpasswd",
             f"{sha256}%00", f"..%5c{sha256}", "\u2024\u2024/x".encode().hex(), "%e2%80%a4%e2%80%a4")  # fmt: skip
    for node in cluster.nodes:
        for name in names:
            for method in ("GET", "PUT"):
                answer = cluster.send(node, method, f"/data/file/{name}", raw=b"x" if method == "PUT" else None)
                assert answer.status in (404, 405, 422), (name, answer.raw)
        path = f"/data/file/{sha256}"
        cluster.send(node, "PUT", path, raw=b"something else", headers=raw).refused(409, "conflict")
        huge = {**raw, "Content-Range": f"bytes 0-13/{10 * 1024**4}"}
        assert cluster.send(node, "PUT", path, raw=content, headers=huge).status in (409, 413, 503, 507)
        cluster.get(node, path).refused(404, "not_found")


def test_a_symlink_in_the_content_store_is_not_followed(secured: SecuredCluster) -> None:
    """A local job plants a symlink in the content store, to make the node serve another file."""
    w1 = secured.cluster.nodes["w1"]
    sha256 = hashlib.sha256(b"a link").hexdigest()
    content = b"a file"
    own = hashlib.sha256(content).hexdigest()
    secured.cluster.send("w1", "PUT", f"/data/file/{own}", raw=content, headers={"Content-Type": "x/y"}).ok()
    (place,) = [path for path in w1.data_dir.rglob("*") if path.is_file() and own in path.name]
    link = place.parent.parent / sha256[:2] / sha256 if place.parent.name == own[:2] else place.with_name(sha256)
    link.parent.mkdir(exist_ok=True)
    link.symlink_to(w1.data_dir / "cluster.json")
    answer = secured.cluster.get("w1", f"/data/file/{sha256}")
    assert (answer.status, b"data_id" in answer.raw) == (404, False)


def test_a_model_that_hides_a_pickle_fails_its_item_and_runs_nothing(secured: SecuredCluster, tmp_path: Path) -> None:
    marker = tmp_path / "opened"
    file = io.BytesIO()
    np.savez(file, about=np.array([Trap(marker)], dtype=object), w=np.zeros(3))
    raw = file.getvalue()
    sha256 = hashlib.sha256(raw).hexdigest()
    secured.cluster.send("n1", "PUT", f"/data/file/{sha256}", raw=raw, headers={"Content-Type": "x/y"}).ok()
    config = {"board_type": "hex5", "num_players": 2, "num_games": 1, "simulations": 1, "model": sha256}
    work_id = secured.cluster.add(work_type="selfplay", max_attempts=1, config=config)
    item = secured.cluster.final(work_id)
    assert item["state"] == "FAILED", item
    assert not marker.exists()


class Neighbour(BaseHTTPRequestHandler):
    """Another service on the same machine. It records each request and responds with a redirect."""

    seen: list[tuple[str, str]]

    def do_GET(self) -> None:
        self.seen.append((self.path, self.headers.get("Authorization", "")))
        self.send_response(302)
        self.send_header("Location", "/latest/meta-data")
        self.end_headers()

    do_POST = do_PUT = do_GET

    def log_message(self, *_: object) -> None:
        """Log nothing."""


@pytest.fixture
def neighbour() -> Iterator[ThreadingHTTPServer]:
    Neighbour.seen = []
    with ThreadingHTTPServer(("127.0.0.1", 0), Neighbour) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def test_an_advertised_address_gets_no_credential_and_no_redirect_is_followed(
    secured: SecuredCluster, neighbour: ThreadingHTTPServer
) -> None:
    """One worker advertises the address of another service, and one an address that is always rejected."""
    cluster = secured.cluster
    beat = {"data_id": "d", "incarnation": 1, "roles": ["worker"], "version": "1", "resources": {}, "gpus": [],
            "heard": [], "view": None, "cluster_id": None}  # fmt: skip
    places = {"w-near": f"127.0.0.1:{neighbour.server_port}", "w-meta": "0.0.0.0:1"}
    for node_id, address in places.items():
        token = secured.token(role="worker", node_id=node_id)
        heartbeat = {**beat, "node_id": node_id, "addresses": [address]}
        assert secured.request(token, "POST", "/nodes/heartbeat", heartbeat, node="n1").ok()["accepted"]
        answer = cluster.get("n1", f"/relay/to/{node_id}/status")
        assert (answer.status, b"meta-data" in answer.raw) in ((503, False), (403, False)), answer.raw
    assert Neighbour.seen, "the node contacted the service"
    assert {path for path, _ in Neighbour.seen}.isdisjoint({"/latest/meta-data"}), "no redirect is followed"
    assert not [shown for _, shown in Neighbour.seen if shown], "no credential is sent"


@pytest.mark.parametrize(
    "word",
    ["; touch {marker}", "$(touch {marker})", "`touch {marker}`", "\ntouch {marker}\n", "-c", "--help", "x" * 25_000],
    ids=["semicolon", "substitution", "backticks", "line", "option", "help", "long"],
)
def test_item_data_is_never_executed_as_a_command(secured: SecuredCluster, tmp_path: Path, word: str) -> None:
    """The program receives any text in the item's config as data."""
    marker = tmp_path / "touched"
    text = word.format(marker=marker)
    config = {"text": text, "LD_PRELOAD": text, "command": ["touch", str(marker)]}
    work_id = secured.cluster.add(work_type="t-echo", max_attempts=1, config=config)
    item = secured.cluster.final(work_id)
    assert item["state"] == "COMPLETED", item
    assert json.loads(secured.cluster.get("n1", f"/work/item/{work_id}/log").raw) == config
    assert not marker.exists()


def test_a_workers_result_is_escaped_in_responses_and_terminals(secured: SecuredCluster) -> None:
    cluster, work_type = secured.cluster, fresh()
    nasty = "<script>alert(1)</script>\x1b[2J\x1b]0;owned\x07\r\nfake line"
    work_id = cluster.add(work_type=work_type)
    (item,) = secured.request("worker", "POST", "/work/claim", {"node_id": "w1", "work_types": [work_type]}).ok()[
        "items"
    ]
    lease = {"work_id": work_id, "token": item["lease"]["token"]}
    large = secured.request("worker", "POST", "/work/complete", {**lease, "result": "x" * (10 * MIB)})
    large.refused(413, "too_large")
    secured.request("worker", "POST", "/work/complete", {**lease, "result": {"said": nasty}}).ok()
    shown = cluster.get("n1", f"/work/item/{work_id}")
    assert shown.ok()["result"] == {"said": nasty}
    assert shown.headers["content-type"].startswith("application/json")
    assert shown.headers["x-content-type-options"] == "nosniff"
    environment = clean_environment() | {"RINGRAFT_ADDR": cluster.nodes["n1"].url, "RINGRAFT_TOKEN": SECRET}
    for form in ((), ("-o", "yaml"), ("-o", "json")):
        done = subprocess.run(
            [sys.executable, "-m", "ringraft", "work", "show", work_id, *form],
            env=environment, capture_output=True, timeout=HANG_S, check=True,
        )  # fmt: skip
        assert b"script" in done.stdout
        assert not re.search(rb"[\x00-\x08\x0b-\x1f\x7f]", done.stdout), done.stdout


def test_clients_cannot_forge_log_lines(secured: SecuredCluster) -> None:
    word = fresh("forged")
    line = f"\r\n2026-01-01 ERROR {word}\x1b[31m"
    for node in secured.cluster.nodes:
        secured.cluster.post(node, "/work/claim", {"node_id": line})
        secured.cluster.post(node, "/work/add", {"work_type": "a", "config": {line: line}})
        secured.cluster.get(node, "/work/item/" + "".join(f"%{byte:02x}" for byte in line.encode()))
        send_raw(
            port_of(secured.cluster.nodes[node]), f"GET / HTTP/1.1\r\nHost: x\r\nBad Name{line}\r\n\r\n".encode(), 0.2
        )
    eventually(lambda: "action=" in (secured.cluster.directory / "n1.err").read_text())
    for log in secured.cluster.directory.glob("*.err"):
        text = log.read_bytes()
        assert b"\x1b" not in text, log
        assert not re.search(rb"^2026-01-01 ERROR " + word.encode(), text, re.MULTILINE), log


def test_no_route_updates_a_node(secured: SecuredCluster) -> None:
    paths = secured.cluster.get("n1", "/openapi.json").ok()["paths"]
    assert len(paths) > 80
    named = [path for path in paths if re.search(r"update|upgrade|git|install|exec|deploy|shell|eval", path)]
    # These reach only a running item, and never a voter's machine (tests/run/test_exec.py).
    of_items = {"/work/item/{id}/exec", "/work/exec/input", "/work/exec/output", "/work/exec/close"}
    named = [path for path in named if path not in of_items]
    # This one is a download for other machines.
    assert [(path, list(paths[path])) for path in named] == [("/release/installer", ["get"])]
