"""Whose match results do not count: those of distrusted workers, and of outliers.

The leader finds outliers in its results (``training/ratings/outliers.py``) and records them here, so that all voters,
the planners and the scheduler agree on them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ringraft.state.queue.decision import EntryContext, RecordId
from ringraft.state.training.records import OutlierRecord, TrainingTables

OUTLIERS_SINCE: Final = 8
OUTLIERS_MAX: Final = 1000
MATCH_TYPES: Final = ("evaluation", "tournament")
OUTLIER: Final = "outlier"
"""The reason why a worker gets no item of those types."""


def is_outlier(tables: TrainingTables, node_id: str) -> bool:
    """``node_id`` is in lower case."""
    record = tables.outliers.get(node_id)
    return record is not None and record.since_wall_ms is not None


def set_aside(tables: TrainingTables) -> dict[str, int]:
    """By lower-case node id: the time from which a worker's results do not count."""
    found = {name: one.since_wall_ms for name, one in tables.distrusts.items()}
    for name, one in tables.outliers.items():
        if one.since_wall_ms is not None:
            found[name] = min(found.get(name, one.since_wall_ms), one.since_wall_ms)
    return found


def with_record(tables: TrainingTables, record: OutlierRecord) -> Mapping[RecordId, OutlierRecord | None]:
    """Write a record, at the limit in place of the oldest one of a trusted worker. Empty if there is none."""
    name = record.node_id.lower()
    if name in tables.outliers or len(tables.outliers) < OUTLIERS_MAX:
        return {("outlier", name): record}
    trusted = [(one.wall_ms, other) for other, one in tables.outliers.items() if one.since_wall_ms is None]
    return {("outlier", min(trusted)[1]): None, ("outlier", name): record} if trusted else {}


def after_trust(tables: TrainingTables, node_id: str, at: EntryContext) -> Mapping[RecordId, OutlierRecord | None]:
    """Accept a worker's results so far. Otherwise the leader would find it again by the same ones."""
    return with_record(tables, OutlierRecord(node_id, at.wall_ms))
