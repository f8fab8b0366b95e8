"""Helpers for the tests of the command line: running it as a process or on a terminal, and listing its commands."""

from __future__ import annotations

import fcntl
import os
import pty
import re
import signal
import struct
import subprocess
import sys
import tempfile
import termios
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import click

from tests import forking
from tests.waiting import HANG_S

ROOT = Path(__file__).resolve().parent.parent.parent


def environment(tmp_path: Path) -> dict[str, str]:
    plain = {
        name: value for name, value in os.environ.items() if not name.startswith(("RINGRAFT_", "RINGRIFT_", "P2P_"))
    }
    return plain | {"PYTHONPATH": str(ROOT), "TMPDIR": str(tmp_path), "XDG_DATA_HOME": str(tmp_path)}


def run(tmp_path: Path, *words: str) -> subprocess.CompletedProcess[str]:
    return forking.run("ringraft", *words, cwd=tmp_path, environment=environment(tmp_path))


def start_process(tmp_path: Path, *words: str) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "ringraft", *words]
    log = (tmp_path / "started.log").open("w")
    with log:
        return subprocess.Popen(
            command, env=environment(tmp_path), cwd=tmp_path, text=True, stdout=subprocess.PIPE, stderr=log
        )


def stop_process(process: subprocess.Popen[str]) -> int:
    if process.poll() is None:
        process.send_signal(signal.SIGTERM)
    process.communicate(timeout=HANG_S)
    return process.returncode


CommandResult = tuple[int, str, str]


Command = Callable[..., CommandResult]


def all_commands(command, *words):
    """Yield the words and the object of ``command`` and of every command under it."""
    yield words, command
    if isinstance(command, click.Group):
        for name in command.list_commands(None):
            yield from all_commands(command.get_command(None, name), *words, name)


def on_terminal(arguments, *, columns=80, **options):
    """Run Python with a pseudo-terminal as stdin and stdout. Return the lines it shows, without colours, and stderr."""
    reader, terminal = pty.openpty()
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
    variables = {name: value for name, value in options.pop("env", os.environ).items() if name != "COLUMNS"}
    with tempfile.TemporaryFile("w+") as errors, open(reader, "rb", buffering=0) as screen:
        process = subprocess.Popen(
            [sys.executable, *arguments], stdin=terminal, stdout=terminal, stderr=errors,
            env=variables | {"TERM": "xterm", "PYTHONUTF8": "1"}, **options,
        )  # fmt: skip
        os.close(terminal)
        shown = b""
        with process, suppress(OSError):  # Linux reports the end of a terminal's output as EIO.
            while piece := screen.read(65536):
                shown += piece
        errors.seek(0)
        stderr = errors.read()
    assert process.returncode == 0, stderr
    return re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", shown.decode()).split("\r\n"), stderr
