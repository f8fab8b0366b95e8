"""Starts ``python -m ringraft…`` by forking a server process that has already imported the package.

Imports are most of a node's cost in a short test. A forked node is a real process with its own descriptors, signals and
exit code. It differs in three ways: it shares its hash seed with its siblings, ``/proc`` shows the server's command
line and environment, and its parent is the server. A new interpreter is therefore started instead with ``--long``, and
whenever the test's environment or working directory could affect the imports.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import gc
import importlib
import json
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO

from tests.waiting import HANG_S

ROOT = Path(__file__).parents[1]
MODULES = ("ringraft", "ringraft.cli.voter", "ringraft.cli.worker", "tests.membership.conformance.member")
"""The modules that can be started by forking."""
IMPORTED = ("ringraft.cli.main", "ringraft.cli.cluster.node", "ringraft.node.run")
MAY_DIFFER = ("RINGRAFT_", "RINGRIFT_", "P2P_", "XDG_", "HOME", "TMPDIR", "PYTEST_", "PYTHONDONTWRITEBYTECODE")
"""Prefixes of the environment variables that may differ from the fork server's, because no import reads them."""
REQUEST_BYTES_MAX = 200_000

is_enabled = True
"""Set by ``conftest.py``."""
_directory = Path()


def clean_environment() -> dict[str, str]:
    """Return this process's environment without the variables of ringraft and pytest, and PYTHONDONTWRITEBYTECODE."""
    ours = ("RINGRAFT_", "RINGRIFT_", "P2P_", "WORK_POLL", "HEARTBEAT_", "PEER_TIMEOUT", "PYTHONDONTWRITEBYTECODE")
    return {name: value for name, value in os.environ.items() if not name.startswith((*ours, "PYTEST_"))}


_ENVIRONMENT: dict[str, str] = {}
"""The fork server's environment."""


def prepare(directory: Path) -> None:
    """Record the environment before any test can change it, and the directory in which processes start."""
    global _directory
    _directory = directory
    _ENVIRONMENT.update(clean_environment())


def restore_environment() -> None:
    """Undo what imports have set, as tensorboardX does. Any such variable would keep every node from being forked."""
    for name in clean_environment().keys() - _ENVIRONMENT.keys():
        del os.environ[name]
    os.environ.update(_ENVIRONMENT)


class Forked:
    """The part of ``subprocess.Popen`` that tests use, for a child of the fork server."""

    def __init__(self, command: Sequence[str], stderr: IO[str], cwd: Path, environment: Mapping[str, str]) -> None:
        requests = server()
        self.args = list(command)
        self.returncode: int | None = None
        self._reading = threading.Lock()
        (out, out_end), (self._status, status_end) = os.pipe(), os.pipe()
        request = json.dumps([self.args, str(cwd), dict(environment)]).encode()
        socket.send_fds(requests, [request], [out_end, stderr.fileno(), status_end])
        os.close(out_end)
        os.close(status_end)
        self.stdout = open(out)
        self.pid = self._read_number()

    def poll(self) -> int | None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            ended = select.poll()
            ended.register(self._status, select.POLLIN)
            if not ended.poll(None if timeout is None else timeout * 1000):
                raise subprocess.TimeoutExpired(self.args, timeout)
        with self._reading:
            if self.returncode is None:
                self.returncode = self._read_number()
                os.close(self._status)
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def _read_number(self) -> int:
        raw = os.read(self._status, 4)
        assert raw, "the fork server has ended"
        return int.from_bytes(raw, signed=True)


def start(
    command: Sequence[str], stderr: IO[str], *, cwd: Path = ROOT, environment: Mapping[str, str] | None = None
) -> Forked | subprocess.Popen[str]:
    """Start ``python -m`` with ``command``. Its standard output is a pipe.

    A ``ringraft`` package in ``cwd`` is the one that runs. The checkout's runs elsewhere, away from the user's files.
    """
    environment = clean_environment() if environment is None else environment
    cwd = _directory if cwd == ROOT else cwd
    if is_enabled and _may_fork(command[0], cwd, environment):
        return Forked(command, stderr, cwd, environment)
    return subprocess.Popen(
        [sys.executable, "-m", *command], cwd=cwd, env=environment, stdout=subprocess.PIPE, stderr=stderr, text=True
    )


def _may_fork(module: str, cwd: Path, environment: Mapping[str, str]) -> bool:
    changed = {name for name in (*environment, *_ENVIRONMENT) if environment.get(name) != _ENVIRONMENT.get(name)}
    if module == "ringraft.cli.worker":
        # A test of what programs can learn about their worker needs the real /proc/PID/environ.
        return cwd == _directory and not changed
    has_own_build = (cwd / "ringraft").exists()
    return module in MODULES and not has_own_build and all(name.startswith(MAY_DIFFER) for name in changed)


def run(
    *command: str, cwd: Path = ROOT, environment: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    """Run ``python -m`` with ``command`` until it exits, and capture its output."""
    with tempfile.TemporaryFile("w+") as errors:
        process = start(command, errors, cwd=cwd, environment=environment)
        timer = threading.Timer(HANG_S, process.kill)
        timer.start()
        try:
            out = process.stdout.read()
            code = process.wait()
            has_hung = timer.finished.is_set()
        finally:
            timer.cancel()
            process.kill()
            process.wait()
            process.stdout.close()
        errors.seek(0)
        assert not has_hung, f"{command} did not end within {HANG_S:g} s:\n{errors.read()}"
        return subprocess.CompletedProcess(command, code, out, errors.read())


@functools.cache
def server() -> socket.socket:
    """The connection to this process's fork server, which starts at the first use."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    try:
        with theirs:
            command = [sys.executable, "-m", "tests.forking"]
            process = subprocess.Popen(
                command, cwd=_directory, env=_ENVIRONMENT, stdin=theirs, stdout=subprocess.DEVNULL
            )
    except BaseException:
        ours.close()
        raise
    atexit.register(process.wait)
    atexit.register(ours.close)
    return ours


def _serve() -> list[str]:
    """Fork a child for each request on stdin, and kill the remaining children when stdin closes.

    Returns only in a child, with the command to run.
    """
    requests = socket.socket(fileno=0)
    wakeup_read, wakeup_write = os.pipe()
    os.set_blocking(wakeup_write, False)
    signal.set_wakeup_fd(wakeup_write)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    statuses: dict[int, int] = {}
    while True:
        if wakeup_read in select.select([requests, wakeup_read], [], [])[0]:
            os.read(wakeup_read, 4096)
            while statuses and (ended := os.waitpid(-1, os.WNOHANG))[0]:
                _write_number(statuses[ended[0]], os.waitstatus_to_exitcode(ended[1]))
                os.close(statuses.pop(ended[0]))
            continue
        request, descriptors, _, _ = socket.recv_fds(requests, REQUEST_BYTES_MAX, 3)
        if not request:
            for pid in statuses:
                os.kill(pid, signal.SIGKILL)
            sys.exit()
        out, errors, status = descriptors
        if pid := os.fork():
            statuses[pid] = status
            _write_number(status, pid)
            os.close(out)
            os.close(errors)
            continue
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        requests.detach()
        null = os.open(os.devnull, os.O_RDONLY)
        for source, target in ((null, 0), (out, 1), (errors, 2)):
            os.dup2(source, target)
        for descriptor in (null, wakeup_read, wakeup_write, *descriptors, *statuses.values()):
            os.close(descriptor)
        command, cwd, environment = json.loads(request)
        os.chdir(cwd)
        os.environ.clear()
        os.environ.update(environment)
        tempfile.tempdir = None
        return command


def _write_number(descriptor: int, number: int) -> None:
    with contextlib.suppress(BrokenPipeError):
        os.write(descriptor, number.to_bytes(4, signed=True))


if __name__ == "__main__":
    for name in IMPORTED:
        importlib.import_module(name)
    # Parse the default settings once here, instead of in every node.
    importlib.import_module("ringraft.config").load_settings({}, env={})
    gc.collect()
    gc.freeze()
    sys.argv = _serve()
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
