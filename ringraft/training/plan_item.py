"""Builds the work item that runs a planner. Planners, stages and the API all add such items."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from ringraft.state.training.results import PLAN_ATTEMPTS, PLAN_PRIORITY

WORK_TYPE: Final = "plan"
CLUSTER_FIELD: Final = "cluster"
"""The config field in which a worker hands a ``Standing`` to the process of its planner. It is never stored."""
ORIGIN_FIELD: Final = "origin"
"""The field of a loop's item in which the planner tells the controller its generation and purpose."""


def plan_item(work_id: str, group: str, config: Mapping[str, Any]) -> dict[str, Any]:
    """Build an item that runs a planner. It runs even if its dependencies fail, as the planner handles failures."""
    return {
        "work_id": work_id,
        "work_type": WORK_TYPE,
        "config": {name: value for name, value in config.items() if name != CLUSTER_FIELD},
        "group": group,
        "on_dependency_failure": "run",
        "priority": PLAN_PRIORITY,
        "max_attempts": PLAN_ATTEMPTS,
        **({"game_dataset": {"name": config["name"]}} if config.get("name") else {}),
    }
