"""Runs one command of a game as a child process, forwards its output, and finds its JSON result."""

from __future__ import annotations

import contextlib
import errno
import json
import math
import os
import re
import selectors
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from ringraft.base.endings import ProgramFailed
from ringraft.config import environment_with
from ringraft.worker.process.fork_server import SIGNAL_FILE, bind_to_worker

LINE_BYTES_MAX: Final = 1_000_000
"""A longer line of output is forwarded, but not parsed."""
LAST_LINE_CHARS_MAX: Final = 1000
READ_BYTES: Final = 1 << 16
POLL_S: Final = 0.1
OUTPUT_END_S: Final = 1.0
"""Output is still read for this long after the command has exited, because its children may hold the pipes."""
_LINE_END: Final = re.compile(rb"[\r\n]")


def _write(stream: str, data: bytes) -> None:
    file = getattr(sys, stream)
    file.flush()
    file.buffer.write(data)
    file.buffer.flush()


@dataclass(frozen=True, slots=True)
class Host:
    """The environment and output streams of a command. The defaults are those of an item's process on a worker."""

    environment: Mapping[str, str] = field(default_factory=environment_with)
    stdout: Callable[[bytes], None] = field(default=partial(_write, "stdout"))
    stderr: Callable[[bytes], None] = field(default=partial(_write, "stderr"))
    is_supervised: bool = True
    """True if a worker signals this process's whole process group.

    If False, the command runs in its own process group, which is killed when the command exits.
    """
    timeout_s: float | None = None


class Lines:
    """Tracks the last line of one output stream, and its last line that is a JSON object."""

    def __init__(self) -> None:
        self.last = b""
        self.json_object: dict[str, Any] | None = None
        self.is_object_too_long = False
        self._rest = b""

    def feed(self, data: bytes) -> None:
        """Process more output. An empty ``data`` marks the end of the stream."""
        *lines, rest = _LINE_END.split(self._rest + (data or b"\n"))
        self._rest = rest[: LINE_BYTES_MAX + 1]
        for line in lines:
            self._take(line)

    def _take(self, whole: bytes) -> None:
        line = whole.removeprefix(b"\xef\xbb\xbf").strip()
        self.last = line or self.last
        if not line.startswith(b"{"):
            return
        if len(whole) > LINE_BYTES_MAX:
            self.json_object, self.is_object_too_long = None, True
            return
        with contextlib.suppress(ValueError):
            self.json_object, self.is_object_too_long = parse_json(line), False


@dataclass(frozen=True, slots=True)
class Output:
    """The last lines that a command printed."""

    stdout: Lines
    last_line: str
    """From standard output or standard error, whichever was written last."""


def parse_json(data: bytes) -> Any:
    """Parse ``data`` as JSON. NaN and Infinity, which Python prints, become strings. Raises ValueError."""
    try:
        return json.loads(data.decode("utf-8-sig", "replace"), parse_constant=str)
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None


def run(name: str, command: Sequence[str], directory: Path, variables: Mapping[str, str], host: Host) -> Output:
    """Run ``command`` in ``directory`` until it exits. ``name`` starts each error message. Raises ProgramFailed."""
    with deferred_sigterm(host.is_supervised) as signals:
        process = start(name, command, directory, {**host.environment, **variables}, host, subprocess.DEVNULL)
        with process:
            try:
                if signals:  # SIGTERM arrived before the child started.
                    process.terminate()
                output = _follow(name, process, host, signals)
            finally:
                process.kill()
                if not host.is_supervised:
                    with contextlib.suppress(ProcessLookupError, PermissionError):
                        os.killpg(process.pid, signal.SIGKILL)
    check_exit(name, process.returncode, signals, output.last_line, host)
    return output


def start(
    name: str, command: Sequence[str], directory: Path, environment: Mapping[str, str], host: Host, stdin: int
) -> subprocess.Popen[bytes]:
    """Start ``command`` with pipes for its output. Raises ProgramFailed."""
    try:
        return subprocess.Popen(
            command,
            cwd=directory,
            env=environment,
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=not host.is_supervised,
            preexec_fn=partial(bind_to_worker, os.getpid()),
        )
    except OSError as error:
        why = _why_not_started(error, command[0], directory)
        raise ProgramFailed(f"{name}: cannot start {command[0]!r}: {why}") from None


def check_exit(name: str, code: int, signals: Sequence[int], last_line: str, host: Host) -> None:
    """Raise ProgramFailed unless a command has exited with 0 and was not stopped."""
    number = -code if code < 0 else code - 128
    if host.is_supervised and 0 < number < signal.NSIG and (error_file := host.environment.get("RINGRAFT_ERROR_FILE")):
        # Tell the worker about the signal, so that it does not store a checkpoint that may be incomplete.
        Path(error_file).with_name(SIGNAL_FILE).write_text(str(number))
    if signals:
        # Also after exit code 0: a program that stops early has not played all its games.
        how = "was stopped by SIGTERM"
    elif code < 0:
        how = f"was ended by signal {-code} ({signal.strsignal(-code)})"
    elif code > 0:
        how = f"failed with exit code {code}"
    else:
        return
    raise ProgramFailed(f"{name} {how}: {last_line}" if last_line else f"{name} {how}, without output")


@contextlib.contextmanager
def deferred_sigterm(is_active: bool) -> Iterator[list[int]]:
    """Record SIGTERM instead of exiting, so that the child gets its grace period.

    The child is in the process group that the worker signals. Forwarding the signal would deliver it twice, and many
    programs quit without saving on a second SIGTERM.
    """
    signals: list[int] = []
    if not is_active:
        yield signals
        return
    before = signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    try:
        yield signals
    finally:
        signal.signal(signal.SIGTERM, before)


def _follow(name: str, process: subprocess.Popen[bytes], host: Host, signals: Sequence[int]) -> Output:
    """Forward the process's output until it has exited."""
    assert process.stdout is not None and process.stderr is not None
    stdout, stderr = Lines(), Lines()
    latest = stdout
    timeout_at, end_at = time.monotonic() + (host.timeout_s or math.inf), math.inf
    with selectors.DefaultSelector() as selector:
        selector.register(process.stdout, selectors.EVENT_READ, (stdout, host.stdout))
        selector.register(process.stderr, selectors.EVENT_READ, (stderr, host.stderr))
        while process.returncode is None or (selector.get_map() and time.monotonic() < end_at):
            if not selector.get_map():
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(POLL_S)
            if signals and process.poll() in (-signal.SIGTERM, 128 + signal.SIGTERM):
                pass  # SIGTERM killed a wrapper shell. Its child may still save and print until SIGKILL.
            elif process.poll() is not None:
                end_at = min(end_at, time.monotonic() + OUTPUT_END_S)
            elif time.monotonic() > timeout_at:
                raise ProgramFailed(f"{name} ran longer than its timeout_s of {host.timeout_s:g}")
            ready = selector.select(POLL_S) if selector.get_map() else []
            for key, _ in sorted(ready, key=lambda event: event[0].data[0] is stderr):
                lines, write = key.data
                if data := os.read(key.fd, READ_BYTES):
                    lines.feed(data)
                    write(data)
                    latest = lines if data.strip() else latest
                else:
                    selector.unregister(key.fileobj)
    stdout.feed(b"")
    stderr.feed(b"")
    return Output(stdout, latest.last.decode(errors="replace")[:LAST_LINE_CHARS_MAX])


def _why_not_started(error: OSError, program: str, directory: Path) -> str:
    is_in_bundle = os.path.isfile(directory / program)
    if error.errno == errno.ENOENT and is_in_bundle and "/" in program:
        return "the interpreter in its #! line is missing, or that line ends in CRLF"
    if error.errno == errno.ENOENT and is_in_bundle:
        return f"it is not on PATH; write ./{program} for the file in the working directory"
    if error.errno == errno.ENOENT and " " in program:
        return "there is no such program; in a list, separate the arguments with commas"
    return {
        errno.ENOENT: "there is no such program; install it on the worker, or build it in the setup command (--setup)",
        errno.EACCES: "it is not executable; run chmod +x on it, or put its interpreter before it",
        errno.ENOEXEC: "it has no #! line, or was built for another kind of machine",
        errno.E2BIG: "its arguments are too long; pass a file, or in a game {files_dir} instead of {files}",
    }.get(error.errno or 0, str(error.strerror))
