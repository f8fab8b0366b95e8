"""Starts ``python -m ringraft…`` by forking a server process that has already imported the package.

Imports are most of a node's cost in a short test. A forked node is a real process with its own descriptors, signals and
exit code. It differs in three ways: it shares its hash seed with its siblings, ``/proc`` shows the server's command
line and environment, and its parent is the server. A new interpreter is therefore started instead whenever the test's
environment or working directory could affect the imports, and when the test has entered another network namespace.
"""

from __future__ import annotations

import atexit
import functools
import os
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, Any

from chaos.live.fork_server import Request
from chaos.live.starters import Child, Forked, Interpreter, start_fork_server
from tests.waiting import HANG_S

ROOT = Path(__file__).parents[1]
MODULES = ("ringraft", "ringraft.cli.voter", "ringraft.cli.worker", "tests.membership.conformance.member")
"""The modules that can be started by forking."""
MAY_DIFFER = ("RINGRAFT_", "RINGRIFT_", "P2P_", "XDG_", "HOME", "TMPDIR", "PYTEST_", "PYTHONDONTWRITEBYTECODE")
"""Prefixes of the environment variables that may differ from the fork server's, because no import reads them."""

_directory = Path()
_network = ""


def clean_environment() -> dict[str, str]:
    """Return this process's environment without the variables of ringraft and pytest, and PYTHONDONTWRITEBYTECODE."""
    ours = ("RINGRAFT_", "RINGRIFT_", "P2P_", "WORK_POLL", "HEARTBEAT_", "PEER_TIMEOUT", "PYTHONDONTWRITEBYTECODE")
    return {name: value for name, value in os.environ.items() if not name.startswith((*ours, "PYTEST_"))}


_ENVIRONMENT: dict[str, str] = {}
"""The fork server's environment."""


def prepare(directory: Path) -> None:
    """Record the environment before any test can change it, and where processes start."""
    global _directory, _network
    _directory, _network = directory, _network_namespace()
    _ENVIRONMENT.update(clean_environment())


def _network_namespace() -> str:
    """Return a name of this thread's network namespace."""
    return Path("/proc/thread-self/ns/net").resolve().name


def restore_environment() -> None:
    """Undo what imports have set, as tensorboardX does. Any such variable would keep every node from being forked."""
    for name in clean_environment().keys() - _ENVIRONMENT.keys():
        del os.environ[name]
    os.environ.update(_ENVIRONMENT)


class SandboxStarter:
    """Starts a test's process: by a fork where that makes no difference, else in a new interpreter.

    A ``ringraft`` package in ``cwd`` is the one that runs. The checkout's runs elsewhere, away from the user's files.
    """

    def __init__(self, cwd: Path, environment: Mapping[str, str]) -> None:
        self._cwd = _directory if cwd == ROOT else cwd
        self._environment = dict(environment)

    def start(self, request: Request, out: IO[Any], errors: IO[Any]) -> Child:
        if _may_fork(request.command[0], self._cwd, self._environment):
            child = Forked(server(), request._replace(cwd=str(self._cwd), environment=self._environment), out, errors)
            child.wait_started()
            return child
        command = [sys.executable, "-m", *request.command]
        return Interpreter(command, cwd=self._cwd, env=self._environment, stdout=out, stderr=errors, text=True)


def start(
    command: Sequence[str], stderr: IO[str], *, cwd: Path = ROOT, environment: Mapping[str, str] | None = None
) -> Child:
    """Start ``python -m`` with ``command``. Its standard output is a pipe."""
    starter = SandboxStarter(cwd, clean_environment() if environment is None else environment)
    read_end, write_end = os.pipe()
    with open(write_end, "wb") as out:
        try:
            child = starter.start(Request(command), out, stderr)
        except BaseException:
            os.close(read_end)
            raise
    child.stdout = open(read_end)
    return child


def _may_fork(module: str, cwd: Path, environment: Mapping[str, str]) -> bool:
    if _network_namespace() != _network:
        return False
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
    process, connection = start_fork_server(["--prepare=tests.preload"], _ENVIRONMENT, cwd=_directory)
    atexit.register(process.wait)
    atexit.register(connection.close)
    return connection
