"""Finds the machine that plays far fewer games for a dollar than the others of its pool. It is pure."""

from __future__ import annotations

from statistics import median
from typing import Final

from ringraft.pools.document import pool_of
from ringraft.scheduling.speeds import games_per_dollar
from ringraft.state.legacy.machines import was_replaced
from ringraft.state.pools.machines import RUNNING, machines_of
from ringraft.state.records import ACTIVE, MachineRecord, PoolRecord
from ringraft.state.tables import Tables

OTHERS_MIN: Final = 2
"""A machine is compared with at least this many that play the same kind of games."""
PROBATION_MS: Final = 1_800_000
"""A machine's first items also fill its caches, so it is judged only after this time."""
PAUSE_MS, DOUBLINGS_MAX = 3_600_000, 5
"""The time between two replacements. It doubles with each one that the pool still lists, as the next offer may be no
better."""


def poorest(tables: Tables, record: PoolRecord, now_ms: int) -> tuple[MachineRecord, str] | None:
    """The machine to give back now, and why. None while any machine of the pool is starting or leaving."""
    machines, part = machines_of(tables, record.name), pool_of(record.order).replace_below
    if not part or record.state != ACTIVE or record.hold or any(one.state != RUNNING for one in machines):
        return None
    earlier = [one.changed_wall_ms for one in record.ended if one.is_replaced or was_replaced(one.why)]
    if earlier and now_ms < max(earlier) + (PAUSE_MS << min(len(earlier) - 1, DOUBLINGS_MAX)):
        return None
    rates = {
        one.node_id: found for one in machines if (found := games_per_dollar(tables, one.node_id, one.price_micros))
    }
    # A trainer may be worth its price for its trainings.
    trainers = {one.trainer for one in tables.datasets.values()}
    for kind in sorted({rate.kind for rate in rates.values()}):
        alike = sorted((rate.games, name) for name, rate in rates.items() if rate.kind == kind)
        usual = median(games for games, _ in alike[1:]) if len(alike) > OTHERS_MIN else 0
        for games, name in alike:
            machine = tables.machines[name]
            if games < part * usual and now_ms - machine.changed_wall_ms >= PROBATION_MS and name not in trainers:
                why = f"it is replaced, because it plays {games:,.0f} games for a dollar"
                return machine, f"{why}, and the pool's other machines {usual:,.0f}"
    return None
