"""The spool: reports stored on disk until the cluster acknowledges them.

Each report is a file named by a sequence number. It is fsynced before the attempt's directory is removed, so a kill at
any moment loses no result.
"""

from __future__ import annotations

import json
import logging
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ringraft.base.atomic_file import sync_directory, write_durably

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
        raise ValueError("not a report of version 1")


@dataclass(frozen=True, slots=True)
class Spooled:
    """A report and its file."""

    path: Path
    report: Report


class Spool:
    """The unacknowledged reports. The methods block on the disk, so call them in a thread."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._directory = directory
        self._held: dict[int, Spooled] = {}
        self._last = 0
        self._load()

    def __len__(self) -> int:
        return len(self._held)

    def __contains__(self, grant: tuple[str, int]) -> bool:
        """Whether the spool has a report for the lease (work_id, token)."""
        return any((s.report.work_id, s.report.token) == grant for s in self._held.values())

    def oldest_first(self) -> list[Spooled]:
        return [self._held[number] for number in sorted(self._held)]

    def put(self, report: Report) -> Spooled:
        """Store a report durably. If this raises OSError, the report is not stored."""
        number = self._last + 1
        path = self._directory / f"{number:016d}.json"
        write_durably(path, json.dumps(report.to_json(), allow_nan=False).encode())
        self._last = number
        spooled = Spooled(path, report)
        self._held[number] = spooled
        return spooled

    def replace(self, spooled: Spooled, report: Report) -> Spooled:
        """Replace a spooled report with ``report``."""
        write_durably(spooled.path, json.dumps(report.to_json(), allow_nan=False).encode())
        replaced = Spooled(spooled.path, report)
        self._held[int(spooled.path.stem)] = replaced
        return replaced

    def remove(self, spooled: Spooled) -> None:
        """Delete an acknowledged report. The deletion is not fsynced, so a crash may cause a duplicate delivery."""
        spooled.path.unlink(missing_ok=True)
        self._held.pop(int(spooled.path.stem), None)

    def _load(self) -> None:
        for leftover in self._directory.glob("*.tmp"):
            leftover.unlink()
        for path in sorted(self._directory.glob("*.json")):
            try:
                number = int(path.stem)
                report = Report.from_json(json.loads(path.read_bytes()))
            except ValueError as error:
                # Files are written atomically, so this is corruption. Keep the file for inspection.
                path.rename(path.with_suffix(".damaged"))
                logger.error("a spooled report is damaged action=spool_damaged file=%s error=%s", path.name, error)
                continue
            self._held[number] = Spooled(path, report)
            self._last = max(self._last, number)
        sync_directory(self._directory)
