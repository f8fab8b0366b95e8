"""Stores the output of executors: one file for each attempt, bounded in size and number."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
from collections import deque
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import BinaryIO, Final

from ringraft.data.output import HEAD_BYTES
from ringraft.data.output import TAIL_BYTES as STORED_TAIL_BYTES
from ringraft.items.invocation import as_text
from ringraft.state.error_text import GAP
from ringraft.worker.reporting import terminal_codes, tracebacks
from ringraft.worker.reporting.redaction import Redactor

LOG_BYTES_MAX: Final = 1 << 20
"""The size limit of one file. When it is reached only the end is kept, because errors come last."""
KEPT_BYTES: Final = 256 << 10
"""The size of that end, which is also what a node serves of a log."""
TAIL_BYTES: Final = 4096
BURST_S: Final = 0.1
BURST_BYTES: Final = max(LOG_BYTES_MAX, HEAD_BYTES, STORED_TAIL_BYTES)
"""Beyond this size, output is stored every ``BURST_S``, and only so much of each interval's end. That end displaces
all earlier output in the file and on the voters, so searching and writing the rest would be in vain."""
LOGS_MAX: Final = 1000
CUT: Final = b"[... earlier output was dropped ...]\n"
CONTINUES_AT: Final = len(CUT) + KEPT_BYTES
"""The offset at which new output continues in the file that replaces a full one."""
LOG_NAME: Final = re.compile(r"(?P<work_id>.+)\.(?P<token>\d+)\.log\Z")
STACK_START: Final = b" (most recent call first):\n"
STACK_LINE: Final = re.compile(
    rb"^(Fatal Python error: (Segmentation fault|Aborted|Bus error|Illegal instruction|Floating.point exception)"
    rb'|.* \(most recent call first\):|  File ".*", line \S+ in .*|  (<.*>|\.\.\.|Garbage-collecting|Binary file .*)'
    rb"|Extension modules: .*|)\n",
    re.MULTILINE,
)
"""A line of Python's ``faulthandler``. These must not displace a program's last words, which name the cause."""
EXCEPTION_CHARS: Final = 16 << 10
"""An exception counts if at most so much has followed it, such as a logger's summary."""
RECENT_BYTES: Final = 256 << 10
"""The end of the output that has room for the tracebacks of all of a launcher's ranks."""
STACK_BYTES_MAX: Final = 32 << 10
"""So much output after the start of a thread's stack is searched for such lines."""


class ItemLog:
    """The log file of a running attempt. The file is created by the first output, since short items often have none."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.redactor = Redactor()
        self.copy: Callable[[bytes], None] = lambda data: None
        """A callback that receives all written output, after redaction."""
        self.copy_announcement: Callable[[bytes], None] | None = None
        """If set, it receives the announcements in place of ``copy``."""
        self.skip: Callable[[int], None] | None = None
        """If set, ``copy`` needs only the ends of a long output. This callback gets the size of what is left out."""
        self.on_note: Callable[[str], None] = lambda text: None
        self._burst: deque[bytes] = deque()
        self._written_bytes = self._burst_bytes = self._skipped_bytes = 0
        self._burst_timer: asyncio.TimerHandle | None = None
        self._file: BinaryIO | None = None
        self._size = self._stack_bytes_left = 0
        self._tail = b""
        self._recent = bytearray()
        self._is_in_line = self._has_stack = False

    def __enter__(self) -> ItemLog:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def write(self, data: bytes) -> None:
        """Append ``data``, which must be far smaller than the size limit."""
        data = self.redactor.feed(data)
        if self.skip is None or self._written_bytes < BURST_BYTES:
            self._written_bytes += len(data)
            self._append(data)
            return
        self._burst.append(data)
        self._burst_bytes += len(data)
        while self._burst_bytes - len(self._burst[0]) >= BURST_BYTES:
            size_bytes = len(self._burst.popleft())
            self._burst_bytes -= size_bytes
            self._skipped_bytes += size_bytes
        if self._burst_timer is None:
            self._burst_timer = asyncio.get_running_loop().call_later(BURST_S, self._end_burst)

    def _end_burst(self) -> None:
        if self._burst_timer is None or self.skip is None:
            return
        self._burst_timer.cancel()
        self.skip(self._skipped_bytes)
        self._burst_timer, self._burst_bytes, self._skipped_bytes = None, 0, 0
        while self._burst:
            self._append(self._burst.popleft())

    def flush(self) -> None:
        """Append the output that the redactor holds back. Call it when the program has ended."""
        self._end_burst()
        self._append(self.redactor.flush())

    def _append(self, data: bytes) -> None:
        if not data:
            return
        text = as_text(data, self._tail)
        self._extend_tail(data)
        self._recent += data
        del self._recent[:-RECENT_BYTES]
        self._store(text, self.copy)

    def _extend_tail(self, data: bytes) -> None:
        tail = self._tail + data
        if STACK_START in tail:
            self._stack_bytes_left, self._has_stack = STACK_BYTES_MAX, True
        if self._stack_bytes_left > 0:
            self._stack_bytes_left -= len(data)
            self._tail = STACK_LINE.sub(b"", tail)[-STACK_BYTES_MAX:]
        else:
            self._tail = tail[-TAIL_BYTES:]

    def _store(self, data: bytes, copy: Callable[[bytes], None]) -> None:
        copy(data)
        self._is_in_line = not data.endswith(b"\n")
        with contextlib.suppress(OSError):  # On a full disk the cluster still gets the output, and the attempt goes on.
            if self._file is None:
                self._file = self.path.open("w+b", buffering=0)
            if self._size + len(data) > LOG_BYTES_MAX:
                self._file = self._keep_end(self._file)
            self._size += self._file.write(data)

    def note(self, text: str) -> None:
        """Append a message from the worker."""
        self._end_burst()
        self.on_note(text)
        self._append(f"{self.redactor.text(text)}\n".encode(errors="replace"))

    def announce(self, text: str) -> None:
        """Append lines about the program's start or stop. ``tail`` leaves them out, as it is searched for causes."""
        self._end_burst()
        start = "\n" if self._is_in_line else ""
        data = f"{start}{self.redactor.text(text)}\n".encode(errors="replace")
        self._store(data, self.copy_announcement or self.copy)

    def tail(self) -> str:
        """The last ``TAIL_BYTES`` of the output, without terminal codes and stacks."""
        self._end_burst()
        return terminal_codes.as_read(self._tail[-TAIL_BYTES:])

    def last_line(self, chars_max: int) -> str:
        """The last non-empty line, with printable characters only."""
        default = "its stack is in its output" if self._has_stack else ""
        return printable(_last_line_of(self.tail()) or default, chars_max)

    def last_words(self, chars_max: int) -> str:
        """The last line, after the last exception if that is another line. Advice or a clean-up often follows one.

        Under a launcher, they are those of the process that failed first.
        """
        line = self.last_line(chars_max)
        output = terminal_codes.as_read(bytes(self._recent))
        if (launched := tracebacks.behind_launcher(output)) is not None:
            output, line = launched, printable(_last_line_of(launched), chars_max)
        exception = printable(tracebacks.last_exception(output[-EXCEPTION_CHARS:]), chars_max // 2)
        return line if exception in line else f"{exception}{GAP}{line}"[:chars_max]

    def close(self) -> None:
        """Close the file, and drop the callbacks. Their owners refer to this log, which would be a cycle."""
        self._end_burst()
        self.copy, self.on_note = lambda data: None, lambda text: None
        self.copy_announcement = self.skip = None
        if self._file is not None:
            self._file.close()

    def _keep_end(self, file: BinaryIO) -> BinaryIO:
        """Copy the end of a full log to a new file and continue there.

        A reader of the old file can still finish it.
        """
        file.seek(max(0, self._size - KEPT_BYTES))
        tail = file.read()
        place = self.path.with_suffix(".next")
        place.write_bytes(CUT + tail)
        following = place.open("a+b", buffering=0)
        place.replace(self.path)
        file.close()
        self._size = len(CUT) + len(tail)
        return following


class Logs:
    """All log files of a worker."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._directory = directory
        found = sorted(directory.glob("*.log"), key=lambda path: path.stat().st_mtime_ns)
        self._names = deque(path.name for path in found)
        """The names of the logs, oldest first, including those that have no file yet."""

    def open(self, work_id: str, token: int) -> ItemLog:
        """Begin an attempt's log, and delete the oldest ones beyond ``LOGS_MAX``."""
        name = f"{work_id}.{token}.log"
        self._names.append(name)
        while len(self._names) > LOGS_MAX:
            with contextlib.suppress(OSError):
                os.unlink(f"{self._directory}/{self._names.popleft()}")
        return ItemLog(self._directory / name)

    def path(self, work_id: str) -> Path | None:
        """The log of the item's latest attempt on this worker. Work ids are case-insensitive."""
        by_token: dict[int, Path] = {}
        for name in self._names:
            parts = LOG_NAME.match(name)
            if parts is not None and parts["work_id"].lower() == work_id.lower():
                by_token[int(parts["token"])] = self._directory / name
        if not by_token:
            return None
        if not (path := by_token[max(by_token)]).exists():
            with contextlib.suppress(OSError):
                path.touch()
        return path


def _last_line_of(output: str) -> str:
    return next(filter(None, map(str.strip, reversed(output.splitlines()))), "")


def printable(text: str, chars_max: int) -> str:
    """Text without control characters, cut to ``chars_max``."""
    return "".join(c if c.isprintable() else " " for c in text)[:chars_max]
