"""Plans with short, frequent faults, most of which hit during the recovery from another fault.

In a normal plan the cluster usually recovers between faults. In a dense plan a disk may be lost during a snapshot
transfer, or the power may fail during a membership change or the bootstrap.
"""

from __future__ import annotations

import random
from dataclasses import replace

from chaos.sim.plan import KINDS, NEEDS_PEERS, REPLACE_VOTER, RESIZE, WARM_UP_S, Fault, Plan

EVERY_S = (0.3, 0.7)
"""The choices for the mean time between faults."""
DURATION_FACTORS = (0.1, 0.3)
"""The choices for the factor by which a fault's normal duration is multiplied."""
DATA_LOSS_KINDS = ("wipe", "bit_flip", "lagging_majority", REPLACE_VOTER)
CRASH_KINDS = ("die_in_disk", "power_cut", "restart", "fail_sync")
GENERAL_KINDS = tuple(kind for kind in KINDS if kind not in ("clock_rate", RESIZE))
"""All fault kinds except two.

Overlapping clock rates would multiply to unrealistic values, and resizes are copied from the normal plan.
"""


def make_dense(plan: Plan, without: frozenset[str]) -> Plan:
    """Return the plan with more frequent snapshots and a dense fault schedule.

    The schedule mixes two kinds of data loss, one kind of crash, and four fault kinds of any type.
    """
    rng = random.Random(f"dense {plan.seed}")
    drawn = [*rng.sample(DATA_LOSS_KINDS, 2), rng.choice(CRASH_KINDS), *rng.sample(GENERAL_KINDS, 4)]
    kinds = [kind for kind in drawn if kind not in without and (plan.voters > 1 or kind not in NEEDS_PEERS)]
    plan = replace(plan, snapshot_entries=rng.choice((5, 20, 200)))
    faults, at_s, every_s = [], rng.choice((0.0, WARM_UP_S)), rng.choice(EVERY_S)
    while kinds and (at_s := at_s + rng.expovariate(1 / every_s)) < plan.fault_s:
        kind = rng.choice(kinds)
        fault = Fault(kind, round(at_s, 4), **KINDS[kind](rng, plan.voters))
        faults.append(replace(fault, for_s=round(fault.for_s * rng.choice(DURATION_FACTORS), 4)))
    faults += [fault for fault in plan.faults if fault.kind == RESIZE]
    return plan.with_faults(tuple(sorted(faults, key=lambda fault: fault.at_s)))
