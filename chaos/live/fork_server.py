"""A fork server for nodes. It imports the package once, so restarts are fast.

``processes.ForkServer`` starts it. It reads one JSON request per line on stdin and responds on stdout. ``{"start":
[arguments], "kind": "voter", "out": path, "log": path, "groups": [paths], "held": false}`` returns ``{"started":
pid}``. A held node waits for SIGCONT, and ``groups`` are the control groups that the node joins first. A node's exit is
reported as ``{"ended": pid, "code": exit code or -signal}``. All nodes end with the server.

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
import sys
from pathlib import Path
from typing import Any


def serve() -> None:
    """Serve requests until stdin is closed."""
    wakes, woken = os.pipe()
    os.set_blocking(woken, False)
    signal.set_wakeup_fd(woken)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    running: set[int] = set()
    buffer = b""
    while True:
        ready = select.select([0, wakes], [], [])[0]
        if wakes in ready:
            os.read(wakes, 4096)
            _report_exits(running)
        if 0 in ready:
            part = os.read(0, 65536)
            if not part:
                break
            *lines, buffer = (buffer + part).split(b"\n")
            for line in lines:
                running.add(_start(json.loads(line)))
    for pid in running:
        os.kill(pid, signal.SIGKILL)


def _report_exits(running: set[int]) -> None:
    for pid in list(running):
        done, status = os.waitpid(pid, os.WNOHANG)
        if done:
            running.discard(pid)
            _respond({"ended": pid, "code": os.waitstatus_to_exitcode(status)})


def _respond(message: dict[str, Any]) -> None:
    os.write(1, json.dumps(message).encode() + b"\n")


def _start(request: dict[str, Any]) -> int:
    parent = os.getpid()
    pid = os.fork()
    if pid:
        _respond({"started": pid})
        return pid
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    out = os.open(request["out"], os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    log = os.open(request["log"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    null = os.open(os.devnull, os.O_RDONLY)
    for group in request["groups"]:
        Path(group, "cgroup.procs").write_text("0")
    for source, target in ((null, 0), (out, 1), (log, 2)):
        os.dup2(source, target)
    os.closerange(3, 256)
    sys.argv = [f"ringraft-{request['kind']}", *request["start"], "--end-with-parent", str(parent)]
    if request["held"]:
        os.kill(os.getpid(), signal.SIGSTOP)
    # The entry points are the same in every release, unlike the modules behind them.
    runpy.run_module(f"ringraft.cli.{request['kind']}", run_name="__main__")
    raise AssertionError("the entry point exits")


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
        serve()


if __name__ == "__main__":
    main()
