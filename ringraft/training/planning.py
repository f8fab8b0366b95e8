"""The interface of planners: pure functions that turn the results of one step into the next step.

A plan item waits for other items. When they have finished, a worker calls the planner with their results, and completes
the plan together with the next items in one log entry. So a step happens completely or not at all, and any worker can
compute the next. A planner reads no clock, file or random source.
"""

from __future__ import annotations

import json
import traceback
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from ringraft.base.atomic_file import write_durably
from ringraft.state.training import PLAN_ATTEMPTS, PLAN_PRIORITY
from ringraft.training.verdict import Tally
from ringraft.worker.task import ArgumentError, Outcome, Task, artifact

WORK_TYPE: Final = "plan"
STEPS_MAX: Final = 1000
"""Maximum items that one step adds. A larger plan proceeds in rounds."""
CARRIED: Final = "optimiser"
"""The config field that is passed between steps as a file. The log has its hash, and the planner sees its content."""
CARRIED_BYTES_MAX: Final = 1 << 24
ERROR_CHARS_MAX: Final = 1000
"""Maximum length of an item's error in a plan's result."""
TALLY: Final = "wins, draws and losses in its result"


@dataclass(frozen=True, slots=True)
class Ended:
    """The outcome of an item that a plan waited for. ``result`` is None unless it completed."""

    state: str
    result: Any = None
    error: str | None = None
    artifacts: Any = None
    config: Any = None

    @property
    def tally(self) -> Tally | None:
        """The games of a completed evaluation; None when its result does not count them."""
        counts: list[Any] = [self.said.get(name) for name in ("wins", "draws", "losses")]
        return Tally(*counts) if all(type(count) is int and count >= 0 for count in counts) else None

    @property
    def said(self) -> Mapping[str, Any]:
        """The result of a completed item. Empty for other items, and for a result that is not an object."""
        return self.result if self.state == "COMPLETED" and isinstance(self.result, Mapping) else {}

    def fault(self, expected: str) -> str:
        """Explain why the item did not produce what the planner ``expected``."""
        if self.state == "COMPLETED":
            return f"it completed without {expected}"
        return (self.error or f"it is {self.state}")[:ERROR_CHARS_MAX]

    @classmethod
    def of(cls, item: Mapping[str, Any]) -> Ended:
        """Build it from an item in the API's format."""
        return cls(item["state"], item.get("result"), item.get("error"), item.get("artifacts"), item.get("config"))


@dataclass(frozen=True, slots=True)
class Step:
    """A planner's output: its own result, the items to add, and the next plan, which waits for them."""

    result: Mapping[str, Any]
    spawn: tuple[Mapping[str, Any], ...] = ()
    then: Mapping[str, Any] | None = None


Planner = Callable[[str, Mapping[str, Any], Mapping[str, Ended]], Step]
"""Maps (plan id, config, finished dependencies by id) to the next step. Raises ArgumentError.

``promoted`` in the config is the game's best model when the plan runs, or None.
"""

Reporter = Callable[[str, Mapping[str, Any], Mapping[str, Ended]], dict[str, Any]]
"""Takes the same arguments as a planner, and returns the progress so far."""


def check_step(parts: int, games: int, games_per_item: int) -> None:
    """Raise ArgumentError if ``parts`` sets of ``games`` games need more items than one step may add."""
    items = parts * -(-games // games_per_item)
    if items > STEPS_MAX:
        raise ArgumentError(
            f"games_per_item {games_per_item} makes {items} items at once, the limit is {STEPS_MAX}; raise games_per_item"
        )


def plan_item(work_id: str, group: str, config: Mapping[str, Any]) -> dict[str, Any]:
    """Build a plan item. It runs even if its dependencies fail, because the planner handles failures."""
    return {
        "work_id": work_id,
        "work_type": WORK_TYPE,
        "config": dict(config),
        "group": group,
        "on_dependency_failure": "run",
        "priority": PLAN_PRIORITY,
        "max_attempts": PLAN_ATTEMPTS,
    }


def run(task: Task) -> Outcome:
    """The executor of ``plan``."""
    from ringraft.training.planners import PLANNERS  # They need this module themselves.

    name = task.config.get("planner")
    planner = PLANNERS.get(name) if isinstance(name, str) else None
    if planner is None:
        raise ArgumentError(f"/config/planner: {name!r} is not one of {', '.join(sorted(PLANNERS))}")
    done = {work_id: Ended.of(item) for work_id, item in task.dependencies().items()}
    config = {**_unpacked(task), "promoted": task.best()}
    try:
        step = planner(task.work_id, config, done)
    except (LookupError, TypeError, ValueError, AttributeError, ArithmeticError) as fault:
        # A planner is a pure function, so another attempt would end the same.
        traceback.print_exc()
        raise ArgumentError(f"the {name} cannot continue with its config and results: {fault!r}") from fault
    if len(step.spawn) > STEPS_MAX:
        raise ArgumentError(f"the plan adds {len(step.spawn)} items at once, the limit is {STEPS_MAX}")
    return _packed(task, Outcome(step.result, spawn=step.spawn, then=step.then))


def _unpacked(task: Task) -> Mapping[str, Any]:
    """Return the plan's config with the carried file loaded. Raises ArgumentError, FileMissing."""
    name = task.config.get(CARRIED)
    if not isinstance(name, str):
        return task.config
    path = task.file(name)
    if path.stat().st_size > CARRIED_BYTES_MAX:
        raise ArgumentError(f"/config/{CARRIED}: file {name} has more than {CARRIED_BYTES_MAX} bytes")
    try:
        return {**task.config, CARRIED: json.loads(path.read_bytes())}
    except ValueError as fault:
        raise ArgumentError(f"/config/{CARRIED}: file {name} was not written by a plan: {fault}") from fault


def _packed(task: Task, outcome: Outcome) -> Outcome:
    """Store the next step's carried state as an artifact, which is replicated before this plan completes."""
    then = outcome.then
    if then is None or not isinstance(then["config"].get(CARRIED), Mapping):
        return outcome
    path = task.output_dir / f"{task.work_id}.{CARRIED}.json"
    # Sorted keys make the file reproducible, so a repeated step stores the same file.
    write_durably(path, json.dumps(then["config"][CARRIED], sort_keys=True).encode())
    made = artifact(path)
    named = {**then, "config": {**then["config"], CARRIED: made["sha256"]}}
    return replace(outcome, artifacts=(made,), then=named)
