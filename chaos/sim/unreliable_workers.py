"""Registers the workers of some runs, breaks one, and saves checkpoints, so that the rules for retries apply."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.sim.plan import Plan
from ringraft.state import commands as ops
from ringraft.state.model import RUNNING
from ringraft.state.tables import Tables

BROKEN_WORKER = "w0"
"""It fails every item while items are being submitted."""


def has_unreliable_workers(plan: Plan) -> bool:
    """True for a quarter of the runs. The checkers of the others can then count attempts exactly."""
    return plan.seed % 4 == 3 and plan.workers > 1


def operator_commands(plan: Plan, tables: Tables) -> Iterator[ops.Op]:
    """What real workers would have sent by now, and the simulated ones do not."""
    for name in (f"w{number}" for number in range(plan.workers)):
        if name not in tables.nodes:
            yield ops.RegisterNode(name, 1, ("worker",), None, b"", (), "")
        for work_id in sorted(tables.indexes.leases.get(name, ())):
            item = tables.items[work_id]
            if item.state is RUNNING and item.grant is not None and item.checkpoint is None:
                yield ops.SaveCheckpoint(work_id, item.grant.token, 1, (bytes(32),), 1)
