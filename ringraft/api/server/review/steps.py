"""Computes the next step of one of ringraft's own plans on the leader, with the code that a worker runs."""

from __future__ import annotations

import asyncio

from ringraft.api.server import strictjson
from ringraft.api.server.service import Service
from ringraft.api.server.verbs import Body
from ringraft.auth.problems import Problem
from ringraft.base.extras import missing_extra
from ringraft.base.filenames import FileName
from ringraft.data import whole_files
from ringraft.data.store import SHA256
from ringraft.items.endings import ArgumentError, Outcome, completion
from ringraft.items.payload import NotStorable
from ringraft.payloads.plans import PlanConfig
from ringraft.state.model import NewItem
from ringraft.state.payloads import unpacked_map
from ringraft.state.records import Item
from ringraft.state.training.completion import is_voters_step
from ringraft.state.training.decide.promotion import PLAN_TYPE
from ringraft.training.controller import inputs
from ringraft.training.planners import planning
from ringraft.training.planners.steps import OPTIMISER_BYTES_MAX, OPTIMISER_FIELD


def is_computed_here(new: NewItem) -> bool:
    """Whether the item is a step that this voter can compute. A CMA-ES search needs an optional library."""
    is_search = new.work_type == PLAN_TYPE and PlanConfig.of(unpacked_map(new.config)).planner == "cmaes"
    return missing_extra("selfplay", "cmaes") is None if is_search else is_voters_step(new)


class Steps:
    """Replaces the steps that strangers report. Workers get those of loops and gauntlets only during an upgrade."""

    def __init__(self, service: Service) -> None:
        self._service = service

    async def of(self, item: Item) -> Body:
        """The fields that complete a plan's item. Raises Problem if its planner cannot go on."""
        work_id = item.spec.work_id
        try:
            outcome = await self._planned(item)
            return await asyncio.to_thread(self._body, outcome)
        except whole_files.FAULTS as fault:
            why = f"the leader cannot read or store the optimiser's state of {work_id}: {fault}"
            raise Problem("unreachable", why) from None
        except (ArgumentError, NotStorable) as fault:
            raise Problem("invalid_field", f"the leader cannot compute the step {work_id}: {fault}") from None

    async def _planned(self, item: Item) -> Outcome:
        node, work_id = self._service.node, item.spec.work_id
        config = unpacked_map(item.spec.new.config)
        standing = inputs.read_standing(node.replica.machine.tables, item, config)
        done = inputs.read_results(node.replica.machine.tables, item)
        if isinstance(name := config.get(OPTIMISER_FIELD), str) and SHA256.fullmatch(name):
            content = await whole_files.read(node.transfers, node.objects, name, OPTIMISER_BYTES_MAX + 1)
            config = await asyncio.to_thread(planning.with_optimiser, config, content)
        outcome = planning.as_outcome(await asyncio.to_thread(planning.compute_step, work_id, config, done, standing))
        if (saved := await asyncio.to_thread(planning.optimiser_file, work_id, outcome)) is None:
            return outcome
        (name, content), has_others = saved, len(node.replica.machine.tables.voters) > 1
        sha256 = await whole_files.write(node.transfers, content, FileName(name), needs_other=has_others)
        return planning.with_optimiser_file(outcome, {"name": name, "bytes": len(content), "sha256": sha256})

    def _body(self, outcome: Outcome) -> Body:
        body: Body = strictjson.ordered(completion(outcome), depth_max=self._service.node.settings.http.json_depth_max)
        return body
