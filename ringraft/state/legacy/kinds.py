"""Version 9: only self-play became a new kind of run with other parameters or code (``training.runs``)."""

from __future__ import annotations

from ringraft.state.training.records import TrainingTables

EVERY_STAGE_SINCE = 10


def ignores_changes(tables: TrainingTables) -> bool:
    """Return whether all trainings of a run are of one kind, as are all matches between the same sorts of players."""
    return tables.version < EVERY_STAGE_SINCE
