"""Starts and signals processes through the launcher process in ``fork_server.py``, and serves their pipes."""

from __future__ import annotations

import array
import asyncio
import contextlib
import fcntl
import json
import logging
import os
import resource
import signal
import socket
import subprocess
import sys
import termios
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

import psutil

from ringraft.worker.files.scratch import LINK_DIRECTORIES, new_link_prefix
from ringraft.worker.inherited import launcher_environment
from ringraft.worker.process import fork_server
from ringraft.worker.process.termination import Termination

logger = logging.getLogger(__name__)

OPEN_FILES: Final = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
"""The open-file limit for programs: the worker's own at startup, before the node raises it."""
READ_BYTES: Final = 1 << 16
DRAIN_READS_MAX: Final = 16
"""Enough to empty a pipe of the largest size that a program can set, 1 MiB."""


class Child:
    """A process that the launcher has started or is about to start, in a session that no other program is in."""

    def __init__(self, *, leads_session: bool) -> None:
        self.pid: int | None = None
        """None until the launcher reports it. A signal sent before then is delivered at that time."""
        self.session = 0
        """The pid of that session's leader, known with ``pid``: the process itself, or a parent that waits for it."""
        self.code: int | None = None
        """The exit code, or the negated signal number. None while the process runs."""
        self.has_orphans = False
        """True if the process has exited and its descendants may still be running."""
        self.exited = asyncio.Event()
        self.on_exit: Callable[[], None] | None = None
        self.termination: Termination | None = None
        self.requested_gb = 0.0
        """The memory that its item has asked for."""
        self.oom_message: str | None = None
        """Set if one of its processes was killed for lack of memory."""
        self._leads_session = leads_session
        self._parent = 0
        self._members: set[psutil.Process] = set()
        """The descendants at the time of SIGTERM. Those in another session cannot be found after their parent has died.
        """
        self._deferred: list[Callable[[], None]] = []

    def terminate(self) -> None:
        """Send SIGTERM to the program (see ``termination.py``)."""
        if self.pid is None:
            self._deferred.append(self.terminate)
        elif self.code is None and self.termination is None:
            self._members = self.processes()
            self.termination = Termination(self.pid, self._members)

    def kill(self) -> None:
        """Kill the process and all its descendants."""
        if self.pid is None:
            self._deferred.append(self.kill)
        elif self.code is None or self.has_orphans:
            # A waiting parent is spared, so that the exit is reported only once the process has freed its memory.
            groups = {self.pid} if self.code is None else {self.pid, self.session}
            kill_all(groups, self.processes() | self._members)
            if self.code is None:
                with contextlib.suppress(OSError):
                    os.kill(self._parent, signal.SIGCONT)  # The process may have stopped its whole group.

    def suspend(self, is_suspended: bool) -> None:
        """Send SIGSTOP or SIGCONT to the process and all its descendants."""
        for process in self.processes() if self.pid is not None and self.code is None else ():
            with contextlib.suppress(psutil.Error):
                process.send_signal(signal.SIGSTOP if is_suspended else signal.SIGCONT)

    def processes(self) -> set[psutil.Process]:
        """The program's processes, also in a session that it has started itself."""
        assert self.pid is not None
        return session_members(self.session, self.pid, spared=self._parent)

    def handle(self, kind: int, value: int, parent: int) -> None:
        """Apply an event from the launcher."""
        if kind == fork_server.STARTED:
            self.pid, self._parent, self.session = value, parent, value if self._leads_session else parent
            for send in self._deferred:
                send()
            return
        self.code, self.has_orphans = value, kind == fork_server.EXITED_WITH_ORPHANS
        self.exited.set()
        on_exit, self.on_exit = self.on_exit, None  # It refers back to this child, which would be a cycle.
        if on_exit is not None:
            on_exit()


class _Channel:
    """The worker's end of a socket to the launcher or to a parent."""

    def __init__(self, ours: socket.socket, on_data: Callable[[bytes], None]) -> None:
        """``on_data`` gets what arrives, and no bytes once the other end is closed."""
        self.is_open = True
        self._socket = ours
        self._on_data = on_data
        self._loop = asyncio.get_running_loop()
        self._is_writable = asyncio.Event()
        ours.setblocking(False)
        self._loop.add_reader(ours.fileno(), self.receive)

    async def send(self, data: bytes, descriptors: Sequence[int]) -> None:
        """One caller at a time. Raises OSError."""
        while data:
            try:
                sent = socket.send_fds(self._socket, [data], descriptors) if descriptors else self._socket.send(data)
            except BlockingIOError:
                await self._writable()
            else:
                data, descriptors = data[sent:], ()

    def receive(self) -> None:
        try:
            data = self._socket.recv(fork_server.EVENT.size * 2)
        except BlockingIOError:
            return
        except ConnectionError:
            data = b""
        self._on_data(data)

    def close(self) -> None:
        if self.is_open:
            self.is_open = False
            self._on_data = lambda data: None  # It refers back to this channel, which would be a cycle.
            self._loop.remove_reader(self._socket.fileno())
            self._loop.remove_writer(self._socket.fileno())
            self._socket.close()
            self._is_writable.set()

    async def _writable(self) -> None:
        self._is_writable.clear()
        self._loop.add_writer(self._socket.fileno(), self._is_writable.set)
        try:
            await self._is_writable.wait()
        finally:
            if self.is_open:
                self._loop.remove_writer(self._socket.fileno())


class _Parent:
    """A fork of the launcher, which runs one program at a time."""

    def __init__(self, ours: socket.socket, busy: set[_Parent], idle: list[_Parent]) -> None:
        """It keeps itself in ``busy`` while it has a program, and then in ``idle`` until it has another or ends."""
        self.channel = _Channel(ours, self._handle)
        self._busy, self._idle = busy, idle
        self.child: Child | None = None
        self._received = b""
        self.sent_end: socket.socket | None = None
        """The parent's own end, kept open until it answers. macOS may shut down a socket that is closed in transit."""
        idle.append(self)

    async def run(self, child: Child, request: bytes, descriptors: Sequence[int]) -> None:
        self.child = child
        self._idle.remove(self)
        self._busy.add(self)
        try:
            await self.channel.send(fork_server.REQUEST.pack(len(request)) + request, descriptors)
        except BaseException:
            self.end()  # It cannot recover from a partly sent request.
            raise

    def end(self, code: int = -signal.SIGKILL) -> None:
        """Close the socket. A program counts as ended with ``code``: the kernel kills it when its parent dies."""
        self.channel.close()
        self._close_sent_end()
        self._busy.discard(self)
        if self in self._idle:
            self._idle.remove(self)
        child, self.child = self.child, None
        if child is not None:
            child.handle(fork_server.EXITED_WITH_ORPHANS, code, 0)

    def _close_sent_end(self) -> None:
        if self.sent_end is not None:
            self.sent_end.close()
            self.sent_end = None

    def _handle(self, data: bytes) -> None:
        if not data:
            return self.end()
        self._close_sent_end()
        data = self._received + data
        whole = len(data) - len(data) % fork_server.EVENT.size
        self._received = data[whole:]
        for kind, value, parent in fork_server.EVENT.iter_unpack(data[:whole]):
            if kind == fork_server.EXITED_WITH_ORPHANS:
                self.end(value)
            elif (child := self.child) is not None:
                if kind == fork_server.EXITED:
                    self.child = None
                    self._busy.remove(self)
                    self._idle.append(self)
                child.handle(kind, value, parent)


class Launcher:
    """The worker's connection to its launcher process, which is started on first use and again after a crash."""

    def __init__(self) -> None:
        self.link_prefix = new_link_prefix()
        """The launcher removes the short links with this prefix when it ends, also after the worker was killed."""
        self._process: subprocess.Popen[bytes] | None = None
        self._channel: _Channel | None = None
        self._busy: set[_Parent] = set()
        self._idle: list[_Parent] = []
        """There are never more parents than programs have run at the same time."""
        self._forking = asyncio.Lock()

    async def spawn(
        self,
        command: Sequence[str],
        variables: Mapping[str, str],
        directory: Path,
        descriptors: Sequence[int],
        *,
        user: str | None = None,
        groups: Sequence[Path] = (),
        is_of_plan: bool = False,
        has_terminal: bool = False,
    ) -> Child:
        """Start ``command`` with ``descriptors`` as its standard streams. The caller closes them. Raises OSError.

        A command that cannot be executed prints the reason and exits with ``fork_server.CANNOT_EXECUTE``. Unless it
        ``is_of_plan``, it leads its session, and a script without a ``#!`` line is given to ``sh``, as a shell does.
        """
        request = fork_server.SpawnRequest(
            command=list(command),
            variables=dict(variables),
            directory=str(directory),
            user=user,
            groups=[str(group) for group in groups],
            is_of_plan=is_of_plan,
            has_terminal=has_terminal,
        )
        body = json.dumps(request, default=str).encode()
        child = Child(leads_session=not is_of_plan)
        # Reading notices a process that has just died.
        if self._channel is not None:
            self._channel.receive()
        while self._idle:
            (parent := self._idle[-1]).channel.receive()
            if parent.channel.is_open:
                break
        else:
            parent = await self._fork_parent()
        await parent.run(child, body, descriptors)
        return child

    def children(self) -> list[Child]:
        """Return the programs that run."""
        return [parent.child for parent in self._busy if parent.child is not None and parent.child.pid is not None]

    async def close(self) -> None:
        """End the launcher, which kills the programs that still run."""
        process = self._process
        self._disconnect()
        if process is not None:
            await asyncio.to_thread(process.wait)

    async def _fork_parent(self) -> _Parent:
        ours, theirs = socket.socketpair()
        with theirs, contextlib.ExitStack() as on_error:
            on_error.callback(ours.close)
            async with self._forking:
                await (self._channel or self._start()).send(b"+", [theirs.fileno()])
            on_error.pop_all()
            parent = _Parent(ours, self._busy, self._idle)
            if sys.platform == "darwin":
                parent.sent_end = socket.socket(fileno=theirs.detach())
        return parent

    def _start(self) -> _Channel:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        ours, theirs = socket.socketpair()
        with theirs, contextlib.ExitStack() as on_error:
            on_error.callback(ours.close)
            links = [str(directory / self.link_prefix) for directory in LINK_DIRECTORIES]
            self._process = subprocess.Popen(
                (sys.executable, "-I", "-S", fork_server.__file__, str(OPEN_FILES), *links),
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                cwd="/",
                env=launcher_environment(),
                start_new_session=True,
            )
            on_error.pop_all()
        self._channel = _Channel(ours, self._note_death)
        return self._channel

    def _note_death(self, data: bytes) -> None:
        """The launcher never writes, so its socket is readable only at the end."""
        logger.error("the launcher process died, which killed all running programs action=launcher_died")
        self._disconnect()

    def _disconnect(self) -> None:
        if self._channel is not None:
            self._channel.close()
            self._channel = None
        for parent in (*self._busy, *self._idle):
            parent.end()


class PipeReader:
    """Passes the data from the read end of a pipe to a callback. It owns the descriptor."""

    def __init__(self, descriptor: int, on_data: Callable[[bytes], None]) -> None:
        self._descriptor = descriptor
        self._on_data = on_data
        self.closed = asyncio.Event()
        os.set_blocking(descriptor, False)
        asyncio.get_running_loop().add_reader(descriptor, self._read)

    def drain(self) -> None:
        """Pass all data that has been written so far to the callback."""
        for _ in range(DRAIN_READS_MAX):
            if self.closed.is_set() or not self._read():
                return

    def close(self) -> None:
        if not self.closed.is_set():
            self.closed.set()
            self._on_data = lambda data: None  # It refers back to this reader, which would be a cycle.
            asyncio.get_running_loop().remove_reader(self._descriptor)
            os.close(self._descriptor)

    def _read(self) -> bool:
        try:
            data = os.read(self._descriptor, READ_BYTES)
        except BlockingIOError:
            return False
        if data:
            self._on_data(data)
        else:
            self.close()
        return bool(data)


class PipeWriter:
    """Writes one message at a time to a pipe, without blocking. It owns the descriptor."""

    def __init__(self, descriptor: int) -> None:
        self.is_unread = False
        """True if the pipe was closed before any of the last message had been read."""
        self._descriptor: int | None = descriptor
        self._unsent = b""
        self._size_bytes = 0
        os.set_blocking(descriptor, False)

    @property
    def is_done(self) -> bool:
        return not self._unsent

    def send(self, message: bytes) -> None:
        self._unsent, self._size_bytes = message, len(message)
        if self._descriptor is not None and not self._write(self._descriptor):
            asyncio.get_running_loop().add_writer(self._descriptor, self._write_rest, self._descriptor)

    def close(self) -> None:
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            unread = array.array("i", [0])
            with contextlib.suppress(OSError):
                fcntl.ioctl(descriptor, termios.FIONREAD, unread)
            self.is_unread = unread[0] + len(self._unsent) >= self._size_bytes
            asyncio.get_running_loop().remove_writer(descriptor)
            os.close(descriptor)

    def _write(self, descriptor: int) -> bool:
        """Write as much of the message as the pipe takes. Returns True if nothing is left to write."""
        try:
            self._unsent = self._unsent[os.write(descriptor, self._unsent) :]
        except BlockingIOError:
            pass
        except BrokenPipeError:
            return True  # The process is exiting, which ends the attempt.
        return self.is_done

    def _write_rest(self, descriptor: int) -> None:
        if self._write(descriptor):
            asyncio.get_running_loop().remove_writer(descriptor)


def session_members(*pids: int, spared: int | None = None) -> set[psutil.Process]:
    """The processes in the sessions that ``pids`` lead or led, and their descendants, but not through ``spared``.

    The process group is not enough: ``timeout`` starts its child in a new group, and ``torchrun`` in a new session.
    """
    sessions: dict[int, int] = {}
    for other in psutil.pids():
        with contextlib.suppress(OSError):
            sessions[other] = os.getsid(other)
    members = [other for other, session in sessions.items() if session in pids and other != spared]
    children: dict[int, list[int]] = {}
    # One pass over all processes. ``Process.children`` would make one for each member.
    for other in sessions.keys() - members if members else ():
        with contextlib.suppress(psutil.Error):
            children.setdefault(psutil.Process(other).ppid(), []).append(other)
    found: set[psutil.Process] = set()
    for member in members:
        members += children.pop(member, ())
        with contextlib.suppress(psutil.Error):
            found.add(psutil.Process(member))
    return found


def kill_all(groups: Iterable[int], processes: Iterable[psutil.Process]) -> None:
    """Kill those of the process groups and processes that still exist."""
    for group in groups:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(group, signal.SIGKILL)
    for process in processes:
        with contextlib.suppress(psutil.Error):
            process.kill()
