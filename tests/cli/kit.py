"""Runs ``ringraft`` as a process, for the tests of the command line."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from tests import forking

ROOT = Path(__file__).resolve().parent.parent.parent


DEADLINE_S = 60.0


def environment(tmp_path: Path) -> dict[str, str]:
    plain = {
        name: value for name, value in os.environ.items() if not name.startswith(("RINGRAFT_", "RINGRIFT_", "P2P_"))
    }
    return plain | {"PYTHONPATH": str(ROOT), "TMPDIR": str(tmp_path)}


def run(tmp_path: Path, *words: str) -> subprocess.CompletedProcess[str]:
    return forking.run("ringraft", *words, cwd=tmp_path, environment=environment(tmp_path), timeout_s=DEADLINE_S)


def begin(tmp_path: Path, *words: str) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "ringraft", *words]
    log = (tmp_path / "begun.log").open("w")
    with log:
        return subprocess.Popen(
            command, env=environment(tmp_path), cwd=tmp_path, text=True, stdout=subprocess.PIPE, stderr=log
        )


def end(process: subprocess.Popen[str]) -> int:
    if process.poll() is None:
        process.send_signal(signal.SIGTERM)
    process.communicate(timeout=DEADLINE_S)
    return process.returncode


Said = tuple[int, str, str]


Command = Callable[..., Said]
