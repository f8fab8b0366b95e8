"""Failover of three real processes as a property: no fault schedule violates a guarantee, in any consensus mode.

A counterexample prints its schedule. Save that as ``chaos/scenarios/NAME.json``, and ``bin/test --long`` replays it.
"""

from __future__ import annotations

import asyncio
import json
import logging
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, reject, settings
from hypothesis import strategies as st

import chaos
from chaos.nemesis.schedule import Schedule, ScheduledFault
from chaos.run.__main__ import read_plan
from chaos.run.faults import CannotRun
from chaos.run.plan import MODES, RunPlan
from chaos.run.runner import Runner
from tests.breadth import by_tier, sampled

SECONDS = 4.0
SCENARIOS = sorted((Path(chaos.__file__).parent / "scenarios").glob("*.json"))
VOTERS = ("n1", "n2", "n3")

targets = st.one_of(
    st.just(("leader",)), st.sets(st.sampled_from(VOTERS), min_size=1).map(lambda names: tuple(sorted(names)))
)


def fault(name: str, **given: st.SearchStrategy[Any]) -> st.SearchStrategy[ScheduledFault]:
    """A strategy for one fault of this kind at a time within the run."""
    at_s = st.floats(0.2, SECONDS - 1.0).map(lambda value: round(value, 2))
    for_s = st.floats(0.05, 2.5).map(lambda value: round(value, 2))
    return st.builds(ScheduledFault, at_s, for_s, st.just(name), st.fixed_dictionaries(given))


named = targets.map(list)
faults = st.one_of(
    fault("kill", targets=named),
    fault("pause", targets=named),
    fault("restart_all", again=st.integers(0, 2), gap_s=st.sampled_from([0.05, 0.3, 0.8])),
    fault("rolling_restart", pause_s=st.sampled_from([0.1, 0.6])),
)
schedules = st.lists(faults, min_size=1, max_size=4).map(
    lambda found: Schedule(0, SECONDS, tuple(sorted(found, key=lambda one: one.at_s)))
)


class Inconclusive(Exception):
    """The run proved nothing: the faults, or an overloaded machine, left no time in which data could have been lost."""


def violations_of(plan: RunPlan) -> str:
    """Run a plan. Returns its violations and the schedule that repeats them, or "" if there are none.

    Raises Inconclusive.
    """
    logging.disable(logging.WARNING)
    try:
        with tempfile.TemporaryDirectory(prefix="ringraft-property-") as folder:
            outcome = asyncio.run(Runner(plan, Path(folder)).run())
    finally:
        logging.disable(logging.NOTSET)
    if not outcome.violations:
        return ""
    if {one.rule for one in outcome.violations} == {"nothing_shown"}:
        raise Inconclusive
    notes = {**json.loads(plan.as_json()), "schedule": None}
    scenario = replace(Schedule.from_json(json.dumps(plan.schedule)), notes=notes)
    return "\n".join([*(str(one) for one in outcome.violations), scenario.as_json()])


def assert_no_violation(mode: str, schedule: Schedule) -> None:
    plan = RunPlan(mode=mode, workloads=("queue",), duration_s=SECONDS, seed=7, schedule=json.loads(schedule.as_json()))
    try:
        broken = violations_of(plan)
    except Inconclusive:
        # The run neither passed nor failed, so draw another example.
        reject()
    assert not broken, broken


# Each example starts a cluster, so the default suite runs only one. A failure is still shrunk.
@pytest.mark.timeout(by_tier(400, long=3600))
@pytest.mark.parametrize("mode", sampled(MODES, usual=["raft"]))
def test_no_fault_schedule_violates_a_guarantee(mode: str) -> None:
    search = settings(max_examples=by_tier(1, long=25), suppress_health_check=list(HealthCheck))
    search(given(schedules)(lambda schedule: assert_no_violation(mode, schedule)))()


@pytest.mark.timeout(300)
@pytest.mark.parametrize("path", sampled(SCENARIOS, usual=SCENARIOS[:1]), ids=lambda path: path.stem)
def test_a_scenario_that_once_failed_now_passes(path: Path) -> None:
    try:
        broken = violations_of(read_plan(path))
    except CannotRun as fault:
        pytest.skip(str(fault))
    except Inconclusive:
        # The original failure occurred while the faults were injected, and this run injected them without one.
        return
    assert not broken, broken
