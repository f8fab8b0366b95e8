"""Reads pools: their machines, their labels and what they have spent.

Money is in millionths of a dollar. A machine counts at its highest known price, from its request until the provider's
list has confirmed its end. So the spend is at least what the provider bills for machines and disks. The files that
a machine's worker reports are added, if its offer had prices for traffic.
"""

from __future__ import annotations

import hashlib
from typing import Final

from ringraft.state.matching import unpack_map
from ringraft.state.model import Traffic, traffic_sum
from ringraft.state.pools.records import MachineRecord, PoolRecord, PoolTables

MICROS: Final = 1_000_000
HOUR_MS: Final = 3_600_000

REMOVING: Final = "REMOVING"
"""A pool's third state, after ``ACTIVE`` and ``PAUSED``. The record goes with its last machine."""

MOVED, RIVAL = "moved", "rival"
"""Why a pool is held. The voters have all moved, so any machine may be the original's; or machines keep appearing that
this cluster did not ask for, so those without a record may be another's."""

REQUESTED, QUEUED, BOOTING, RUNNING = "requested", "queued", "booting", "running"
DRAINING, DELETING, ENDED, REFUSED = "draining", "deleting", "ended", "refused"
MACHINE_STATES: Final = (REQUESTED, QUEUED, BOOTING, RUNNING, DRAINING, DELETING, ENDED, REFUSED)
"""A machine only moves forward in this list. ``REFUSED`` means that the provider certainly made none."""
STARTING: Final = (REQUESTED, QUEUED, BOOTING)
LEAVING: Final = (DRAINING, DELETING)


def machines_of(tables: PoolTables, pool: str) -> list[MachineRecord]:
    """The pool's machines that have not ended, oldest first."""
    found = (one for one in tables.machines.values() if one.pool == pool)
    return sorted(found, key=lambda one: (one.requested_wall_ms, one.node_id))


def is_given_back(tables: PoolTables, node_id: str) -> bool:
    """Whether a node is a pool's machine that is being deleted, or was. Its silence is no failure."""
    name = node_id.lower()
    if (machine := tables.machines.get(name)) is not None:
        return machine.state == DELETING
    node = tables.nodes.get(name)
    labels = unpack_map(node.capabilities).get("labels") if node is not None else None
    return labels is not None and labels.get("pool") == name.rpartition("-")[0]


def cost_of(machine: MachineRecord, wall_ms: int) -> int:
    """What a machine has cost until ``wall_ms``, or until its end. Rounded up."""
    if machine.state == REFUSED:
        return 0
    until_ms = machine.changed_wall_ms if machine.state == ENDED else wall_ms
    rent = -(-machine.price_micros * max(0, until_ms - machine.requested_wall_ms) // HOUR_MS)
    return rent + -(-machine.traffic.billionths // 1000)


def traffic_of(tables: PoolTables, pool: PoolRecord) -> Traffic:
    return traffic_sum(pool.traffic, *(one.traffic for one in tables.machines.values() if one.pool == pool.name))


def spend_of(tables: PoolTables, pool: PoolRecord, wall_ms: int) -> int:
    return pool.spent_micros + sum(cost_of(one, wall_ms) for one in tables.machines.values() if one.pool == pool.name)


def is_spent(tables: PoolTables, pool: PoolRecord, wall_ms: int) -> bool:
    return pool.order.budget_micros is not None and spend_of(tables, pool, wall_ms) >= pool.order.budget_micros


def label_prefix_of(formation_id: str) -> str:
    return f"rr-{hashlib.sha256(formation_id.encode()).hexdigest()[:10]}-"


def label_prefix(tables: PoolTables) -> str:
    """How the labels of this cluster's machines start. It outlasts a recovery, which changes the formation id."""
    kept = min((one.label_prefix for one in tables.pools.values()), default="")
    return kept or label_prefix_of(tables.formation_id)
