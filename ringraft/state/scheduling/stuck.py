"""Explains why no worker takes the items of a shape."""

from __future__ import annotations

from ringraft.state.records import ShapeKey
from ringraft.state.scheduling.policy import eligible_workers, is_quarantined, unsatisfiable_because
from ringraft.state.tables import Tables


def why_waits(tables: Tables, needs: ShapeKey) -> str | None:
    """None if a worker can take them."""
    if (paused := tables.paused.get(needs[0])) is not None:
        return f"the work type {needs[0]} is paused" + (f": {paused.why}" if paused.why else "")
    if is_quarantined(tables, needs):
        return f"{needs[0]}/{needs[1]} is in quarantine until its game is fixed: {tables.faults[needs[:2]].error}"
    why = unsatisfiable_because(tables, needs)
    return why or (None if eligible_workers(tables, needs) else "every worker that can run them is down or drained")
