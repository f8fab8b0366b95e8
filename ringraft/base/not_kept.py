"""Names the files that a job has made and that are not among its artifacts. Workers write this, and commands show it.

The list is itself an artifact, ``FILE_NAME``. Its entry repeats the largest rows under ``FIELD``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from ringraft.base.byte_sizes import format_bytes

FILE_NAME: Final = "ringraft-not-kept.txt"
FIELD: Final = "not_kept"


class NotKept(NamedTuple):
    """A file, or a directory if the name ends with a slash."""

    name: str
    size_bytes: int
    reason: str

    @property
    def text(self) -> str:
        return f"{self.name} ({format_bytes(self.size_bytes)}): {self.reason}"

    def as_json(self) -> dict[str, Any]:
        return {"name": self.name, "bytes": self.size_bytes, "reason": self.reason}


def rows_of(item: Mapping[str, Any]) -> list[NotKept]:
    """Return what an item's result lacks, or else what its unfinished attempts lack."""
    artifacts = item.get("artifacts") or item.get("partial_artifacts")
    rows = []
    for entry in artifacts if isinstance(artifacts, list) else ():
        listed = entry.get(FIELD) if isinstance(entry, dict) else None
        for row in listed if isinstance(listed, list) else ():
            match row:  # A worker may report any JSON value.
                case {"name": str(name), "bytes": int(size_bytes), "reason": str(reason)}:
                    rows.append(NotKept(name, size_bytes, reason))
    return rows
