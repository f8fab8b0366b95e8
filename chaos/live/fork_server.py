"""A process that imports the package once, and forks a child for each request. ``starters.ForkServer`` is its client.

Standard input is a socket. A request is a ``Request`` as JSON, with three descriptors: the child's stdout, its stderr,
and a status pipe. The server writes the child's pid to that pipe, and later its exit code. When the socket closes, the
server kills the remaining children and exits.

``--mutant`` names a bug from ``chaos.mutants`` to plant in every node. ``--package`` is a directory whose ``ringraft``
is used instead of this checkout's. ``--prepare`` is a module whose function ``prepare`` runs before the first fork.
"""

from __future__ import annotations

import argparse
import contextlib
import importlib
import json
import os
import runpy
import select
import signal
import socket
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

REQUEST_BYTES_MAX = 200_000
NUMBER_BYTES = 4
"""The size of a pid or an exit code in the status pipe."""


class Request(NamedTuple):
    """What a child runs. By default it has the server's working directory and environment."""

    command: Sequence[str]
    """A module and its arguments, as for ``python -m``."""
    cwd: str | None = None
    environment: Mapping[str, str] | None = None
    groups: Sequence[str] = ()
    """The directories of the control groups that the child joins first."""
    is_held: bool = False
    """Whether the child waits for SIGCONT before it runs."""


def serve() -> Request:
    """Fork a child for each request. Returns only in a child."""
    requests = socket.socket(fileno=0)
    wakeup_read, wakeup_write = os.pipe()
    os.set_blocking(wakeup_write, False)
    signal.set_wakeup_fd(wakeup_write)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    status_pipes: dict[int, int] = {}
    while True:
        readable, _, _ = select.select([requests.fileno(), wakeup_read], [], [])
        if wakeup_read in readable:
            os.read(wakeup_read, 4096)
            _report_exits(status_pipes)
            continue
        message, descriptors, _, _ = socket.recv_fds(requests, REQUEST_BYTES_MAX, 3)
        if not message:
            for pid in status_pipes:
                os.kill(pid, signal.SIGKILL)
            requests.close()
            sys.exit()
        out, errors, status = descriptors
        pid = os.fork()
        if pid == 0:
            break
        status_pipes[pid] = status
        _write_number(status, pid)
        os.close(out)
        os.close(errors)
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    requests.detach()
    null = os.open(os.devnull, os.O_RDONLY)
    for source, target in ((null, 0), (out, 1), (errors, 2)):
        os.dup2(source, target)
    for descriptor in (null, wakeup_read, wakeup_write, *descriptors, *status_pipes.values()):
        os.close(descriptor)
    return Request(*json.loads(message))


def _report_exits(status_pipes: dict[int, int]) -> None:
    for pid in list(status_pipes):
        has_ended, status = os.waitpid(pid, os.WNOHANG)
        if has_ended:
            _write_number(status_pipes[pid], os.waitstatus_to_exitcode(status))
            os.close(status_pipes.pop(pid))


def _write_number(descriptor: int, number: int) -> None:
    with contextlib.suppress(BrokenPipeError):
        os.write(descriptor, number.to_bytes(NUMBER_BYTES, signed=True))


def _run_child(request: Request) -> None:
    for group in request.groups:
        Path(group, "cgroup.procs").write_text("0")
    if request.cwd is not None:
        os.chdir(request.cwd)
    if request.environment is not None:
        os.environ.clear()
        os.environ.update(request.environment)
        tempfile.tempdir = None
    if request.is_held:
        os.kill(os.getpid(), signal.SIGSTOP)
    sys.argv = list(request.command)
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


def main() -> None:
    """Import the package, plant the mutant if any, and serve."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--mutant")
    parser.add_argument("--package")
    parser.add_argument("--prepare")
    options = parser.parse_args()
    if options.package:
        sys.path.insert(0, options.package)
    # Import late, because the line above selects the build.
    importlib.import_module("ringraft.node.run")
    if options.prepare:
        importlib.import_module(options.prepare).prepare()
    planted: Any = contextlib.nullcontext()
    if options.mutant:
        planted = importlib.import_module("chaos.mutants.catalogue").MUTANTS[options.mutant].planted()
    with planted:
        _run_child(serve())


if __name__ == "__main__":
    main()
