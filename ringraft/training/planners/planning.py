"""The executor of ``plan`` items, and the table of planners."""

from __future__ import annotations

import json
import traceback
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from ringraft.base.atomic_file import write_durably
from ringraft.training.planners import cmaes, gauntlet, loop, tournament
from ringraft.training.planners.steps import (
    OPTIMISER_BYTES_MAX,
    OPTIMISER_FIELD,
    STEPS_MAX,
    FinishedItem,
    Planner,
)
from ringraft.worker.task import ArgumentError, Outcome, Task, artifact

PLANNERS: Final[Mapping[str, Planner]] = {
    "cmaes": cmaes.plan,
    "gauntlet": gauntlet.plan,
    "loop": loop.plan,
    "tournament": tournament.plan,
}


def run(task: Task) -> Outcome:
    """The executor of ``plan``: runs the named planner on the results of the item's dependencies."""
    return _packed(task, outcome_of(task.work_id, _unpacked(task), task.dependencies(), task.best()))


def outcome_of(
    work_id: str, config: Mapping[str, Any], dependencies: Mapping[str, Mapping[str, Any]], best: str | None
) -> Outcome:
    """One step of a plan, on a worker or on the leader. Raises ArgumentError."""
    name = config.get("planner")
    planner = PLANNERS.get(name) if isinstance(name, str) else None
    if planner is None:
        raise ArgumentError(f"/config/planner: {name!r} is not one of {', '.join(sorted(PLANNERS))}")
    done = {each: FinishedItem.of(item) for each, item in dependencies.items()}
    try:
        step = planner(work_id, {**config, "promoted": best}, done)
    except (LookupError, TypeError, ValueError, AttributeError, ArithmeticError) as fault:
        # A planner is a pure function, so a retry would fail in the same way.
        traceback.print_exc()
        raise ArgumentError(f"the {name} planner cannot continue with its config and results: {fault!r}") from fault
    if len(step.spawn) > STEPS_MAX:
        raise ArgumentError(f"the planner's next step adds {len(step.spawn)} items at once, the limit is {STEPS_MAX}")
    return Outcome(step.result, spawn=step.spawn, then=step.then)


def _unpacked(task: Task) -> Mapping[str, Any]:
    """Return the plan's config with the optimiser state loaded from its file. Raises ArgumentError, FileMissing."""
    name = task.config.get(OPTIMISER_FIELD)
    if not isinstance(name, str):
        return task.config
    path = task.file(name)
    if path.stat().st_size > OPTIMISER_BYTES_MAX:
        raise ArgumentError(f"/config/{OPTIMISER_FIELD}: file {name} has more than {OPTIMISER_BYTES_MAX} bytes")
    try:
        return {**task.config, OPTIMISER_FIELD: json.loads(path.read_bytes())}
    except ValueError as fault:
        raise ArgumentError(
            f"/config/{OPTIMISER_FIELD}: file {name} is not a saved optimiser state: {fault}"
        ) from fault


def _packed(task: Task, outcome: Outcome) -> Outcome:
    """Store the optimiser state for the next step as an artifact, which is replicated before this item completes."""
    then = outcome.then
    if then is None or not isinstance(then["config"].get(OPTIMISER_FIELD), Mapping):
        return outcome
    path = task.output_dir / f"{task.work_id}.{OPTIMISER_FIELD}.json"
    # Sorted keys make the file reproducible, so a repeated step stores the same file.
    write_durably(path, json.dumps(then["config"][OPTIMISER_FIELD], sort_keys=True).encode())
    made = artifact(path)
    named = {**then, "config": {**then["config"], OPTIMISER_FIELD: made["sha256"]}}
    return replace(outcome, artifacts=(made,), then=named)
