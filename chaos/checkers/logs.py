"""Checks that an injected fault explains every error in a node's process log."""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from chaos.checkers.history import Violation

LINE = re.compile(r"^\d{4}-\d\d-\d\dT[\d:.]+Z? (?P<level>[A-Z]+) (?P<logger>\S+) (?P<message>.*)")
ERROR_LEVELS = ("ERROR", "CRITICAL")
TRACEBACK = "Traceback (most recent call last)"
LINES_SHOWN = 5
MESSAGE_CHARS_MAX = 2000

EXPECTED_BY_FAULT: Mapping[str, tuple[str, ...]] = {
    "disk": (
        "action=consensus_failed",
        "action=archive_failed",
        "action=snapshot_damaged",
        "database or disk is full",
        "disk I/O error",
        "OSError",
        "No space left on device",
        "Input/output error",
        "Read-only file system",
    ),
    "memory": ("MemoryError",),
}
"""The error texts that are expected while a fault of each kind affects the node."""


ALWAYS_EXPECTED = ("BaseSelectorEventLoop._accept_connection",)
"""Errors that are expected without a fault.

Before Python 3.12, asyncio calls accept once more on a listener that was closed in the same loop iteration.
"""


class FaultLog(NamedTuple):
    """The part of a node's log that was written while a fault affected the node."""

    kind: str
    """The kind of fault. Only the keys of ``EXPECTED_BY_FAULT`` explain errors."""
    begin: float
    """The byte offset in the log at which the part starts. ``end`` is a byte offset too."""
    end: float = math.inf


def check(node: str, lines: Iterable[bytes], fault_logs: Collection[FaultLog] = ()) -> list[Violation]:
    """Report ERROR and CRITICAL lines and bare tracebacks that no fault explains.

    Lines are matched to faults by byte offset, because clock faults make timestamps unreliable.
    """
    found = [
        entry
        for begin, end, entry in _entries(lines)
        if ((match := LINE.match(entry)) is None or match["level"] in ERROR_LEVELS)
        and not any(text in entry for text in _expected_texts(begin, end, fault_logs))
    ]
    return [
        Violation("unexplained_error", f"{node} logged an error that no fault explains: {entry[:MESSAGE_CHARS_MAX]}")
        for entry in found[:LINES_SHOWN]
    ]


def _expected_texts(begin: int, end: int, fault_logs: Collection[FaultLog]) -> Iterator[str]:
    yield from ALWAYS_EXPECTED
    for kind in {one.kind for one in fault_logs if one.begin < end and begin < one.end}:
        yield from EXPECTED_BY_FAULT.get(kind, ())


def _entries(lines: Iterable[bytes]) -> Iterator[tuple[int, int, str]]:
    """Yield (start offset, end offset, text) for each log record and each bare traceback, with continuation lines."""
    entry, begin, offset = "", 0, 0
    is_open = False
    for line in lines:
        text = line.decode("utf-8", "replace").rstrip()
        if LINE.match(text) is not None or text.startswith(TRACEBACK):
            if is_open:
                yield begin, offset, entry
            entry, begin, is_open = text, offset, True
        elif is_open:
            entry += "\n" + text
        offset += len(line)
    if is_open:
        yield begin, offset, entry
