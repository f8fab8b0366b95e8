"""A node's key metrics of the last hours, saved on disk, so that a newly opened dashboard can show the past."""

from __future__ import annotations

import asyncio
import json
import logging
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from ringraft.base.atomic_file import write_durably
from ringraft.base.clock import Clock
from ringraft.responses.cluster import MetricsHistory
from ringraft.state.model import LEASED, WorkState
from ringraft.telemetry.metrics import Snapshot

log = logging.getLogger(__name__)

HISTORY_FILE: Final = "metrics.json"
SAMPLE_S: Final = 10.0
GAP_S: Final = 3 * SAMPLE_S
"""A longer time between two samples is a gap in the history."""
ROWS_MAX: Final = 2160
"""The number of samples kept: six hours."""
WRITE_EVERY: Final = 6
"""Samples between two writes of the file. A crash loses the last minute."""

FIELDS: Final = (
    "at_s", "waiting", "leased", "completed_per_minute", "failed_per_minute", "oldest_age_s", "workers_alive", "term",
    "applied_index", "is_leader", "loop_lag_s",
)  # fmt: skip
"""The columns of a row. ``at_s`` is Unix time. A value that this node does not know is None."""


class History:
    """A node's recent samples of its key metrics: one row of ``FIELDS`` per sample, oldest first."""

    def __init__(
        self, path: Path, snapshot: Callable[[], Snapshot], rates: Callable[[], Mapping[str, float]], clock: Clock
    ) -> None:
        self._path = path
        self._snapshot = snapshot
        self._rates = rates
        self._clock = clock
        self._rows: deque[list[Any]] = deque(maxlen=ROWS_MAX)
        self._sample_count = 0

    async def sample(self) -> None:
        """Add a row, and periodically write the file. Raises OSError if it cannot be written."""
        if self._sample_count == 0:
            self._rows.extend(await asyncio.to_thread(self._read))
        snapshot, at_s = self._snapshot(), self._clock.wall_ms() / 1000
        if self._sample_count == 0 or at_s - self._rows[-1][0] > GAP_S:
            # The node has not watched the queue, and may not have caught up. Charts leave a gap at such a row.
            snapshot = replace(snapshot, work=None)
        self._rows.append(row_of(snapshot, self._rates(), at_s))
        self._sample_count += 1
        if self._sample_count % WRITE_EVERY == 0:
            rows = list(self._rows)
            await asyncio.to_thread(lambda: write_durably(self._path, json.dumps(view(rows)).encode()))

    def since(self, at_s: float) -> MetricsHistory:
        """Return the metric samples from the time ``at_s`` on, as ``{every_s, fields, rows}``."""
        return view([row for row in self._rows if row[0] >= at_s])

    def _read(self) -> list[list[Any]]:
        """Load the rows of an earlier run. A file in another format is ignored."""
        if not self._path.exists():
            return []
        try:
            stored = json.loads(self._path.read_bytes())
            rows = [list(row) for row in stored["rows"] if len(row) == len(FIELDS) and isinstance(row[0], int | float)]
            return rows if stored["fields"] == list(FIELDS) else []
        except (OSError, ValueError, KeyError, TypeError) as fault:
            log.warning(
                "ignoring the unreadable metrics history action=history_unread file=%s fault=%r", self._path, fault
            )
            return []


def view(rows: list[list[Any]]) -> MetricsHistory:
    """Wrap the rows in the format that the history file and ``/metrics/history`` use."""
    return {"every_s": SAMPLE_S, "fields": list(FIELDS), "rows": rows}


def row_of(snapshot: Snapshot, rates: Mapping[str, float], at_s: float) -> list[Any]:
    """Build the row for one sample."""
    states = snapshot.work["by_status"] if snapshot.work is not None else None
    row: dict[str, Any] = dict.fromkeys(FIELDS)
    row |= {"at_s": round(at_s, 1), "workers_alive": snapshot.workers.get("alive", 0)}
    row["loop_lag_s"] = round(snapshot.gauges.get("loop_lag_seconds", 0.0), 3)
    if states is not None and snapshot.work is not None:
        row["waiting"] = states[WorkState.PENDING.value] + states[WorkState.BLOCKED.value]
        row["leased"] = sum(states[state.value] for state in LEASED)
        row["oldest_age_s"] = snapshot.work["oldest_pending_age_s"]
        row["completed_per_minute"] = rates.get("completed_per_minute", 0)
        row["failed_per_minute"] = rates.get("failed_per_minute", 0)
    if snapshot.status is not None:
        row["term"], row["applied_index"] = snapshot.status.epoch.number, snapshot.status.applied_index
        row["is_leader"] = snapshot.status.role.value == "leader"
    return [row[name] for name in FIELDS]
