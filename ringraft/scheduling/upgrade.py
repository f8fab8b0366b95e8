"""What version 12 has left in the state, and a leader must undo after the upgrade."""

from __future__ import annotations

from collections.abc import Iterator

from ringraft.state.commands import FreeItem
from ringraft.state.tables import Tables


def free_kept_items(tables: Tables) -> Iterator[FreeItem]:
    """Open to all workers the trainings that are kept for one. The pass finds their trainers by itself."""
    for trainer, work_ids in sorted(tables.indexes.kept.items()):
        for work_id in sorted(work_ids):
            if tables.items[work_id].is_ready:
                yield FreeItem(work_id, trainer)
