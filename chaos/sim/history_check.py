"""Runs the history checkers on a finished simulation."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
from math import prod

from chaos.checkers import locks
from chaos.checkers.history import LOCK_VERBS, VERBS, History
from chaos.checkers.report import Report, report
from chaos.checkers.run_settings import RunSettings
from chaos.sim.context import WorldContext
from chaos.sim.plan import Plan
from chaos.sim.unreliable_workers import has_unreliable_workers

ROUNDING = 1.01
"""A safety factor on clock rates for rounding: leases are whole milliseconds and last at least a few hundred."""


def fastest_clock(plan: Plan) -> float:
    """Return an upper bound on the rate of any node's clock relative to true time."""
    rates_by_nodes: dict[tuple[int, ...], list[float]] = defaultdict(list)
    for fault in plan.faults:
        if fault.kind == "clock_rate":
            rates_by_nodes[fault.nodes].append(max(1.0, fault.args["rate"]))
    return max([1.0, *plan.clock_rates]) * max([1.0, *map(prod, rates_by_nodes.values())]) * ROUNDING


def check_history(world: WorldContext) -> Report:
    """Check the whole history. The cluster must be quiescent."""
    rate_max = fastest_clock(world.plan)
    run = RunSettings(
        retention_s=world.limits.retention_ms / 1000 / rate_max,
        key_grace_s=world.limits.key_grace_ms / 1000 / rate_max,
        gives_attempts_back=has_unreliable_workers(world.plan),
    )
    history = History(world.ops)
    # No client adds a loop's items. The monitors have checked them entry by entry.
    finals = [replace(one, items={}, archived={}) if world.plan.is_training else one for one in world.finals()]
    result = report(history.only(VERBS), finals, run, rate_max=rate_max, drained=True)
    return replace(result, violations=(*result.violations, *locks.check(history.only(LOCK_VERBS), rate_max)))
