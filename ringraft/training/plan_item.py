"""Builds the work item that runs a planner. Planners, stages and the API all add such items."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NotRequired, TypedDict

from ringraft.payloads.plans import PlanConfig
from ringraft.state.model import Purpose
from ringraft.state.training.results import PLAN_ATTEMPTS, PLAN_PRIORITY

WORK_TYPE: Final = "plan"
CLUSTER_FIELD: Final = "cluster"
"""The config field in which a worker hands a ``Standing`` to the process of its planner. It is never stored."""


class PlannedDataset(TypedDict, total=False):
    name: str
    window: int
    window_games: int
    max_lag: int


class PlannedItem(TypedDict):
    """An item that a step adds, in the format of a request."""

    work_id: str
    work_type: str
    config: dict[str, Any]
    group: str
    priority: int
    on_dependency_failure: NotRequired[str]
    max_attempts: NotRequired[int]
    not_before: NotRequired[str | None]
    requirements: NotRequired[dict[str, Any]]
    game_dataset: NotRequired[PlannedDataset]
    avoided_nodes: NotRequired[list[str]]
    origin: NotRequired[tuple[int | None, Purpose]]
    """For the controller: the generation of a loop's item, where None is the step's own, and its purpose."""


def plan_item(work_id: str, group: str, config: Mapping[str, Any]) -> PlannedItem:
    """Build an item that runs a planner. It runs even if its dependencies fail, as the planner handles failures."""
    item: PlannedItem = {
        "work_id": work_id,
        "work_type": WORK_TYPE,
        "config": {name: value for name, value in config.items() if name != CLUSTER_FIELD},
        "group": group,
        "on_dependency_failure": "run",
        "priority": PLAN_PRIORITY,
        "max_attempts": PLAN_ATTEMPTS,
    }
    if run_name := PlanConfig.of(config).name:
        item["game_dataset"] = {"name": run_name}
    return item
