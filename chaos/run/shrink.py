"""Finds the shortest fault schedule that still violates the same rule on real processes.

Timing is not reproducible, so a schedule counts as clean only after several runs. A shorter schedule is kept only if it
violates the same rule as the original.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable
from dataclasses import dataclass, replace

from chaos.nemesis.schedule import Schedule
from chaos.run.outcome import Outcome
from chaos.run.plan import RunPlan


@dataclass(slots=True)
class ShrinkResult:
    """The shortest schedule found."""

    schedule: Schedule
    rule: str
    runs: int


def shrink(
    plan: RunPlan,
    execute: Callable[[RunPlan], Outcome],
    *,
    runs_max: int,
    tries: int,
    log: Callable[[str], None] = lambda _line: None,
) -> ShrinkResult | None:
    """Omit halves, quarters and finally single faults of ``plan.schedule``. Returns None without a violation."""
    assert plan.schedule is not None, "cannot shrink a plan that has no schedule"
    search = _Search(plan, execute, runs_max, tries)
    best = Schedule.from_json(json.dumps(plan.schedule))
    rule = search.violated_rule(best, None)
    if rule is None:
        return None
    parts = 2
    while best.faults and search.runs < runs_max:
        size = math.ceil(len(best.faults) / parts)
        for begin in range(0, len(best.faults), size):
            fewer = best.with_faults((*best.faults[:begin], *best.faults[begin + size :]))
            if search.violated_rule(fewer, rule) == rule:
                best, parts = fewer, max(2, parts - 1)
                log(f"run {search.runs}: {len(best.faults)} faults")
                break
        else:
            if size == 1:
                break
            parts = min(len(best.faults), 2 * parts)
    return ShrinkResult(best, rule, search.runs)


class _Search:
    def __init__(self, plan: RunPlan, execute: Callable[[RunPlan], Outcome], runs_max: int, tries: int) -> None:
        self.runs = 0
        self._plan = plan
        self._execute = execute
        self._runs_max = runs_max
        self._tries = tries

    def violated_rule(self, schedule: Schedule, wanted: str | None) -> str | None:
        """Run the schedule, and return ``wanted`` if it is violated. If ``wanted`` is None, any rule counts."""
        plan = replace(self._plan, schedule=json.loads(schedule.as_json()))
        for _ in range(self._tries):
            if self.runs >= self._runs_max:
                return None
            self.runs += 1
            rules = [one.rule for one in self._execute(plan).violations]
            if wanted in rules or (wanted is None and rules):
                return wanted or rules[0]
        return None
