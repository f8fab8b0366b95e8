"""One started process: its pipes, its control group, the short link to its directory, and the signals that it gets."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, Protocol

import psutil

from ringraft.items.endings import ERROR_CHARS_MAX, AttemptFailure
from ringraft.worker.executors import Executor
from ringraft.worker.files.scratch import make_short_link
from ringraft.worker.plan import Command
from ringraft.worker.process import missing_module
from ringraft.worker.process.answers import ANSWER_BYTES_MAX, Answers, answer_after_text
from ringraft.worker.process.cgroups import Group
from ringraft.worker.process.launcher import Child, PipeReader, PipeWriter
from ringraft.worker.process.run_context import RunContext
from ringraft.worker.process.run_files import PROCESS_FILE, Finished, fatal_signal, write_new
from ringraft.worker.reporting.logs import ItemLog

RECORD_AFTER_S: Final = 0.2
"""A process is recorded in ``PROCESS_FILE`` after it has run this long.

Until then, only the launcher would kill it after a worker crash.
"""
SESSION_POLL_S: Final = 0.05
OUTPUT_END_S: Final = 1.0
"""Time to wait for more output after a process exits, because a stray child may hold a pipe open."""
EXIT_S: Final = 2.0
"""Time allowed for a warm process to exit after its standard input is closed."""
ANSWERS_KEPT: Final = 100

Variables = Callable[[RunContext, Path | None], Mapping[str, str]]
"""Builds a process's environment from its context and the short link to its directory."""


class Log(Protocol):
    def write(self, data: bytes) -> None: ...


class Listener(Protocol):
    """Gets a process's standard output as it comes: each line that is a JSON object, and the other text."""

    def on_object(self, fields: dict[str, Any]) -> None: ...

    def on_text(self, text: bytes) -> None: ...


class Session:
    """A process in its own session. A warm one has a pipe as its standard input, and answers each line."""

    child: Child
    variables: Mapping[str, str]
    _program: str

    def __init__(self, context: RunContext, log: Log, listener: Listener | None = None, *, is_warm: bool) -> None:
        self.log: Log | None = log
        """The log of the current item. Output between items is dropped."""
        self.has_printed = False
        """True if the current item has written to its log."""
        self.output_bytes = 0
        """The size of the current item's standard output, if it may have answers."""
        self.logged_bytes = 0
        """The size of all output that the process has written to a log."""
        self.is_gone = False
        """True once the process has exited, if it has left none running."""
        self.on_exit: Callable[[], None] | None = None
        self._context = context
        self._is_warm = is_warm
        self._listener = listener
        on_text = self._write_text if is_warm else listener.on_text if listener else None
        self._answers = Answers(on_text, is_warm=is_warm)
        self._last_line = b""
        """The last line of a warm process's standard output for the current item, unless that is an answer."""
        self._changed = asyncio.Event()
        """Set when the process exits, or a warm one answers."""
        self._requests: PipeWriter | None = None
        self._items = 0
        self._readers: list[PipeReader] = []
        self._group: Group | None = None
        self._link: Path | None = None
        self._recording: asyncio.TimerHandle | None = None

    @classmethod
    async def start(
        cls,
        executor: Executor,
        command: Command | None,
        context: RunContext,
        variables: Variables,
        stdin: bytes | None,
        log: Log,
        listener: Listener | None = None,
    ) -> Session:
        """Start a plan's ``command``, or else the executor's own. Without ``stdin`` it is warm. Raises OSError."""
        arguments = executor.command if command is None else command.arguments
        user = None if context.user is None else context.user.name
        if arguments is None:
            # -P: do not import ringraft from the working directory. -s: root must not import from another user's HOME.
            # The module switches the user itself, because that user may be unable to read the worker's Python.
            flags, module = ("-P", "-s") if user else ("-P",), "warm_entry" if stdin is None else "entry"
            arguments = (sys.executable, *flags, "-m", f"{__package__}.{module}", str(context.run), user or "")
            user = None
        session = cls(context, log, listener, is_warm=stdin is None)
        session._program = arguments[0]
        try:
            with contextlib.ExitStack() as theirs:
                streams = session._open_streams(stdin, theirs, has_answers=stdin is None or command is not None)
                if context.user is not None:
                    # Otherwise the program cannot open /dev/stdout. An empty input is the system's /dev/null.
                    for descriptor in streams[stdin == b"" :]:
                        os.fchown(descriptor, context.user.uid, context.user.gid)
                group = session._group = context.groups.make(context.run.name) if context.groups is not None else None
                session._link = make_short_link(context.run, context.launcher.link_prefix)
                if (recording := context.recording) is not None:
                    recording.arguments, recording.directory = arguments, context.scratch
                    recording.variables = variables(context, None)  # The short link ends with the process.
                session.variables = variables(context, session._link)
                session.child = await context.launcher.spawn(
                    arguments,
                    session.variables,
                    context.scratch,
                    streams,
                    user=user,
                    groups=group.paths if group else (),
                    is_of_plan=command is not None,
                )
        except BaseException:
            session._close()
            if session._group is not None:
                await session._group.end()
            raise
        session.child.on_exit = session._exited
        session._recording = asyncio.get_running_loop().call_later(RECORD_AFTER_S, session._record)
        return session

    async def start_beside(self, command: Sequence[str], streams: Sequence[int], terminal_type: str | None) -> Child:
        """Start a command with this process's directory, user, variables and control group. Raises OSError."""
        context, user = self._context, self._context.user
        variables = {**self.variables, "RINGRAFT_PID": str(self.child.pid)}
        if terminal_type is not None:
            variables["TERM"] = terminal_type
        if user is not None:
            for descriptor in streams:
                os.fchown(descriptor, user.uid, user.gid)
        return await context.launcher.spawn(
            command,
            variables,
            context.scratch,
            streams,
            user=None if user is None else user.name,
            groups=self._group.paths if self._group else (),
            has_terminal=terminal_type is not None,
        )

    @property
    def context(self) -> RunContext:
        return self._context

    @property
    def is_idle(self) -> bool:
        """Whether a warm process can take a request."""
        has_sent_all = self._requests is not None and self._requests.is_done
        return self.child.code is None and not self._answers.found and has_sent_all

    @property
    def has_missed_request(self) -> bool:
        """Whether a warm process has answered an earlier request, and has read nothing of the latest."""
        return self._items > 1 and self._requests is not None and self._requests.is_unread

    def send(self, line: bytes, log: ItemLog) -> None:
        """Send an item's JSON line to a warm process."""
        assert self._requests is not None
        self.log, self.has_printed, self.output_bytes = log, False, 0
        self._items, self._last_line = self._items + 1, b""
        if self._context.recording is not None:
            self._context.recording.request = line
        self._requests.send(line)

    def take_answers(self) -> list[dict[str, Any]]:
        """Remove and return the latest JSON objects on standard output."""
        found, self._answers.found = self._answers.found, []
        return found

    def accept_answer_after_text(self) -> bool:
        """Take a result at the end of the last line of standard output as the answer. Returns whether there is one."""
        answer = None if self._answers.found else answer_after_text(self._last_line)
        if answer is not None:
            self._answers.found.append(answer)
            self._changed.set()
        return answer is not None

    async def wait(self) -> int | None:
        """Wait until a warm process answers, which returns None, or until the process exits, which returns its code.

        After an exit, its output has been read and what it left running has been killed.
        """
        while self.child.code is None:
            if self._is_warm and self._answers.found:
                self._readers[-1].drain()  # The output that was written before the answer.
                self.log = None
                return None
            self._changed.clear()
            try:
                await self._changed.wait()
            except asyncio.CancelledError:
                self._close()
                raise
        self.is_gone = not self.child.has_orphans
        try:
            is_read = len(self._readers) > 1
            if is_read:  # The result may still be on its way through a child, as after ``exec > >(tee log)``.
                await self._finish_output()
            await self._kill_the_rest()
            await self._finish_output(0 if is_read else OUTPUT_END_S)
            self._answers.finish()
            self._tell_listener()
        finally:
            self._close()
        return self.child.code

    async def end(self) -> None:
        """Close a warm process's standard input, and kill it if it does not exit."""
        self.log = self.on_exit = None
        if self._requests is not None:
            self._requests.close()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(EXIT_S):
                await self.child.exited.wait()
        self.kill()
        await self.child.exited.wait()
        try:
            await self._kill_the_rest()
        finally:
            self._close()

    def terminate(self) -> None:
        """Send SIGTERM to the program."""
        self.child.terminate()

    def kill(self) -> None:
        """Kill the process and all its descendants."""
        self.child.kill()
        if self._group is not None:
            self._group.kill()

    def explain(self, outcome: Finished | AttemptFailure) -> Finished | AttemptFailure:
        """Add to a failure's message that a process was killed for lack of memory, or which Python lacks a module."""
        if not isinstance(outcome, AttemptFailure):
            return outcome
        if self.child.oom_message is not None:
            return replace(outcome, error=f"{self.child.oom_message}: {outcome.error}"[:ERROR_CHARS_MAX])
        if missing_module.is_cause(outcome.error):
            advice = missing_module.advice(self._program, self.variables["PATH"])
            return replace(outcome, error=f"{outcome.error.removesuffix('.')}. {advice}"[:ERROR_CHARS_MAX])
        return outcome

    def _open_streams(self, stdin: bytes | None, theirs: contextlib.ExitStack, *, has_answers: bool) -> list[int]:
        """Return the process's three standard streams, which ``theirs`` closes.

        Unless standard output has answers, it shares the pipe of standard error, which keeps their lines in order.
        """
        if stdin is None:
            readable, writable = os.pipe()
            self._requests = PipeWriter(writable)
        else:
            readable = _memory_file(stdin) if stdin else os.open(os.devnull, os.O_RDONLY)
        theirs.callback(os.close, readable)
        streams = [readable]
        for on_data in (self._read_output, self._read_errors) if has_answers else (self._write_log,):
            readable, writable = os.pipe()
            theirs.callback(os.close, writable)
            self._readers.append(PipeReader(readable, on_data))
            streams.append(writable)
        return streams if has_answers else [*streams, streams[1]]

    def _read_output(self, data: bytes) -> None:
        self.output_bytes += len(data)
        if not self._is_warm:
            self._write_log(data)
        self._answers.feed(data)
        self._tell_listener()
        if self._answers.found:
            del self._answers.found[: -ANSWERS_KEPT if self._is_warm else -1]
            self._changed.set()

    def _tell_listener(self) -> None:
        if self._listener is not None:
            for fields in self.take_answers():
                self._listener.on_object(fields)

    def _read_errors(self, data: bytes) -> None:
        self._readers[0].drain()  # A program's last words are usually on standard error.
        self._write_log(data)

    def _write_text(self, text: bytes) -> None:
        lines = (self._last_line + text)[-ANSWER_BYTES_MAX:]
        end = len(lines.rstrip(b"\r\n"))
        self._last_line = lines[max(lines.rfind(b"\n", 0, end), lines.rfind(b"\r", 0, end)) + 1 :]
        self._write_log(text)

    def _write_log(self, data: bytes) -> None:
        if self.log is not None:
            self.logged_bytes += len(data)
            self.has_printed = self.has_printed or not data.isspace()
            self.log.write(data)

    def _exited(self) -> None:
        self._changed.set()
        if self.on_exit is not None:
            self.on_exit()

    async def _finish_output(self, timeout_s: float = OUTPUT_END_S) -> None:
        for reader in self._readers:
            reader.drain()
        if timeout_s and not all(reader.closed.is_set() for reader in self._readers):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    for reader in self._readers:
                        await reader.closed.wait()

    async def _kill_the_rest(self) -> None:
        """Kill what the exited process has left running, and remove its control group."""
        child = self.child
        if child.has_orphans and child.pid is not None:
            termination = child.termination
            if termination and (fatal_signal(child.code) == signal.SIGTERM or not termination.is_led_by_handler):
                # A shell script dies of SIGTERM at once, while the program that it started may still be saving.
                while termination.is_saving:  # noqa: ASYNC110
                    await asyncio.sleep(SESSION_POLL_S)
            child.kill()
            child.has_orphans = False
        if child.termination is not None:
            child.termination.close()
        group, self._group = self._group, None
        if group is not None:
            self.child.oom_message = group.oom_message()
            await group.end()

    def _close(self) -> None:
        if self._requests is not None:
            self._requests.close()
        for reader in self._readers:
            reader.close()
        if self._recording is not None:
            self._recording.cancel()
        if self._link is not None:
            self._context.directories.remove_link(self._link)
        self._link = None

    def _record(self) -> None:
        if self.child.code is not None:
            return
        if self.child.pid is None:
            self._recording = asyncio.get_running_loop().call_later(RECORD_AFTER_S, self._record)
            return
        with contextlib.suppress(psutil.NoSuchProcess, OSError):
            record = _identity(self.child.session) | {"boot_s": psutil.boot_time()}
            if self.child.pid != self.child.session:
                record["command"] = _identity(self.child.pid)
            (self._context.run / PROCESS_FILE).unlink(missing_ok=True)  # That of the plan's previous command.
            write_new(self._context.run / PROCESS_FILE, json.dumps(record))


def _identity(pid: int) -> dict[str, Any]:
    return {"pid": pid, "born_s": psutil.Process(pid).create_time()}


def _memory_file(data: bytes) -> int:
    """Return the descriptor of an unnamed file with ``data``, positioned at its start."""
    with (
        os.fdopen(os.memfd_create("config"), "w+b") if hasattr(os, "memfd_create") else tempfile.TemporaryFile() as file
    ):
        file.write(data)
        file.seek(0)
        return os.dup(file.fileno())
