"""Selects a run's faults: a given schedule, or one generated from the faults that this machine supports."""

from __future__ import annotations

import json
from collections.abc import Mapping

from chaos.live.environment import Ability, Setup
from chaos.nemesis.base import Family, Harm, Nemesis
from chaos.nemesis.catalogue import of_families, possible
from chaos.nemesis.members import Replace
from chaos.nemesis.processes import RollingRestart
from chaos.nemesis.schedule import Schedule, ScheduledFault, applicable, generate_schedule, replacements
from chaos.run.plan import RunPlan

ROLL_PAUSE_S = 0.5


class CannotRun(Exception):
    """This machine cannot do the requested run. The message says what is missing."""


def scheduled(plan: RunPlan, setup: Setup, abilities: Mapping[Ability, str]) -> tuple[Schedule, dict[str, str]]:
    """Return the schedule, and the reason for each requested fault that is skipped. Raises CannotRun."""
    skipped: dict[str, str] = {}
    if plan.schedule is not None:
        schedule = Schedule.from_json(json.dumps(plan.schedule))
    else:
        nemeses, skipped = supported_faults(plan, setup, abilities)
        if not nemeses:
            raise CannotRun("; ".join(f"{name}: {why}" for name, why in skipped.items()))
        schedule = generate_schedule(plan.seed, setup, plan.duration_s, nemeses)
    if "upgrade" in plan.workloads and not any(one.name == RollingRestart.name for one in schedule.faults):
        roll = ScheduledFault(schedule.seconds / 3, 1.0, RollingRestart.name, {"pause_s": ROLL_PAUSE_S})
        schedule = schedule.with_added((roll,))
    if "membership" in plan.workloads and not any(one.name == Replace.name for one in schedule.faults):
        schedule = schedule.with_added(replacements(schedule.seconds))
    return schedule, skipped


def supported_faults(
    plan: RunPlan, setup: Setup, abilities: Mapping[Ability, str]
) -> tuple[list[type[Nemesis]], dict[str, str]]:
    """Return the supported faults of the plan's families, and the reason that each other fault is skipped."""
    nemeses, missing = possible(of_families(Family(name) for name in plan.faults), abilities)
    nemeses, unfit = applicable(nemeses, setup)
    skipped = missing | unfit
    if "membership" in plan.workloads or Replace in nemeses:
        # A removed voter plus another voter's lost disk would exceed a minority.
        harmful = [nemesis for nemesis in nemeses if nemesis.harm is Harm.DISK]
        skipped |= {one.name: "voters are replaced in this run" for one in harmful}
        nemeses = [nemesis for nemesis in nemeses if nemesis not in harmful]
    return nemeses, skipped
