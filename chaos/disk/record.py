"""The counters of a disk test, and the results file, which has one line per run."""

from __future__ import annotations

import json
import sys
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from chaos.machine import commit

VIOLATIONS_KEPT = 3


@dataclass(slots=True)
class Results:
    """The counters and violations of one disk test."""

    faults: int = 0
    """The number of injected faults."""
    kinds: dict[str, int] = field(default_factory=dict)
    acknowledged: int = 0
    lost: int = 0
    """Acknowledged writes that were missing."""
    violations: list[str] = field(default_factory=list)

    def count(self, kind: str) -> None:
        """Count one event of this kind, such as ``killed at fsync``."""
        self.kinds[kind] = self.kinds.get(kind, 0) + 1

    def verdict(self, took_s: float) -> str:
        """Return a one-line summary."""
        kinds = ", ".join(f"{kind} {count}" for kind, count in sorted(self.kinds.items()))
        return (
            f"{'FAILED' if self.violations else 'passed'}: {self.faults} faults ({kinds}), acknowledged "
            f"{self.acknowledged}, lost {self.lost}, violations {len(self.violations)}, took {took_s:.0f} s"
        )


def append_results(path: Path | None, what: str, results: Results, **more: Any) -> None:
    """Append a run's name, time, commit, command and figures to the results file."""
    if path is None:
        return
    line = {
        "what": what,
        "at": datetime.now(UTC).isoformat(timespec="seconds"),
        "commit": commit(),
        "command": " ".join(["python -m", what, *sys.argv[1:]]),
        **more,
        "strikes": results.faults,
        "kinds": results.kinds,
        "acknowledged": results.acknowledged,
        "lost": results.lost,
        "violations": len(results.violations),
        "first_violations": results.violations[:VIOLATIONS_KEPT],
    }
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a", encoding="utf-8") as file:
        file.write(json.dumps(line) + "\n")
