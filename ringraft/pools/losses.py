"""Tells items why their machine has died, and decides when a suspect is cleared. It is pure.

``state/queue/decide/lost_machines.py`` says what a suspect is.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ringraft.pools.providers.base import Blame, Machine, Phase
from ringraft.state.commands import ClearSuspect, ExplainLoss
from ringraft.state.tables import Tables

DETECTION_MS: Final = 120_000
"""A lease that expired longer than this before its worker was found to be down had another cause."""
PROBATION_FACTOR, PROBATION_MS_MIN = 2, 600_000
"""A suspect is cleared when it has run this many times as long as its lost attempt, and at least this long."""


def explain_loss(tables: Tables, node_id: str, entry: Machine | None, why: str) -> Iterator[ExplainLoss]:
    """Yield the command for the items of a machine that is being deleted because of ``why``, if it has taken any down.

    ``entry`` is what the provider still says of it.
    """
    node = tables.nodes.get(node_id)
    if node is None or node.is_up:
        return
    if node.lost is None and node_id not in tables.indexes.leases:
        return
    # No program makes a machine vanish from the list, or its host from the provider's sight.
    is_taken_away = entry is None or entry.phase is Phase.SILENT or entry.blame is Blame.PROVIDER
    if entry is not None:
        if entry.phase is Phase.ENDING and not entry.detail:
            return  # Slurm names the cause once the job has ended.
        why = entry.detail or why
    yield ExplainLoss(node_id, why, is_taken_away, node.changed_wall_ms - DETECTION_MS)


def clear_suspects(tables: Tables) -> Iterator[ClearSuspect]:
    """Yield a command for each suspect that has outlasted its probation."""
    for node_id, load in tables.indexes.loads.items():
        for work_id in tables.indexes.leases.get(node_id, ()) if load.suspects else ():
            item = tables.items[work_id]
            grant, retries = item.grant, item.spec.retries
            if grant is None or grant.started_log_ms is None or retries is None or not retries.suspect_ms:
                continue
            renewed_log_ms = grant.expires_log_ms - grant.lease_ms
            if renewed_log_ms - grant.started_log_ms >= max(PROBATION_MS_MIN, PROBATION_FACTOR * retries.suspect_ms):
                yield ClearSuspect(work_id, grant.token)
