"""Plans: what follows from what has ended, decided by a pure function and entered in one log entry.

A plan item waits for other items. When they have ended, a worker calls its planner with their results and
completes it with what comes next, in the same entry: so whatever dies, either nothing happened or all of it,
and the next step is decided from the log alone. No planner asks a clock, a file or chance.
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
"""Items that one step may add; a longer plan goes in rounds."""
CARRIED: Final = "optimiser"
"""The member of a plan's config that goes from step to step as a file: in the log stands its name. To a planner it is
the content."""
CARRIED_BYTES_MAX: Final = 1 << 24
ERROR_CHARS_MAX: Final = 1000
"""Of an item's error that a plan repeats."""
TALLY: Final = "wins, draws and losses in its result"


@dataclass(frozen=True, slots=True)
class Ended:
    """How an item that a plan waited for has ended. ``result`` is None unless it was completed."""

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
        """The result of a completed item; empty for any other, and for a result that is no object."""
        return self.result if self.state == "COMPLETED" and isinstance(self.result, Mapping) else {}

    def fault(self, expected: str) -> str:
        """Why the item has not brought what a planner ``expected`` of it."""
        if self.state == "COMPLETED":
            return f"it completed without {expected}"
        return (self.error or f"it is {self.state}")[:ERROR_CHARS_MAX]

    @classmethod
    def of(cls, item: Mapping[str, Any]) -> Ended:
        """From an item of the API's form."""
        return cls(item["state"], item.get("result"), item.get("error"), item.get("artifacts"), item.get("config"))


@dataclass(frozen=True, slots=True)
class Step:
    """What a planner decides: its own result, items to add, and one that waits for all of them."""

    result: Mapping[str, Any]
    spawn: tuple[Mapping[str, Any], ...] = ()
    then: Mapping[str, Any] | None = None


Planner = Callable[[str, Mapping[str, Any], Mapping[str, Ended]], Step]
"""(the plan's own id, its config, what it waited for by id) to what follows. Raises ArgumentError.

``promoted`` in the config is the model of its board that is the best when the plan is worked out, or None.
"""

Reporter = Callable[[str, Mapping[str, Any], Mapping[str, Ended]], dict[str, Any]]
"""The same, to what is known so far; nothing follows from it."""


def check_step(parts: int, games: int, games_per_item: int) -> None:
    """Raises ArgumentError when ``parts`` times so many games are more items than one step may add."""
    items = parts * -(-games // games_per_item)
    if items > STEPS_MAX:
        raise ArgumentError(
            f"games_per_item {games_per_item} makes {items} items at once, the most is {STEPS_MAX}; take more in each"
        )


def plan_item(work_id: str, group: str, config: Mapping[str, Any]) -> dict[str, Any]:
    """A plan that runs whatever became of what it waits for: it has to know of failures too."""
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
        raise ArgumentError(f"/config/planner: {name!r} is none of {', '.join(sorted(PLANNERS))}")
    done = {work_id: Ended.of(item) for work_id, item in task.dependencies().items()}
    config = {**_unpacked(task), "promoted": task.best()}
    try:
        step = planner(task.work_id, config, done)
    except (LookupError, TypeError, ValueError, AttributeError, ArithmeticError) as fault:
        # A planner is a pure function, so another attempt would end the same.
        traceback.print_exc()
        raise ArgumentError(f"the {name} cannot go on with its config and results: {fault!r}") from fault
    if len(step.spawn) > STEPS_MAX:
        raise ArgumentError(f"the plan adds {len(step.spawn)} items at once, the most is {STEPS_MAX}")
    return _packed(task, Outcome(step.result, spawn=step.spawn, then=step.then))


def _unpacked(task: Task) -> Mapping[str, Any]:
    """The plan's config with what it carries. Raises ArgumentError, FileMissing."""
    name = task.config.get(CARRIED)
    if not isinstance(name, str):
        return task.config
    path = task.file(name)
    if path.stat().st_size > CARRIED_BYTES_MAX:
        raise ArgumentError(f"/config/{CARRIED}: file {name} has more than {CARRIED_BYTES_MAX} bytes")
    try:
        return {**task.config, CARRIED: json.loads(path.read_bytes())}
    except ValueError as fault:
        raise ArgumentError(f"/config/{CARRIED}: file {name} is not what a plan has made: {fault}") from fault


def _packed(task: Task, outcome: Outcome) -> Outcome:
    """What the next step is to carry as an artifact of this one, which is completed when others have that too."""
    then = outcome.then
    if then is None or not isinstance(then["config"].get(CARRIED), Mapping):
        return outcome
    path = task.output_dir / f"{task.work_id}.{CARRIED}.json"
    # The same numbers are the same bytes: a step that is worked out twice makes one file.
    write_durably(path, json.dumps(then["config"][CARRIED], sort_keys=True).encode())
    made = artifact(path)
    named = {**then, "config": {**then["config"], CARRIED: made["sha256"]}}
    return replace(outcome, artifacts=(made,), then=named)
