"""Stores the output of executors: one file for each attempt, bounded in size and number."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import Final

from ringraft.worker.redaction import Redactor

LOG_BYTES_MAX: Final = 1 << 20
"""The size limit of one file. When it is reached the older half is dropped, because errors come last."""
LOGS_MAX: Final = 1000
CUT: Final = b"[... earlier output was dropped ...]\n"
HALF_BYTES: Final = len(CUT) + LOG_BYTES_MAX // 2
"""The offset at which new output continues in the file that replaces a full one."""
LOG_NAME: Final = re.compile(r"(?P<work_id>.+)\.(?P<token>\d+)\.log\Z")
TERMINAL_CODE: Final = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")
"""A colour or a cursor movement, as loggers and progress bars write them."""


class ItemLog:
    """The log file of a running attempt."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.redactor = Redactor()
        self.copy: Callable[[bytes], None] = lambda data: None
        """Gets all that is written, after redaction."""
        self._file = path.open("w+b", buffering=0)
        self._size = 0

    def __enter__(self) -> ItemLog:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def write(self, data: bytes) -> None:
        """Append ``data``, which must be far smaller than the size limit."""
        self._append(self.redactor.feed(data))

    def flush(self) -> None:
        """Append the output that the redactor holds back. Call it when the program has ended."""
        self._append(self.redactor.flush())

    def _append(self, data: bytes) -> None:
        if not data:
            return
        self.copy(data)
        if self._size + len(data) > LOG_BYTES_MAX:
            self._drop_older_half()
        self._file.write(data)
        self._size += len(data)

    def note(self, text: str) -> None:
        """Append a message from the worker."""
        self._append(f"{self.redactor.text(text)}\n".encode(errors="replace"))

    def last_line(self, chars_max: int) -> str:
        """The last non-empty line, with printable characters only."""
        self._file.seek(max(0, self._size - 4096))
        text = TERMINAL_CODE.sub("", self._file.read().decode("utf-8", "replace"))
        lines = [line.strip() for line in text.splitlines()]
        self._file.seek(self._size)
        return printable(next((line for line in reversed(lines) if line), ""), chars_max)

    def close(self) -> None:
        self._file.close()

    def _drop_older_half(self) -> None:
        """Continue in a new file, so that a reader of the full one can still read it to its end."""
        self._file.seek(max(0, self._size - LOG_BYTES_MAX // 2))
        tail = self._file.read()
        place = self.path.with_suffix(".next")
        following = place.open("w+b", buffering=0)
        following.write(CUT + tail)
        place.replace(self.path)
        self._file.close()
        self._file = following
        self._size = len(CUT) + len(tail)


class Logs:
    """All log files of a worker."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._directory = directory

    def open(self, work_id: str, token: int) -> ItemLog:
        """Create an attempt's log, and delete the oldest ones beyond ``LOGS_MAX``."""
        logs = sorted(self._directory.glob("*.log"), key=lambda path: path.stat().st_mtime_ns)
        for path in logs[: max(0, len(logs) - LOGS_MAX + 1)]:
            path.unlink(missing_ok=True)
        return ItemLog(self._directory / f"{work_id}.{token}.log")

    def path(self, work_id: str) -> Path | None:
        """The log of the item's latest attempt on this worker. Work ids are case-insensitive."""
        found: dict[int, Path] = {}
        for path in self._directory.glob("*.log"):
            name = LOG_NAME.match(path.name)
            if name is not None and name["work_id"].lower() == work_id.lower():
                found[int(name["token"])] = path
        return found[max(found)] if found else None


def printable(text: str, chars_max: int) -> str:
    """Text without control characters, cut to ``chars_max``."""
    return "".join(c if c.isprintable() else " " for c in text)[:chars_max]
