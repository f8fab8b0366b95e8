"""The command of a warm stage: a child process that reads one JSON line for each item and answers with one."""

from __future__ import annotations

import contextlib
import json
import math
import os
import selectors
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from ringraft.base.endings import ERROR_CHARS_MAX, AttemptFailure, ProgramFailed, WrongResult
from ringraft.games import child
from ringraft.games.child import POLL_S, READ_BYTES, Host, Lines, Output
from ringraft.worker.files.workdir import copy_file
from ringraft.worker.process.answers import Answers, interpret, unread_bytes

MODELS_MAX: Final = 16
"""Maximum number of models that are kept at a stable path. A game of eight players needs eight at once."""
EXIT_S: Final = 1.0
DRAIN_READS_MAX: Final = 16
ITEM_PATHS: Final = ("progress_file", "metrics_file", "checkpoint_dir")
"""Per-item paths. A warm command gets them as fields of the JSON line instead of as ``RINGRAFT_<NAME>`` variables."""


class WarmCommand:
    """Keeps one command running between calls, and restarts it when its arguments change or it has exited."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._started_with: object = None
        self._has_own_group = False
        self._directory: Path | None = None
        self._models: dict[str, Path] = {}
        """The copies of models by SHA-256, least recently used first."""

    def model(self, sha256: str, staged: Path) -> Path:
        """Return a copy of a model at a path that is stable across items, so that the command can cache it by path."""
        if (path := self._models.pop(sha256, None)) is None:
            self._directory = self._directory or Path(tempfile.mkdtemp(prefix="models-"))
            path = self._directory / sha256 / staged.name
            path.parent.mkdir()
            copy_file(staged, path, 0o444)
        self._models[sha256] = path
        if len(self._models) > MODELS_MAX:
            shutil.rmtree(self._models.pop(next(iter(self._models))).parent, ignore_errors=True)
        return path

    def call(
        self,
        name: str,
        command: Sequence[str],
        directory: Path,
        variables: Mapping[str, str],
        host: Host,
        request: Mapping[str, Any],
    ) -> Output:
        """Send ``request`` and wait for the answer. Raises ProgramFailed, WrongResult."""
        paths = {field: host.environment.get(f"RINGRAFT_{field.upper()}") for field in ITEM_PATHS}
        line = json.dumps({**request, **paths}).encode() + b"\n"
        if self._started_with != (command, directory, variables):
            self._stop()
        with child.deferred_sigterm(host.is_supervised) as signals:
            while True:
                is_reused = self._process is not None
                process = self._process or self._start(name, command, directory, variables, host)
                if signals:  # SIGTERM arrived before the child started.
                    process.terminate()
                exchange = _Exchange(process, line, host)
                exchange.run(name, signals)
                if exchange.answers.found or signals or not is_reused or not exchange.is_unread:
                    break
                self._stop()  # The process exited before it read this item, so start a new one.
        found = exchange.answers.found
        if signals or not found:
            self._stop()
            child.check_exit(name, process.returncode, signals, exchange.last_line, host)
            raise ProgramFailed(f"{name} exited without an answer; a warm stage prints one JSON object for each line")
        answer = interpret(found, request["work_id"])
        if isinstance(answer, AttemptFailure):
            self._stop()
            raise (ProgramFailed if answer.retryable else WrongResult)(f"{name}: {answer.error}"[:ERROR_CHARS_MAX])
        stdout = Lines()
        stdout.json_object = answer["result"] if isinstance(answer.get("result"), dict) else None
        return Output(stdout, exchange.last_line)

    def close(self) -> None:
        """End the command and remove the copies of models."""
        self._stop()
        if self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)

    def _start(
        self, name: str, command: Sequence[str], directory: Path, variables: Mapping[str, str], host: Host
    ) -> subprocess.Popen[bytes]:
        shared = {key: value for key, value in host.environment.items() if not key.startswith("RINGRAFT_")}
        self._process = child.start(name, command, directory, {**shared, **variables}, host, subprocess.PIPE)
        self._started_with, self._has_own_group = (command, directory, variables), not host.is_supervised
        return self._process

    def _stop(self) -> None:
        process, self._process = self._process, None
        if process is None:
            return
        assert process.stdin is not None
        with process:
            process.stdin.close()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(EXIT_S)
            process.kill()
            if self._has_own_group:
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.killpg(process.pid, signal.SIGKILL)


class _Exchange:
    """Writes one line to a process, and forwards its output until it answers or exits."""

    def __init__(self, process: subprocess.Popen[bytes], line: bytes, host: Host) -> None:
        self._process = process
        self._line = line
        self._host = host
        self._text = Lines()
        self._sent = 0
        self.answers = Answers(lambda data: self._forward(host.stdout, data))

    @property
    def is_unread(self) -> bool:
        """True if the process has not read any of the request line that was sent to it."""
        return self._process.stdin is not None and unread_bytes(self._process.stdin.fileno()) >= self._sent

    @property
    def last_line(self) -> str:
        self._text.feed(b"")
        return self._text.last.decode(errors="replace")[: child.LAST_LINE_CHARS_MAX]

    def run(self, name: str, signals: Sequence[int]) -> None:
        """Send the line and wait until the process answers or exits. Raises ProgramFailed after ``host.timeout_s``."""
        process, timeout_at = self._process, time.monotonic() + (self._host.timeout_s or math.inf)
        assert process.stdin is not None and process.stdout is not None and process.stderr is not None
        os.set_blocking(process.stdin.fileno(), False)
        with selectors.DefaultSelector() as selector:
            selector.register(process.stdin, selectors.EVENT_WRITE)
            selector.register(process.stdout, selectors.EVENT_READ, self.answers.feed)
            selector.register(process.stderr, selectors.EVENT_READ, lambda data: self._forward(self._host.stderr, data))
            while not self.answers.found:
                # SIGTERM may have killed a wrapper shell while its child still saves and prints, until SIGKILL.
                is_saving = signals and process.poll() in (-signal.SIGTERM, 128 + signal.SIGTERM) and selector.get_map()
                if process.poll() is not None and not is_saving:
                    break
                if time.monotonic() > timeout_at:
                    raise ProgramFailed(f"{name} ran longer than its timeout_s of {self._host.timeout_s:g}")
                self._serve(selector, POLL_S)
            for _ in range(DRAIN_READS_MAX):
                if not self._serve(selector, 0):
                    break
        if process.returncode is not None:
            self.answers.finish()

    def _serve(self, selector: selectors.BaseSelector, timeout_s: float) -> bool:
        """Handle the pipes that are ready. Returns whether there were any."""
        ready = selector.select(timeout_s)
        for key, _ in ready:
            if key.data is None:
                with contextlib.suppress(BrokenPipeError):
                    self._sent += os.write(key.fd, self._line[self._sent :])
                    if self._sent < len(self._line):
                        continue
            elif data := os.read(key.fd, READ_BYTES):
                key.data(data)
                continue
            selector.unregister(key.fileobj)
        return bool(ready)

    def _forward(self, write: Callable[[bytes], None], data: bytes) -> None:
        self._text.feed(data)
        write(data)
