"""Nodes as real processes that can be killed, paused and restarted."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import sys
import tempfile
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any

from chaos.live.starvation import LoadAwareTimeout
from ringraft.cli.demo.ports import LOCALHOST, free_ports
from ringraft.config import isolated_environment

READY_S = 30.0
POLL_S = 0.01
LINE_BYTES_MAX = 65_536
STOPPED_STATES = "Tt"
"""The /proc states of a process that is stopped by a signal or by a tracer."""


class NotReady(Exception):
    """A node exited or timed out before it was ready. The message includes the end of its log."""


class ForkServer:
    """A client of the fork server in ``fork_server.py``."""

    def __init__(
        self,
        mutant: str | None = None,
        *,
        package: Path | None = None,
        wrapper: Iterable[str] = (),
        variables: Mapping[str, str] | None = None,
        prepare: str | None = None,
    ) -> None:
        """``mutant`` names a bug to plant in every node. ``package`` is a directory with another build.

        ``wrapper`` is a command prefix, for example to enter a namespace. ``variables`` are added to the environment.
        ``prepare`` names a module whose function ``prepare`` changes every node.
        """
        self._command = [*wrapper, sys.executable, "-m", "chaos.live.fork_server"]
        self._command += ["--mutant", mutant] if mutant else []
        self._command += ["--package", str(package)] if package else []
        self._command += ["--prepare", prepare] if prepare else []
        self._variables = dict(variables or {})
        self._process: asyncio.subprocess.Process
        self._reader: asyncio.Task[None]
        self._home: tempfile.TemporaryDirectory[str]
        self._started: asyncio.Queue[int | None] = asyncio.Queue()
        self._ends: dict[int, asyncio.Future[int]] = {}
        self._lock = asyncio.Lock()

    async def __aenter__(self) -> ForkServer:
        self._home = tempfile.TemporaryDirectory(prefix="ringraft-home-", ignore_cleanup_errors=True)
        self._process = await asyncio.create_subprocess_exec(
            *self._command,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            env=isolated_environment(Path(self._home.name)) | self._variables,
            limit=LINE_BYTES_MAX,
        )
        self._reader = asyncio.create_task(self._read())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()
        await self._process.wait()
        await self._reader
        self._home.cleanup()

    async def _read(self) -> None:
        assert self._process.stdout is not None
        while line := await self._process.stdout.readline():
            message: dict[str, int] = json.loads(line)
            if "started" in message:
                self._ends[message["started"]] = asyncio.get_running_loop().create_future()
                self._started.put_nowait(message["started"])
            else:
                self._ends[message["ended"]].set_result(message["code"])
        # Nodes end with the process that forked them.
        for end in self._ends.values():
            if not end.done():
                end.set_result(-signal.SIGKILL)
        self._started.put_nowait(None)

    async def start(
        self,
        arguments: list[str],
        *,
        kind: str,
        out: Path,
        log: Path,
        groups: Iterable[Path] = (),
        is_held: bool = False,
    ) -> tuple[int, asyncio.Future[int]]:
        """Fork a node. Returns its pid and a future for its exit code, which is negative for a signal."""
        assert self._process.stdin is not None
        request: dict[str, Any] = {"start": arguments, "kind": kind, "out": str(out), "log": str(log)}
        request |= {"groups": [str(group) for group in groups], "held": is_held}
        async with self._lock:
            if self._process.returncode is None:
                self._process.stdin.write(json.dumps(request).encode() + b"\n")
            pid = await self._started.get()
        if pid is None:
            raise NotReady("the fork server has exited; see its output on stderr")
        return pid, self._ends[pid]


@dataclass(slots=True)
class NodeProcess:
    """The process of one voter or worker. ``directory`` is its data directory, possibly on its own volume."""

    node_id: str
    kind: str
    """The command that starts the node: ``voter`` or ``worker``."""
    address: str
    directory: Path
    output_dir: Path
    """The directory for stdout and stderr, which disk faults do not affect."""
    arguments: list[str]
    fork_server: ForkServer
    groups: list[Path] = field(default_factory=list)
    """The control groups that the process joins."""
    pid: int = 0
    starts: int = 0
    ended: asyncio.Future[int] | None = None
    killed_pid: int = 0
    """The pid that ``kill`` last signalled."""

    @property
    def url(self) -> str:
        return f"http://{self.address}"

    @property
    def log(self) -> Path:
        return self.output_dir / f"{self.node_id}.log"

    @property
    def out(self) -> Path:
        return self.output_dir / f"{self.node_id}.out"

    @property
    def is_running(self) -> bool:
        return self.ended is not None and not self.ended.done()

    @property
    def is_stopped(self) -> bool:
        """True if the process is stopped by a signal or a tracer."""
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            state = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()[0]
            return self.is_running and state in STOPPED_STATES
        return False

    async def start(self, *, is_held: bool = False, fork_server: ForkServer | None = None) -> None:
        """Fork the node; use ``ready`` to wait until it listens. With ``is_held`` it waits for SIGCONT first.

        ``fork_server`` overrides the default for this start, for example to run another build. Cancellation waits for
        the fork, because an untracked process would otherwise hold the node's port and disk.
        """
        starting = asyncio.create_task(self._start(is_held, fork_server or self.fork_server))
        try:
            await asyncio.shield(starting)
        except asyncio.CancelledError:
            await asyncio.wait({starting})
            raise

    async def _start(self, is_held: bool, fork_server: ForkServer) -> None:
        assert not self.is_running, f"{self.node_id} is already running"
        self.out.unlink(missing_ok=True)
        self.pid, self.ended = await fork_server.start(
            self.arguments, kind=self.kind, out=self.out, log=self.log, groups=self.groups, is_held=is_held
        )
        self.starts += 1
        self.killed_pid = 0

    async def ready(self) -> None:
        """Wait for the node's ready line. Raises NotReady."""
        deadline = LoadAwareTimeout(READY_S, lambda: [self.pid])
        while self.is_running and not deadline.is_over():
            if self.is_ready:
                return
            await asyncio.sleep(POLL_S)
        code = self.ended.result() if self.ended is not None and self.ended.done() else None
        raise NotReady(f"{self.node_id} did not become ready (exit code {code}): {self.log_tail()}")

    @property
    def is_ready(self) -> bool:
        """True if the node is running and has reported that it listens."""
        return self.is_running and self.out.exists() and '"ready"' in self.out.read_text("utf-8", "replace")

    def log_tail(self, lines: int = 3) -> str:
        """Return the last lines of the node's log, joined into one."""
        if not self.log.exists():
            return "no log"
        return " / ".join(self.log.read_text("utf-8", "replace").strip().splitlines()[-lines:])

    def signal(self, number: signal.Signals) -> bool:
        """Send a signal. Returns False if the process is not running."""
        if self.is_running:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)
                return True
        return False

    @property
    def was_killed(self) -> bool:
        """True if ``kill`` signalled the current or last process, which explains an exit code of -9."""
        return self.pid != 0 and self.killed_pid == self.pid

    def kill(self) -> bool:
        """Send SIGKILL without waiting for the exit. Returns False if the process is not running."""
        is_sent = self.signal(signal.SIGKILL)
        if is_sent:
            self.killed_pid = self.pid
        return is_sent

    async def wait(self) -> int | None:
        """Wait for the exit code. Returns None if the node was never started."""
        # Other tasks await the same future, so a cancellation must not cancel it.
        return None if self.ended is None else await asyncio.shield(self.ended)


@dataclass(slots=True)
class Nodes:
    """The processes of one cluster, by node id: voters n1, n2, … and workers w1, w2, …"""

    nodes: dict[str, NodeProcess]

    @classmethod
    def plan(
        cls,
        folder: Path,
        voters: int,
        fork_server: ForkServer,
        settings: Mapping[str, str],
        *,
        workers: int = 0,
        worker_settings: Mapping[str, str] | None = None,
    ) -> Nodes:
        """Configure nodes on free local ports. ``n1`` keeps its data in ``folder/n1/data``."""
        names = [*(f"n{number}" for number in range(1, voters + 1)), *(f"w{n}" for n in range(1, workers + 1))]
        addresses = {name: f"{LOCALHOST}:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}
        of_workers = {**settings, **(worker_settings or {})}
        return cls(
            {
                name: node_process(
                    name, addresses, folder, fork_server, of_workers if name.startswith("w") else settings
                )
                for name in names
            }
        )  # fmt: skip

    async def start(self, names: list[str] | None = None, first: Mapping[str, ForkServer] | None = None) -> None:
        """Start these nodes (default: all) without waiting for them. ``first`` overrides their fork servers."""
        for name in names or list(self.nodes):
            await self.nodes[name].start(fork_server=(first or {}).get(name))

    async def ready(self) -> None:
        """Wait until every node that was started listens. Raises NotReady."""
        await asyncio.gather(*(node.ready() for node in self.nodes.values()))

    async def kill(self, names: list[str] | None = None) -> None:
        """Kill these nodes (default: all) together, and wait until they have exited."""
        chosen = [self.nodes[name] for name in names or list(self.nodes)]
        for node in chosen:
            node.kill()
        await asyncio.gather(*(node.wait() for node in chosen))

    @property
    def urls(self) -> list[str]:
        return [node.url for node in self.nodes.values() if node.kind == "voter"]


def node_process(
    name: str, addresses: Mapping[str, str], folder: Path, fork_server: ForkServer, settings: Mapping[str, str]
) -> NodeProcess:
    """Configure one node. Names that start with w are workers, and the others are voters."""
    voters = {name: address for name, address in addresses.items() if not name.startswith("w")}
    directory = folder / name / "data"
    # Use /dev/null as the settings file, so that a file in the working directory is ignored.
    arguments = ["--node-id", name, "--bind", addresses[name], "--data-dir", str(directory), "--config", os.devnull]
    if name not in voters:
        arguments += ["--join", ",".join(voters.values())]
    elif len(voters) > 1:
        arguments += ["--peers", ",".join(f"{voter}={address}" for voter, address in voters.items())]
    arguments += [word for key, value in settings.items() for word in ("--set", f"{key}={value}")]
    kind = "voter" if name in voters else "worker"
    return NodeProcess(name, kind, addresses[name], directory, folder, arguments, fork_server)
