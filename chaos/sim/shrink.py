"""Finds the shortest fault schedule that still violates the same rule.

It uses delta debugging: omit halves, quarters and finally single faults, then shorten the remaining ones. Different
faults lead to a different execution, so a smaller schedule is kept only if it violates the same rule as the original.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

from chaos.sim.plan import Fault, Plan
from chaos.sim.world import World

AFTER_S = 1.0
"""A shrunk plan's fault phase ends at most this long after the violation."""
SHORTEST_S = 0.01


@dataclass(slots=True)
class ShrunkPlan:
    """The smallest failing plan that the search has found, its violation, and the number of runs so far."""

    plan: Plan
    rule: str
    message: str
    runs: int


def violation_of(plan: Plan) -> tuple[str, str, float] | None:
    """Run the plan and return (rule, description, time) of its violation, or None."""
    result = World(plan).run()
    if result.violation is None or result.violated_s is None:
        return None
    return result.violation.rule, result.violation.message, result.violated_s


def shrink(plan: Plan, *, runs_max: int, on_progress: Callable[[str], None] = lambda _line: None) -> ShrunkPlan | None:
    """Return the shortest plan found in ``runs_max`` runs, or None if ``plan`` has no violation."""
    first = violation_of(plan)
    if first is None:
        return None
    search = _Search(ShrunkPlan(plan, first[0], first[1], 1), runs_max, on_progress)
    search.cut_after(first[2])
    search.leave_out()
    search.shorten()
    search.leave_out()
    return search.best


class _Search:
    def __init__(self, best: ShrunkPlan, runs_max: int, on_progress: Callable[[str], None]) -> None:
        self.best = best
        self._runs_max = runs_max
        self._on_progress = on_progress

    def cut_after(self, violated_s: float) -> None:
        """Drop the faults after the violation, and end the fault phase soon after it."""
        faults = tuple(fault for fault in self.best.plan.faults if fault.at_s < violated_s)
        self._try(self.best.plan.with_faults(faults))
        if violated_s < self.best.plan.fault_s:
            self._try(replace(self.best.plan, fault_s=violated_s + AFTER_S))

    def leave_out(self) -> None:
        parts = 2
        while self.best.plan.faults and self._has_runs():
            faults = self.best.plan.faults
            size = math.ceil(len(faults) / parts)
            for start in range(0, len(faults), size):
                if self._try(self.best.plan.with_faults(faults[:start] + faults[start + size :])):
                    parts = max(2, parts - 1)
                    break
            else:
                if size == 1:
                    return
                parts = min(len(faults), 2 * parts)

    def shorten(self) -> None:
        for place in range(len(self.best.plan.faults)):
            for fault in _shorter(self.best.plan.faults[place]):
                faults = list(self.best.plan.faults)
                faults[place] = fault
                if not self._has_runs() or not self._try(self.best.plan.with_faults(tuple(faults))):
                    break

    def _has_runs(self) -> bool:
        return self.best.runs < self._runs_max

    def _try(self, plan: Plan) -> bool:
        if plan == self.best.plan or not self._has_runs():
            return False
        self.best.runs += 1
        found = violation_of(plan)
        if found is None or found[0] != self.best.rule:
            return False
        self.best = replace(self.best, plan=plan, message=found[1])
        self._on_progress(f"run {self.best.runs}: {len(plan.faults)} faults in {plan.fault_s:.1f} s")
        return True


def _shorter(fault: Fault) -> Iterator[Fault]:
    """Yield the fault with its duration repeatedly halved."""
    for_s = fault.for_s / 2
    while for_s > SHORTEST_S:
        yield replace(fault, for_s=round(for_s, 4))
        for_s /= 2
