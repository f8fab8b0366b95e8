"""Runs real node processes on loopback, and sends them raw HTTP requests without retries or redirects."""

from __future__ import annotations

import http.client
import json
import os
import select
import signal
import ssl
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

from chaos.live.processes import NodeProcess
from chaos.live.starters import POLL_S
from tests import forking
from tests.forking import clean_environment
from tests.node.processes import ROOT, free_ports, with_timers
from tests.waiting import HANG_S, WAKE_S, eventually

T = TypeVar("T")

FAST = ("--set", "raft.heartbeat_ms=50", "--set", "raft.election_min_ms=200", "--set", "raft.election_max_ms=400")
"""Short Raft timers, for tests that wait for many election timeouts. They can cause elections on a busy machine."""
PATIENT = {"X-Ringraft-Timeout": "30"}
"""The longest wait for a leader and a commit. A busy disk can stall for longer than the default of 5 s."""


@dataclass(frozen=True, slots=True)
class Answer:
    """One complete HTTP response."""

    status: int
    headers: Mapping[str, str]
    raw: bytes
    took_s: float

    @property
    def body(self) -> Any:
        return json.loads(self.raw)

    @property
    def node(self) -> str:
        return self.headers["x-ringraft-node"]

    def ok(self, status: int = 200) -> Any:
        """Assert the status and return the JSON body."""
        assert self.status == status, (self.status, self.raw[:2000])
        return self.body

    def refused(self, status: int, code: str) -> dict[str, Any]:
        """Assert that the response is a complete problem document with this status and code, and return it."""
        assert self.status == status, (self.status, self.raw[:2000])
        assert self.headers["content-type"].startswith("application/problem+json")
        problem = self.body
        assert problem["code"] == code, problem
        assert problem["type"] == f"urn:ringraft:problem:{code}"
        assert problem["status"] == status
        assert problem["instance"] == self.headers["x-ringraft-request-id"]
        for member, kind in (("title", str), ("detail", str), ("retryable", bool), ("term", int)):
            assert type(problem[member]) is kind, (member, problem)
        assert problem["outcome"] in ("not_applied", "applied", "unknown")
        assert problem["leader"] is None or set(problem["leader"]) == {"id", "url"}
        return dict(problem)


def call(
    url: str,
    method: str,
    path: str,
    body: Any = None,
    *,
    raw: bytes | None = None,
    key: str | None = None,
    headers: Mapping[str, str] | None = None,
    timeout_s: float = HANG_S,
    tls: ssl.SSLContext | None = None,
) -> Answer:
    """Send one request on a new connection. ``body`` is encoded as JSON, and ``raw`` is sent unchanged."""
    sent = dict(headers or {})
    if body is not None:
        raw = json.dumps(body).encode()
    if raw is not None:
        sent.setdefault("Content-Type", "application/json")
    if key is not None:
        sent["Idempotency-Key"] = key
    parts = urlsplit(url)
    assert parts.hostname is not None
    if parts.scheme == "https":
        connection: http.client.HTTPConnection = http.client.HTTPSConnection(
            parts.hostname, parts.port, timeout=timeout_s, context=tls
        )
    else:
        connection = http.client.HTTPConnection(parts.hostname, parts.port, timeout=timeout_s)
    begun_s = time.monotonic()
    try:
        connection.request(method, path, body=raw, headers=sent)
        answer = connection.getresponse()
        content = answer.read()
    finally:
        connection.close()
    return Answer(answer.status, {k.lower(): v for k, v in answer.getheaders()}, content, time.monotonic() - begun_s)


class Process:
    """A ``NodeProcess`` with blocking methods. Changes of ``command`` and ``build`` apply from the next start."""

    def __init__(
        self,
        directory: Path,
        module: str,
        node_id: str,
        *arguments: str,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        self.node_id = node_id
        self.url = ""
        self.data_dir = directory / node_id
        self.ready: dict[str, Any] = {}
        self._errors = directory / f"{node_id}.err"
        self.command = [module, *arguments]
        self.build = ROOT
        """The directory that contains the ``ringraft`` package to run."""
        self._environment = clean_environment() | dict(environment or {})
        self._node: NodeProcess | None = None

    @property
    def alive(self) -> bool:
        return self._node is not None and self._node.is_running

    @property
    def pid(self) -> int:
        return self._node.pid

    def start(self) -> Process:
        module, *arguments = self.command
        starter = forking.SandboxStarter(self.build, self._environment)
        node = NodeProcess(self.node_id, module, arguments, self.data_dir, self._errors, starter)
        node.start_blocking()
        self._node = node
        return self

    def wait_ready(self) -> Process:
        eventually(lambda: self._node.is_ready or not self.alive, poll_s=POLL_S, describe=self.errors)
        ready = self._node.ready_line()
        assert ready, f"{self.node_id} exited with {self.wait()}: {self.errors()}"
        self.ready = ready
        self.url = ready["url"]
        return self

    def signal(self, number: signal.Signals) -> None:
        self._node.signal(number)

    def wait(self, timeout_s: float = HANG_S) -> int:
        """Wait for the process to exit and return its exit code."""
        return self._node.child.wait(timeout_s)

    def kill(self) -> None:
        if self._node is not None:
            self._node.signal(signal.SIGCONT)
            self._node.kill()
            self.wait()

    def terminate(self) -> int:
        self.signal(signal.SIGTERM)
        return self.wait()

    def errors(self) -> str:
        return self._errors.read_text()[-4000:] if self._errors.exists() else ""


def voter_process(
    directory: Path,
    node_id: str,
    bind: str,
    peers: str | None = None,
    *flags: str,
    environment: Mapping[str, str] | None = None,
) -> Process:
    """Configure a voter that keeps its data in ``directory / node_id``."""
    arguments = ["--node-id", node_id, "--bind", bind, "--data-dir", str(directory / node_id)]
    if peers is not None:
        arguments += ["--peers", peers]
    return Process(directory, "ringraft.cli.voter", node_id, *arguments, *flags, environment=environment)


def refused_start(module: str, *arguments: str, environment: Mapping[str, str] | None = None) -> str:
    """Run a node that must refuse to start with exit code 2 and no stdout. Return its stderr."""
    found = forking.run(module, *arguments, environment=clean_environment() | dict(environment or {}))
    assert found.returncode == 2, (found.returncode, found.stdout, found.stderr)
    assert not found.stdout
    assert "Traceback" not in found.stderr, found.stderr
    return found.stderr


class Cluster:
    """A cluster of the voters n1, n2, …, with helpers that call its HTTP API."""

    def __init__(
        self,
        directory: Path,
        *flags: str,
        voters: int = 3,
        environment: Mapping[str, str] | None = None,
        own_flags: Callable[[str], Sequence[str]] = lambda name: (),
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """``own_flags`` returns extra flags for one voter. ``tls`` is the client context for the test's requests."""
        self.directory = directory
        self.tls = tls
        self.ports = free_ports(voters)
        self.peers = ",".join(f"n{i + 1}=127.0.0.1:{port}" for i, port in enumerate(self.ports))
        self.headers: dict[str, str] = {}
        self.nodes: dict[str, Process] = {}
        for i, port in enumerate(self.ports):
            name = f"n{i + 1}"
            words = (*with_timers(flags), *own_flags(name))
            self.nodes[name] = voter_process(
                directory, name, f"127.0.0.1:{port}", self.peers, *words, environment=environment
            )

    def start(self) -> Cluster:
        for node in self.nodes.values():
            node.start()
        for node in self.nodes.values():
            node.wait_ready()
        self.leader()
        # An initial voter that starts late follows the leader before it may vote.
        eventually(lambda: all(self.get(name, "/readyz").status == 200 for name in self.nodes))
        return self

    def worker(
        self,
        node_id: str,
        *flags: str,
        join: str = "n1",
        environment: Mapping[str, str] | None = None,
        within: Sequence[str] = (),
    ) -> Process:
        """Start a worker and wait until it is ready. ``within`` is a wrapper module and its arguments."""
        module, *more = (*within, "ringraft.cli.worker")
        worker = Process(
            self.directory, module, node_id, *more, "--node-id", node_id, "--bind", "127.0.0.1:0",
            "--data-dir", str(self.directory / node_id), "--join", urlsplit(self.nodes[join].url).netloc, *flags,
            environment=environment,
        )  # fmt: skip
        self.nodes[node_id] = worker
        return worker.start().wait_ready()

    def close(self) -> None:
        for node in self.nodes.values():
            node.kill()

    def send(self, node: str, method: str, path: str, body: Any = None, **options: Any) -> Answer:
        headers = {**PATIENT, **self.headers, **options.pop("headers", {})}
        return call(self.nodes[node].url, method, path, body, headers=headers, tls=self.tls, **options)

    def get(self, node: str, path: str, **options: Any) -> Answer:
        return self.send(node, "GET", path, **options)

    def post(self, node: str, path: str, body: Any = None, **options: Any) -> Answer:
        return self.send(node, "POST", path, body, **options)

    def leader(self, among: list[str] | None = None) -> str:
        """Wait until the nodes agree on a leader that is running, and return its id."""
        names = among or [name for name, node in self.nodes.items() if node.alive]

        def agreed() -> str | None:
            leader, *others = {self.get(name, "/health").body["leader_id"] for name in names}
            is_gone = leader in self.nodes and not self.nodes[leader].alive
            return None if others or is_gone else leader

        return str(eventually(agreed))

    def followers(self) -> list[str]:
        leader = self.leader()
        return [name for name in self.nodes if name.startswith("n") and name != leader]

    def add(self, node: str = "n1", **fields: Any) -> str:
        """Add one item and return its id."""
        return str(self.post(node, "/work/add", fields).ok()["work_id"])

    def claim(self, work_type: str, node_id: str = "w-test", node: str = "n1", **fields: Any) -> list[dict[str, Any]]:
        """A claim with a ``wait_s`` of ``LONG_POLL_S`` fails unless it is woken."""
        body = {"node_id": node_id, "work_types": [work_type], **fields}
        return list(self.post(node, "/work/claim", body, timeout_s=WAKE_S).ok()["items"])

    def item(self, work_id: str, node: str = "n1") -> dict[str, Any]:
        return dict(self.get(node, f"/work/item/{work_id}").ok())

    def final(self, work_id: str, node: str = "n1") -> dict[str, Any]:
        """Wait until an item is final, and return it."""
        return eventually(lambda: (item := self.item(work_id, node))["finished_at"] and item)

    def catch_up(self, *voters: str, index: int | None = None) -> None:
        """Wait until voters have applied the log through ``index``. Call this before reading a follower.

        The defaults are every running voter, and everything that is committed now.
        """
        names = voters or [name for name, node in self.nodes.items() if node.alive and name.startswith("n")]

        def applied(name: str, consistency: str) -> int:
            answer = self.get(name, f"/work/status?consistency={consistency}")
            assert answer.status in (200, 503), (answer.status, answer.raw)
            return int(answer.headers["x-ringraft-index"]) if answer.status == 200 else 0

        through = index or eventually(lambda: applied(names[0], "linearizable"), describe=self.nodes[names[0]].errors)
        eventually(lambda: all(applied(name, "stale") >= through for name in names))

    def programs(self, worker: str) -> list[int]:
        """The pids of a worker's programs. An item is RUNNING earlier, before the worker has that answer."""
        return [run["pid"] for run in self.get(worker, "/status").ok()["worker"]["running"] if run["pid"]]


@contextmanager
def outlasted_by(url: str, method: str, path: str, body: Any = None) -> Iterator[None]:
    """Assert that a request that is sent before the block is still unanswered after it.

    Where that request waits longer than the block's requests, this shows that each waits as long as it asks for.
    """
    with closing(http.client.HTTPConnection(urlsplit(url).netloc, timeout=HANG_S)) as connection:
        connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
        yield
        assert not select.select([connection.sock], [], [], 0)[0], connection.getresponse().read()


@contextmanager
def meanwhile(function: Callable[[], T]) -> Iterator[Future[T]]:
    """Run ``function`` in a thread while the block runs."""
    with ThreadPoolExecutor(1) as pool:
        yield pool.submit(function)


def fresh(prefix: str = "t") -> str:
    """Return a unique name."""
    return f"{prefix}-{uuid.uuid4().hex[:12]}"


def files_containing(directory: Path, text: str) -> list[Path]:
    """The files under ``directory`` that contain ``text``. Running nodes may delete files during the search."""
    found = []
    for parent, _, names in os.walk(directory):
        for path in (Path(parent, name) for name in names):
            with suppress(FileNotFoundError):
                if path.is_file() and text.encode() in path.read_bytes():
                    found.append(path)
    return found
