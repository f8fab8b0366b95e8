"""Scheduling while the voters still agree on version 12, whose ``apply`` chooses the items of a claim itself.

It cannot stop engines. So the plan does that as usual, and steers the claims with that version's hints.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from ringraft.scheduling.plan import Plan
from ringraft.scheduling.room import Length
from ringraft.scheduling.snapshot import Snapshot
from ringraft.state.commands import Claim, FreeItem
from ringraft.state.queue.decide.copies import COPIES_SINCE
from ringraft.state.queue.scheduling.kept import is_well
from ringraft.state.records import SCHEDULER_SINCE
from ringraft.state.tables import Tables

KEPT_MS_MAX: Final = 120_000
"""How long a training waits for its trainer: two reports of an engine."""


def has_engines(tables: Tables) -> bool:
    return any(game.is_continuous for game in tables.games.values())


def with_hints(claim: Claim, snapshot: Snapshot, chosen: Plan) -> Claim:
    """Return the claim that starts no other engine than the plan's first."""
    engines = [queue for queue in snapshot.queues.values() if queue.kind.length is Length.ENGINE]
    skipped = [queue.key for queue in engines if queue not in chosen.starts[:1]]
    return replace(
        claim,
        max_items=1,
        skipped_campaigns=tuple(sorted(key.campaign for key in skipped if key.campaign)),
        skipped_variants=tuple(sorted({key.shape.variant for key in skipped if not key.campaign} - _variants(chosen))),
    )


def _variants(chosen: Plan) -> set[str]:
    return {queue.key.shape.variant for queue in chosen.starts[:1] if queue.kind.length is Length.ENGINE}


def free_kept_items(tables: Tables, log_ms: int) -> Iterator[FreeItem]:
    """Open to all workers the trainings that are kept for one. From version 13 on, ``affinity`` takes over."""
    for trainer, work_ids in sorted(tables.indexes.kept.items()) if tables.version >= COPIES_SINCE else ():
        for item in (tables.items[work_id] for work_id in sorted(work_ids)):
            assert item.spec.retries is not None
            is_over = tables.version >= SCHEDULER_SINCE or log_ms - item.spec.retries.since_log_ms >= KEPT_MS_MAX
            if item.is_ready and (is_over or not is_well(tables, item.spec.shape, trainer)):
                yield FreeItem(item.spec.id, trainer)
