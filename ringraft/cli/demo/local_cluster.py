"""A cluster of real processes on this machine, for ``ringraft dev`` and ``ringraft demo``."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from ringraft.cli.demo.ports import LOCALHOST, free_ports, ports_if_free
from ringraft.cli.support.exits import CommandFailed, ExitCode

READY_S = 120.0
"""The time limit for a node to print its ready line: the JSON line that says that it is listening."""
STOP_S = 15.0
"""The time limit for a node to drain, transfer leadership and sync its log after SIGTERM."""
START_TRIES = 3
"""Attempts to start the cluster. Another process may take a free port between the check and the node's bind."""
READY_LINE_BYTES_MAX = 65_536
LOG_TAIL_LINES = 2


def _interpreter() -> tuple[str, ...]:
    """Return the command that starts Python for a node.

    ``-P`` keeps the current directory off ``sys.path``, where a user's ``queue.py`` could shadow a module. The flag is
    left out when ringraft itself is in the current directory.
    """
    return (sys.executable,) if Path(__file__).resolve().parents[3] == Path.cwd() else (sys.executable, "-P")


class PortTaken(Exception):
    """A node's port was already in use."""


@dataclass(slots=True)
class LocalNode:
    """The process of one node. ``url`` and ``pid`` come from the JSON line that the node prints when it is ready."""

    node_id: str
    arguments: tuple[str, ...]
    directory: Path
    is_isolated: bool = True
    """False gives the node the user's home directory and credentials, for the user's own programs and store."""
    variables: Mapping[str, str] = field(default_factory=dict)
    """Set in its environment."""
    process: asyncio.subprocess.Process | None = None
    url: str = ""
    pid: int = 0
    drain: asyncio.Task[None] | None = None

    @property
    def log(self) -> Path:
        """The file that receives the node's stderr."""
        return self.directory.parent / f"{self.node_id}.log"

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.returncode is None

    async def start(self) -> None:
        """Start the node and wait for its ready line. Raises PortTaken, or CommandFailed with the end of its log."""
        from ringraft.config import inherited_environment, isolated_environment

        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        home = self.directory.parent / "home"
        environment = isolated_environment(home) if self.is_isolated else inherited_environment()
        with self.log.open("ab") as log:
            self.process = await asyncio.create_subprocess_exec(
                *_interpreter(),
                "-m",
                *self.arguments,
                "--end-with-parent",
                str(os.getpid()),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                env={**environment, **self.variables},
                # In its own session the node does not receive Ctrl-C. This process then stops the nodes in order.
                start_new_session=True,
                limit=READY_LINE_BYTES_MAX,
            )
        try:
            async with asyncio.timeout(READY_S):
                ready = await self._ready_line()
        except TimeoutError:
            self.kill()
            raise CommandFailed(
                ExitCode.ERROR, f"{self.node_id} was not ready in {READY_S:g} s; see {self.log}"
            ) from None
        self.url, self.pid = ready["url"], ready["pid"]
        self.drain = asyncio.create_task(self._drain())

    async def _ready_line(self) -> dict[str, Any]:
        assert self.process is not None and self.process.stdout is not None
        while line := await self.process.stdout.readline():
            with suppress(ValueError):
                message = json.loads(line)
                if isinstance(message, dict) and message.get("event") == "ready":
                    return message
        code = await self.process.wait()
        tail = self.log_tail()
        if code == ExitCode.USAGE and "in use" in tail and "data dir" not in tail:
            raise PortTaken(tail)
        raise CommandFailed(ExitCode.ERROR, f"{self.node_id} exited with code {code} before it was ready: {tail}")

    async def _drain(self) -> None:
        """Keep reading stdout, so that the node never blocks on a full pipe."""
        assert self.process is not None and self.process.stdout is not None
        while await self.process.stdout.read(READY_LINE_BYTES_MAX):
            pass

    def log_tail(self) -> str:
        """The last lines of the log, joined into one."""
        lines = self.log.read_text("utf-8", "replace").strip().splitlines()
        return " / ".join(lines[-LOG_TAIL_LINES:])

    def kill(self) -> None:
        """Send SIGKILL, unless the process has exited."""
        if self.is_running:
            assert self.process is not None
            with suppress(ProcessLookupError):
                self.process.send_signal(signal.SIGKILL)

    async def stop(self, limit_s: float = STOP_S) -> None:
        """Send SIGTERM, and SIGKILL after ``limit_s``."""
        if self.process is None:
            return
        if self.is_running:
            with suppress(ProcessLookupError):
                self.process.send_signal(signal.SIGTERM)
            try:
                async with asyncio.timeout(limit_s):
                    await self.process.wait()
            except TimeoutError:
                self.kill()
                await self.process.wait()
        if self.drain is not None:
            await self.drain
            self.drain = None


@dataclass(frozen=True, slots=True)
class LocalWorker:
    """What one worker of a local cluster is started with."""

    assignments: Mapping[str, str]
    """Its setting overrides, over those of every node."""
    variables: Mapping[str, str]


@dataclass(slots=True)
class LocalCluster:
    """Voters n1, n2, … and workers w1, w2, … under one directory."""

    directory: Path
    voters: int
    workers: Sequence[LocalWorker] = ()
    first_port: int | None = None
    """The first voter's port, if it and the following ports are free. Otherwise any free ports are used."""
    assignments: Mapping[str, str] = field(default_factory=dict)
    """Setting overrides for every node."""
    flags: tuple[str, ...] = ()
    """Further command-line flags for every node."""
    is_isolated: bool = True
    """See ``LocalNode``."""
    nodes: dict[str, LocalNode] = field(default_factory=dict)

    async def start(self, planned: Callable[[], None] | None = None) -> None:
        """Start all nodes. If one fails to start, stop the others and raise.

        ``planned`` is called once the addresses are chosen, before any voter listens.
        """
        self.directory.mkdir(parents=True, exist_ok=True)
        for attempt in range(1, START_TRIES + 1):
            addresses = self._addresses(attempt)
            self.nodes = {node.node_id: node for node in (*self._voters(addresses), *self._workers(addresses))}
            for name, address in addresses.items():
                self.nodes[name].url = f"http://{address}"
            if attempt == 1:
                self._rotate_logs()
            if planned is not None:
                planned()
            try:
                await self._start_all(self.voter_nodes())
                await self._start_all(self.worker_nodes())
                return
            except PortTaken as error:
                await self.stop()
                if attempt == START_TRIES:
                    raise CommandFailed(ExitCode.ERROR, f"no free ports: {error}") from None
            except BaseException:
                await self.stop()
                raise

    async def _start_all(self, nodes: Sequence[LocalNode]) -> None:
        ended = await asyncio.gather(*(node.start() for node in nodes), return_exceptions=True)
        for one in ended:
            if isinstance(one, BaseException):
                raise one

    async def stop(self, workers_s: float = STOP_S) -> None:
        """Stop the workers first, so that they can release their items."""
        await asyncio.gather(*(node.stop(workers_s) for node in self.worker_nodes()))
        await asyncio.gather(*(node.stop() for node in self.voter_nodes()))

    def voter_nodes(self) -> list[LocalNode]:
        return [node for node in self.nodes.values() if node.node_id.startswith("n")]

    def worker_nodes(self) -> list[LocalNode]:
        return [node for node in self.nodes.values() if node.node_id.startswith("w")]

    def ended(self, but: str | None = None) -> str | None:
        """Describe a node other than ``but`` that has exited. Return None if all are running."""
        for node in self.nodes.values():
            if node.process is not None and not node.is_running and node.node_id != but:
                return f"{node.node_id} exited with code {node.process.returncode}: {node.log_tail()} ({node.log})"
        return None

    def urls(self) -> list[str]:
        """The URLs of all voters, running or not."""
        return [node.url for node in self.voter_nodes() if node.url]

    def _rotate_logs(self) -> None:
        """Keep only the logs of the last start, because a dev cluster uses its directory for months."""
        for node in self.nodes.values():
            with suppress(FileNotFoundError):
                node.log.replace(f"{node.log}.1")

    def _addresses(self, attempt: int) -> dict[str, str]:
        names = [f"n{i}" for i in range(1, self.voters + 1)]
        ports = None
        if self.first_port is not None and attempt == 1:
            ports = ports_if_free(range(self.first_port, self.first_port + self.voters))
        return {name: f"{LOCALHOST}:{port}" for name, port in zip(names, ports or free_ports(self.voters), strict=True)}

    def _voters(self, addresses: Mapping[str, str]) -> list[LocalNode]:
        peers = ",".join(f"{name}={address}" for name, address in addresses.items())
        # The machine's GPUs belong to its workers. A voter would list them once more.
        settings = {**self.assignments, "worker.capabilities": "{gpus: []}"}
        return [
            self._node(name, "voter", settings, "--bind", address, "--peers", peers)
            for name, address in addresses.items()
        ]

    def _workers(self, addresses: Mapping[str, str]) -> list[LocalNode]:
        join = ",".join(addresses.values())
        nodes = []
        for number, worker in enumerate(self.workers, start=1):
            node = self._node(f"w{number}", "worker", {**self.assignments, **worker.assignments}, "--join", join)
            nodes.append(replace(node, variables=worker.variables))
        return nodes

    def _node(self, node_id: str, kind: str, settings: Mapping[str, str], *more: str) -> LocalNode:
        directory = self.directory / node_id
        # With /dev/null as the settings file, a ringraft.yaml in the current directory does not affect this cluster.
        identity = ("--node-id", node_id, "--data-dir", str(directory), "--config", os.devnull)
        assignments = [word for key, value in settings.items() for word in ("--set", f"{key}={value}")]
        arguments = (f"ringraft.cli.{kind}", *identity, *more, *self.flags, *assignments)
        return LocalNode(node_id, arguments, directory, self.is_isolated)


def usable_cpus() -> int:
    """The CPUs this process may use, which may be fewer than the machine has."""
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
