"""An in-memory work queue that runs plans to completion without a cluster."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

import msgpack

from ringraft.state.training.results import with_replaced
from ringraft.training.plan_item import WORK_TYPE
from ringraft.training.planners.planning import PLANNERS
from ringraft.training.planners.standing import Standing
from ringraft.training.planners.steps import STEPS_MAX, FinishedItem, Step

Play = Callable[[Mapping[str, Any]], FinishedItem]
CONFIG_BYTES_MAX = 65_536
RESULT_CHARS_MAX = 65_536


@dataclass
class PlanQueue:
    """A queue of items by id. ``play`` produces the outcome of each item that is not a plan."""

    play: Play
    rng: random.Random = field(default_factory=lambda: random.Random(0))
    items: dict[str, dict[str, Any]] = field(default_factory=dict)
    ended: dict[str, FinishedItem] = field(default_factory=dict)
    planned: int = 0
    best: str | None = None
    """The promoted model."""
    earlier: tuple[tuple[int, str], ...] = ()
    cluster: dict[str, Any] = field(default_factory=dict)
    """Further fields of the ``Standing``."""

    def add(self, item: Mapping[str, Any], after: tuple[str, ...] = ()) -> None:
        assert item["work_id"] not in self.items, f"{item['work_id']} is added twice"
        assert len(item["work_id"]) <= 64
        assert len(msgpack.packb(item["config"])) <= CONFIG_BYTES_MAX
        self.items[item["work_id"]] = {**item, "after": after}

    def run(self, *, repeats: bool = False) -> None:
        """Run ready items in random order until none is left.

        With ``repeats``, check that each plan is deterministic.
        """
        while waiting := [name for name in self.items if name not in self.ended and self._is_ready(name)]:
            name = self.rng.choice(waiting)
            item = self.items[name]
            if item["work_type"] == WORK_TYPE:
                step = self._plan(name, item)
                assert not repeats or step == self._plan(name, item)
                promotion = step.result.get("promote")
                if promotion is not None and promotion["over"] != self.best:
                    continue  # The completion is refused, and another attempt is made.
                if promotion is not None:
                    self.earlier = with_replaced(self.earlier, self.best) if self.best else ()
                    self.best = promotion["model"]
                assert len(step.spawn) <= STEPS_MAX
                assert len(json.dumps(step.result)) <= RESULT_CHARS_MAX
                for each in step.spawn:
                    self.add(each)
                if step.then is not None:
                    self.add(step.then, tuple(each["work_id"] for each in step.spawn))
                self.ended[name] = FinishedItem("COMPLETED", dict(step.result))
                self.planned += 1
            else:
                self.ended[name] = replace(self.play(item), config=item["config"])

    def _is_ready(self, name: str) -> bool:
        return all(other in self.ended for other in self.items[name]["after"])

    def _plan(self, name: str, item: Mapping[str, Any]) -> Step:
        planner = PLANNERS[item["config"]["planner"]]
        done = {other: self.ended[other] for other in item["after"]}
        return planner(name, item["config"], done, Standing(best=self.best, earlier=self.earlier, **self.cluster))

    def last(self) -> Any:
        """Return the result of the newest plan."""
        plans = [name for name, item in self.items.items() if item["work_type"] == WORK_TYPE]
        return self.ended[plans[-1]].result
