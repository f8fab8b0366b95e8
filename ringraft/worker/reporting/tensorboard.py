"""Finds the TensorBoard event files that a program writes, and follows their scalars as points of its metrics.

A program without any may have Lightning's CSV log instead, which the same search finds.

The program decides what is in its directories, so the time and memory that they can cost are bounded. Events from
before its start came with the bundle, a checkpoint or the previous item of a warm process, and are left out.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import BinaryIO, Final

from ringraft.data.output import POINT_BYTES_MAX
from ringraft.data.store import NoSuchFile, open_plain
from ringraft.worker.reporting import lightning_csv
from ringraft.worker.reporting.event_format import (
    FOOTER_BYTES,
    HEADER_BYTES,
    Event,
    checksum,
    find_record,
    parse_event,
    record_length,
)

FILE_NAME: Final = re.compile(r"tfevents\.?([0-9]{0,10})")
"""Writers add the second in which they created the file."""
SKIPPED_DIRECTORIES: Final = frozenset({".git", ".venv", "__pycache__", "node_modules", "site-packages"})
SEARCH_ENTRIES_MIN: Final = 2000
SEARCH_ENTRIES_MAX: Final = 50_000
"""A search looks at more entries the longer the program has run, up to this many after a second."""
DIRECTORY_ENTRIES_MAX: Final = 5000
"""So that one directory of games does not use up the search."""
QUICK_ENTRIES_MAX: Final = 32
"""A search of so many entries may run on the event loop. It saves a short item a thread."""
SEARCH_SHARE: Final = 0.02
"""Searches take at most this share of the time."""
FILES_MAX: Final = 256
TAGS_MAX: Final = 1000
TAG_CHARS_MAX: Final = 200
RECORD_BYTES_MAX: Final = 64 << 10
"""A larger record holds an image or a graph, and is skipped unread."""
WINDOW_BYTES: Final = 256 << 10
"""How far a record is searched for after damage, and how much is read of the end of a file that is too long."""
DAMAGED_RECORDS_MAX: Final = 100
READ_S: Final = 0.2
LAST_READ_S: Final = 5.0
"""The CPU time of one read while the program runs, and of the one after its exit."""

Point = dict[str, float]


@dataclass(slots=True)
class _File:
    path: Path
    since_s: float
    """Older events are not this attempt's."""
    offset: int = 0
    damaged: int = 0
    point: Point = field(default_factory=dict)
    """The scalars of the newest step, of which more may follow."""
    point_bytes: int = 0


class EventFiles:
    """Follows the event files below some directories. ``read`` blocks, and must not be called concurrently."""

    def __init__(self, roots: Sequence[Path], uid: int | None, started_s: float) -> None:
        """``started_s`` is the Unix time just before the program started."""
        self._roots, self._uid, self._started_s = roots, uid, started_s
        self._files: dict[str, _File] = {}
        self._csv_logs: dict[str, lightning_csv.CsvLog] = {}
        self._names: dict[tuple[Path, str], str] = {}
        self._taken = {"step"}
        self._search_at_s = 0.0
        self.first_error: str | None = None

    @property
    def has_files(self) -> bool:
        return bool(self._files or self._csv_logs)

    def may_have_data(self) -> bool:
        """Whether ``read`` could find anything. Quick enough for the event loop."""
        entries = list(islice(self._entries(), QUICK_ENTRIES_MAX))
        has_logs = any(FILE_NAME.search(entry.name) or lightning_csv.PATH.search(entry.path) for entry in entries)
        return has_logs or len(entries) == QUICK_ENTRIES_MAX

    def read(self, *, is_last: bool) -> Iterator[Point]:
        """Yield the new points: the scalars of one step in one file, and ``step``."""
        if is_last or time.monotonic() >= self._search_at_s:
            self._search()
        until_s = time.thread_time() + (LAST_READ_S if is_last else READ_S)
        if not self._files:
            yield from self._read_csv_logs(until_s)
        for place, followed in enumerate(self._files.values()):
            offset, share_s = followed.offset, (until_s - time.thread_time()) / (len(self._files) - place)
            try:
                with open_plain(followed.path, self._uid) as file:
                    yield from self._read_file(followed, file, max(share_s, 0.001), is_last=is_last)
            except (NoSuchFile, OSError) as error:
                if os.path.lexists(followed.path):
                    self._note(followed, f"cannot be read: {error}")
            if followed.point and (is_last or followed.offset == offset):
                yield _take_point(followed)

    def _read_csv_logs(self, until_s: float) -> Iterator[Point]:
        for path, log in self._csv_logs.items():
            with contextlib.suppress(NoSuchFile, OSError), open_plain(Path(path), self._uid) as file:
                for point in log.read(file):
                    yield point
                    if time.thread_time() >= until_s:
                        return

    def _entries(self) -> Iterator[os.DirEntry[str]]:
        """Breadth first. Links are not followed."""
        pending = deque(map(str, self._roots))
        while pending:
            try:
                with os.scandir(pending.popleft()) as entries:
                    for entry in islice(entries, DIRECTORY_ENTRIES_MAX):
                        if entry.is_dir(follow_symlinks=False) and entry.name not in SKIPPED_DIRECTORIES:
                            pending.append(entry.path)
                        yield entry
            except OSError:
                continue

    def _search(self) -> None:
        start_s, files = time.thread_time(), []
        entries_max = max(SEARCH_ENTRIES_MIN, int(min(1.0, time.time() - self._started_s) * SEARCH_ENTRIES_MAX))
        for entry in islice(self._entries(), entries_max):
            if entry.path not in self._files and (match := FILE_NAME.search(entry.name)) and self._is_written(entry):
                is_own = int(match[1] or 0) > self._started_s
                files.append(_File(Path(entry.path), 0.0 if is_own else self._started_s))
            elif lightning_csv.PATH.search(entry.path) and len(self._csv_logs) < FILES_MAX and self._is_written(entry):
                self._csv_logs.setdefault(entry.path, lightning_csv.CsvLog())
        for followed in sorted(files, key=lambda one: one.path):
            if len(self._files) < FILES_MAX:
                self._files[str(followed.path)] = followed
            else:
                self._note(followed, f"is ignored: an attempt has at most {FILES_MAX} event files")
        self._search_at_s = time.monotonic() + (time.thread_time() - start_s) / SEARCH_SHARE

    def _is_written(self, entry: os.DirEntry[str]) -> bool:
        """Modification times come from a coarse clock, which is up to a tick behind."""
        try:
            return entry.is_file(follow_symlinks=False) and entry.stat().st_mtime > self._started_s - 1
        except OSError:
            return False

    def _read_file(self, followed: _File, file: BinaryIO, cpu_s: float, *, is_last: bool) -> Iterator[Point]:
        size, until_s = os.fstat(file.fileno()).st_size, time.thread_time() + cpu_s
        if followed.since_s and not followed.offset:
            followed.offset = _offset_before(file, size, followed.since_s)
        for event in self._events(followed, file, size):
            if event.wall_s >= followed.since_s:
                yield from self._add(followed, event)
            if time.thread_time() < until_s:
                continue
            if not is_last:
                return
            if (tail := size - WINDOW_BYTES) > followed.offset:
                self._note(followed, f"is too long: {tail - followed.offset} bytes before its end are skipped")
                followed.offset = _record_after(file, tail) or size

    def _events(self, followed: _File, file: BinaryIO, size: int) -> Iterator[Event]:
        """Yield an event for each record, an empty one if it is skipped. A record that is cut short is waited for."""
        while followed.offset + HEADER_BYTES <= size and followed.damaged < DAMAGED_RECORDS_MAX:
            start, event = followed.offset, Event(0.0, 0, [])
            try:
                end, event = _read_record(file, start, size)
            except EOFError:
                return
            except ValueError:
                followed.damaged += 1
                self._note(followed, f"is damaged at byte {start}; what cannot be read is skipped")
                end = _record_after(file, start + 1) or min(size, start + WINDOW_BYTES)
            followed.offset = end
            yield event

    def _add(self, followed: _File, event: Event) -> Iterator[Point]:
        for tag, value in event.scalars:
            # Lightning writes this placeholder for the table of hyperparameters.
            if (tag, value) == ("hp_metric", -1) or (name := self._name(followed, tag[:TAG_CHARS_MAX])) is None:
                continue
            is_full = followed.point_bytes > POINT_BYTES_MAX // 2
            if followed.point and (followed.point["step"] != event.step or name in followed.point or is_full):
                yield _take_point(followed)
            followed.point.setdefault("step", event.step)
            followed.point[name] = value
            followed.point_bytes += len(name.encode("unicode_escape")) * 2 + 30

    def _name(self, followed: _File, tag: str) -> str | None:
        """A tag keeps its name in the first directory that has it. Keras's second is ``validation/epoch_loss``.

        ``add_scalars("loss", {"train": …})`` writes the tag ``loss`` into a directory that then names it:
        ``loss_train`` with PyTorch, and ``loss/train`` with tensorboardX.
        """
        directory = followed.path.parent
        if (name := self._names.get((directory, tag))) is not None:
            return name
        if len(self._names) >= TAGS_MAX:
            self._note(followed, f"has tags that are ignored: an attempt has at most {TAGS_MAX}")
            return None
        parents = list(directory.parts)
        name = parents.pop() if directory.name.startswith(f"{tag.replace('/', '_')}_") else tag
        if str(directory.parent).endswith(f"/{tag}"):
            name = f"{tag}/{parents.pop()}"
        while name in self._taken and parents:
            name = f"{parents.pop()}/{name}"
        self._taken.add(name)
        self._names[directory, tag] = name
        return name

    def _note(self, followed: _File, fault: str) -> None:
        self.first_error = self.first_error or f"the TensorBoard file {followed.path.name} {fault}"


def _take_point(followed: _File) -> Point:
    point, followed.point, followed.point_bytes = followed.point, {}, 0
    return point


def _read_record(file: BinaryIO, start: int, size: int) -> tuple[int, Event]:
    """The end and the event of a record. Raises EOFError if it is incomplete, and ValueError if it is damaged."""
    file.seek(start)
    if (length := record_length(file.read(HEADER_BYTES))) is None:
        raise ValueError("the header's checksum is wrong")
    if (end := start + HEADER_BYTES + length + FOOTER_BYTES) > size:
        raise EOFError
    if length > RECORD_BYTES_MAX:
        return end, Event(0.0, 0, [])
    event = parse_event(data := file.read(length))
    if event.scalars and checksum(data) != file.read(FOOTER_BYTES):
        raise ValueError("the checksum is wrong")
    return end, event


def _record_after(file: BinaryIO, offset: int) -> int | None:
    file.seek(offset)
    found = find_record(file.read(WINDOW_BYTES))
    return None if found is None else offset + found


def _offset_before(file: BinaryIO, size: int, wall_s: float) -> int:
    """The offset of a record shortly before the first one of that time, by bisection."""
    low, high = 0, size
    while high - low > RECORD_BYTES_MAX:
        start = _record_after(file, middle := (low + high) // 2)
        try:
            if start is not None and 0 < _read_record(file, start, size)[1].wall_s < wall_s:
                low = start
                continue
        except (EOFError, ValueError):
            pass
        high = middle
    return low
