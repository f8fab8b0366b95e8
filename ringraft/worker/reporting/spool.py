"""The spool: reports stored on disk until the cluster acknowledges them.

A segment is a file named by the sequence number of its first report, with one JSON line for each report. It is deleted
when all its reports are acknowledged. A report survives a kill of the worker as soon as it is appended, and a power
cut once its segment is synced. The reports of short items share segments and syncs. Any other report has a segment to
itself, which is also the format of earlier releases.

Acknowledgements are not recorded, so a crash may deliver a report twice. The fencing token makes that harmless.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import logging
import os
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ringraft.base.atomic_file import sync_directory

logger = logging.getLogger(__name__)

REPORTS_MAX: Final = 10_000
"""The spool's capacity. A worker stops claiming before it would exceed this."""
VERBS: Final = frozenset({"complete", "fail", "release"})


@dataclass(frozen=True, slots=True)
class Report:
    """The outcome of one attempt: a ``/work/…`` verb and its body. ``at_wall_ms`` is informational."""

    verb: str
    work_id: str
    token: int
    body: dict[str, Any]
    """The verb's fields other than ``work_id`` and ``token``."""
    at_wall_ms: int
    trace: str = ""
    """The trace context to send the report with, if the item is traced."""

    def request(self) -> dict[str, Any]:
        """The body of ``POST /work/{verb}``."""
        return {"work_id": self.work_id, "token": self.token, **self.body}

    def to_json(self) -> dict[str, Any]:
        """The on-disk format."""
        return {
            "version": 1,
            "verb": self.verb,
            "work_id": self.work_id,
            "token": self.token,
            "body": self.body,
            "at_wall_ms": self.at_wall_ms,
            **({"trace": self.trace} if self.trace else {}),
        }

    @classmethod
    def from_json(cls, value: Any) -> Report:
        """Parse the on-disk format. Raises ValueError."""
        match value:
            case {
                "version": 1,
                "verb": str(verb),
                "work_id": str(work_id),
                "token": int(token),
                "body": dict(body),
                "at_wall_ms": int(at_wall_ms),
            } if verb in VERBS:
                return cls(verb, work_id, token, body, at_wall_ms, str(value.get("trace", "")))
        raise ValueError("the data is not a report in version 1 of the spool format")


@dataclass(frozen=True, slots=True)
class Spooled:
    """An undelivered report, and where it is stored on disk."""

    number: int
    segment: Path | None
    """None for a report that the disk did not take."""
    size_bytes: int
    report: Report


class Spool:
    """Stores reports on disk until the cluster acknowledges them.

    Only ``sync`` and the constructor wait for the disk.
    """

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._directory = directory
        self._held: dict[int, Spooled] = {}
        self._counts: Counter[Path] = Counter()
        """The number of unacknowledged reports in each segment."""
        self._unsynced: set[Path] = set()
        self._open: tuple[Path, int] | None = None
        """The segment that reports are appended to, and its descriptor."""
        self._last = 0
        self._load()

    def __len__(self) -> int:
        return len(self._held)

    def __contains__(self, grant: tuple[str, int]) -> bool:
        """Whether the spool has a report for the lease (work_id, token)."""
        return any((s.report.work_id, s.report.token) == grant for s in self._held.values())

    def oldest_first(self) -> list[Spooled]:
        return list(self._held.values())

    def put(self, report: Report) -> Spooled:
        """Append a report. If this raises OSError, the report is not stored."""
        line = json.dumps(report.to_json(), allow_nan=False).encode() + b"\n"
        self._last += 1
        if self._open is None:
            path = self._directory / f"{self._last:016d}.json"
            self._open = path, os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND, 0o600)
        segment, descriptor = self._open
        written = 0
        try:
            while written < len(line):
                written += os.write(descriptor, line[written:])
        except OSError:
            with contextlib.suppress(OSError):
                os.ftruncate(descriptor, os.fstat(descriptor).st_size - written)
            self.end_segment()
            if not self._counts[segment]:
                segment.unlink(missing_ok=True)
            raise
        self._unsynced.add(segment)
        return self._add(self._last, segment, len(line), report)

    def put_in_memory(self, report: Report) -> Spooled:
        """Hold a report that ``put`` has failed to store. A crash loses it, and its item then runs again."""
        self._last += 1
        spooled = self._held[self._last] = Spooled(self._last, None, len(json.dumps(report.to_json())), report)
        return spooled

    def end_segment(self) -> None:
        """Close the spool file that is being appended to. The next report starts a new one."""
        if self._open is not None:
            descriptor, self._open = self._open[1], None
            os.close(descriptor)

    def take_unsynced(self) -> set[Path]:
        """Return and forget the spool files that have changed since the last call, for ``sync``."""
        segments, self._unsynced = self._unsynced, set()
        return segments

    def sync(self, segments: Iterable[Path]) -> None:
        """Fsync these spool files. Call it in a thread. Raises OSError."""
        for segment in segments:
            with contextlib.suppress(FileNotFoundError), segment.open("rb") as file:
                os.fsync(file.fileno())
        sync_directory(self._directory)

    def replace(self, spooled: Spooled, report: Report) -> None:
        """Replace a report that the cluster refused with a corrected one, in memory only.

        After a restart the worker sends the original, which is refused and replaced again.
        """
        self._held[spooled.number] = dataclasses.replace(spooled, report=report)

    def remove(self, spooled: Spooled) -> None:
        """Forget an acknowledged report, and delete its spool file if no other report is left in it."""
        segment = spooled.segment
        del self._held[spooled.number]
        if segment is None:
            return
        self._counts[segment] -= 1
        if not self._counts[segment]:
            del self._counts[segment]
            self._unsynced.discard(segment)
            if self._open is not None and self._open[0] == segment:
                self.end_segment()
            segment.unlink(missing_ok=True)

    def _add(self, number: int, segment: Path, size_bytes: int, report: Report) -> Spooled:
        spooled = self._held[number] = Spooled(number, segment, size_bytes, report)
        self._counts[segment] += 1
        return spooled

    def _load(self) -> None:
        for leftover in self._directory.glob("*.tmp"):
            leftover.unlink()
        for path in sorted(self._directory.glob("*.json")):
            data, fault = path.read_bytes(), None
            for line in data.splitlines() or [b""]:
                try:
                    number = max(self._last + 1, int(path.stem))
                    self._add(number, path, len(line), Report.from_json(json.loads(line)))
                    self._last = number
                except ValueError as error:
                    fault = error
            if fault is not None:
                # A power cut or corruption. The intact reports are delivered, and a copy is kept for inspection.
                logger.error("a spooled report is damaged action=spool_damaged file=%s error=%s", path.name, fault)
                if not self._counts[path]:
                    path.rename(path.with_suffix(".damaged"))
                    continue
                with contextlib.suppress(OSError):
                    path.with_suffix(".damaged").write_bytes(data)
        self.sync(self._counts)
