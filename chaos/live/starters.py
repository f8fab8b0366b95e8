"""The two ways to create a node's process: a fork of a server that has imported the package, or a new interpreter.

A fork saves about a second of CPU time. Benchmarks take new interpreters, because they measure memory and start times.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import IO, Any, Protocol

from chaos.live.fork_server import NUMBER_BYTES, Request
from ringraft.config import isolated_environment

POLL_S = 0.01
SERVER_GONE = "the fork server has exited; see its output on stderr"


class NotReady(Exception):
    """A node could not be started, or it exited or timed out before it was ready."""


class Interpreter(subprocess.Popen[str]):
    """A new interpreter, with the coroutines of ``Forked``."""

    async def started(self) -> None:
        """Return at once, because the process already exists."""

    async def exited(self) -> int:
        while (code := self.poll()) is None:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        return code


class Forked:
    """A child of the fork server, with a part of the interface of ``subprocess.Popen``.

    Blocking code calls ``wait_started`` and later ``wait``. Coroutines await ``started`` and later ``exited``.
    """

    def __init__(self, server: socket.socket, request: Request, out: IO[Any], errors: IO[Any]) -> None:
        self.args = list(request.command)
        self.pid = 0
        self.returncode: int | None = None
        self.stdout: IO[str] | None = None
        self._reading = threading.Lock()
        self._watcher: asyncio.Task[int] | None = None
        self._status, status_end = os.pipe()
        with contextlib.suppress(ConnectionError):  # ``wait_started`` reports it.
            socket.send_fds(server, [json.dumps(request).encode()], [out.fileno(), errors.fileno(), status_end])
        os.close(status_end)

    def wait_started(self) -> None:
        """Wait for the fork, and set ``pid``."""
        pid = self._read_number()
        if pid is None:
            os.close(self._status)
            raise NotReady(SERVER_GONE)
        self.pid = pid

    async def started(self) -> None:
        await self._readable()
        self.wait_started()
        self._watcher = asyncio.create_task(self._watch())

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the exit code, which is negative for a signal."""
        if self.returncode is None:
            ended = select.poll()
            ended.register(self._status, select.POLLIN)
            if not ended.poll(None if timeout is None else timeout * 1000):
                assert timeout is not None
                raise subprocess.TimeoutExpired(self.args, timeout)
        with self._reading:
            if self.returncode is None:
                code = self._read_number()
                # Nodes end with the process that forked them.
                self.returncode = -signal.SIGKILL if code is None else code
                os.close(self._status)
            return self.returncode

    async def exited(self) -> int:
        assert self._watcher is not None
        # Other tasks await the same one, so a cancellation must not cancel it.
        return await asyncio.shield(self._watcher)

    def poll(self) -> int | None:
        # With a watcher, the answer cannot change between two lines of a coroutine.
        if self._watcher is None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.wait(0)
        return self.returncode

    def send_signal(self, number: int) -> None:
        assert self.pid, "the child has not started"
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    async def _watch(self) -> int:
        await self._readable()
        return self.wait()

    async def _readable(self) -> None:
        loop = asyncio.get_running_loop()
        is_readable = asyncio.Event()
        loop.add_reader(self._status, is_readable.set)
        try:
            await is_readable.wait()
        finally:
            loop.remove_reader(self._status)

    def _read_number(self) -> int | None:
        """Return the next number in the status pipe, or None if the server has exited."""
        raw = os.read(self._status, NUMBER_BYTES)
        return int.from_bytes(raw, signed=True) if raw else None


Child = Forked | Interpreter


class Starter(Protocol):
    def start(self, request: Request, out: IO[Any], errors: IO[Any]) -> Child:
        """Create a process that writes to ``out`` and ``errors``. The caller closes its copies of them."""


def start_fork_server(
    options: Sequence[str], environment: Mapping[str, str], *, cwd: Path | None = None, wrapper: Sequence[str] = ()
) -> tuple[Interpreter, socket.socket]:
    """Return the server's process and the connection to it. Closing the connection ends the server."""
    command = [*wrapper, sys.executable, "-m", "chaos.live.fork_server", *options]
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        try:
            process = Interpreter(command, cwd=cwd, env=environment, stdin=theirs.fileno(), stdout=subprocess.DEVNULL)
        except BaseException:
            ours.close()
            raise
    return process, ours


class ForkServer:
    """Forks nodes that find nothing of the user's, and that end with the ``async with`` block."""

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

        ``wrapper`` is a command that executes the rest of its line, for example in a namespace. ``variables`` are added
        to the environment. ``prepare`` names a module whose function ``prepare`` changes every node.
        """
        options = {"--mutant": mutant, "--package": package, "--prepare": prepare}
        self._options = [f"{name}={value}" for name, value in options.items() if value]
        self._wrapper = list(wrapper)
        self._variables = dict(variables or {})
        self._children: list[Forked] = []

    async def __aenter__(self) -> ForkServer:
        self._home = tempfile.TemporaryDirectory(prefix="ringraft-home-", ignore_cleanup_errors=True)
        environment = isolated_environment(Path(self._home.name)) | self._variables
        self._process, self._connection = start_fork_server(self._options, environment, wrapper=self._wrapper)
        return self

    async def __aexit__(self, *_: object) -> None:
        # Unlike ``close``, this also ends the server if a fork of this process has a copy of the socket.
        self._connection.shutdown(socket.SHUT_RDWR)
        await self._process.exited()
        await asyncio.gather(*(child.exited() for child in self._children if child.pid))
        self._connection.close()
        self._home.cleanup()

    def start(self, request: Request, out: IO[Any], errors: IO[Any]) -> Forked:
        if self._process.poll() is not None:
            raise NotReady(SERVER_GONE)
        command = [*request.command, "--end-with-parent", str(self._process.pid)]
        child = Forked(self._connection, request._replace(command=command), out, errors)
        self._children.append(child)
        return child


class Interpreters:
    """Starts each node in a new interpreter, which finds nothing of the user's and ends with this process."""

    def __init__(self, home: Path) -> None:
        self._home = home

    def start(self, request: Request, out: IO[Any], errors: IO[Any]) -> Interpreter:
        assert not request.groups and not request.is_held, "this needs a fork server"
        return Interpreter(
            [sys.executable, "-m", *request.command, "--end-with-parent", str(os.getpid())],
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=errors,
            env=isolated_environment(self._home),
            # In its own session the node does not receive Ctrl-C. This process then stops the nodes in order.
            start_new_session=True,
        )
