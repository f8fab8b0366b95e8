"""Computes the next step of one of ringraft's own plans on the leader, with the code that a worker runs."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from types import SimpleNamespace
from typing import Any, cast
from urllib.parse import parse_qsl

from aiohttp import web

from ringraft.api.server import strictjson
from ringraft.api.server.query import parse_query
from ringraft.api.server.route import Call, Route
from ringraft.api.server.service import Service, generate_key
from ringraft.api.server.verbs import Body
from ringraft.auth.principals import ADMIN
from ringraft.auth.problems import Problem
from ringraft.base.endings import Outcome, completion
from ringraft.base.extras import missing_extra
from ringraft.base.filenames import FileName
from ringraft.base.payload import NotStorable
from ringraft.base.timeslice import yield_to_others
from ringraft.client import ApiError
from ringraft.data import whole_files
from ringraft.data.store import SHA256
from ringraft.state.model import NewItem
from ringraft.state.payloads import unpacked_map
from ringraft.state.training.completion import is_voters_step
from ringraft.state.training.decide.promotion import PLAN_TYPE
from ringraft.training.planners import planning
from ringraft.training.planners.steps import OPTIMISER_BYTES_MAX, OPTIMISER_FIELD
from ringraft.training.stages import resolve
from ringraft.worker.task import ArgumentError


def is_computed_here(new: NewItem) -> bool:
    """Whether the item is a step that this voter can compute. A CMA-ES search needs an optional library."""
    is_search = new.work_type == PLAN_TYPE and unpacked_map(new.config).get("planner") == "cmaes"
    return missing_extra("selfplay", "cmaes") is None if is_search else is_voters_step(new)


class Steps:
    """It stands for the cluster in ``resolve.plan``, whose reads it answers with this node's own handlers."""

    def __init__(self, service: Service, app: web.Application, routes: Sequence[Route]) -> None:
        self._service, self._app = service, app
        self._reads = [(route.path.split("/"), route) for route in routes if route.method == "GET"]

    async def of(self, item: Mapping[str, Any]) -> Body:
        """The fields that complete a plan's item. Raises Problem if its planner cannot go on."""
        try:
            resolved = await resolve.plan(self, item)
            outcome = await self._planned(item["work_id"], resolved.config, resolved.surroundings)
            return await asyncio.to_thread(self._body, outcome)
        except whole_files.FAULTS as fault:
            why = f"the leader cannot read or store the optimiser's state of {item['work_id']}: {fault}"
            raise Problem("unreachable", why) from None
        except (ArgumentError, NotStorable) as fault:
            raise Problem("invalid_field", f"the leader cannot compute the step {item['work_id']}: {fault}") from None
        except ApiError as error:
            raise Problem(error.code, error.detail) from None

    async def _planned(self, work_id: str, config: Mapping[str, Any], known: Any) -> Outcome:
        node = self._service.node
        if isinstance(name := config.get(OPTIMISER_FIELD), str) and SHA256.fullmatch(name):
            content = await whole_files.read(node.transfers, node.objects, name, OPTIMISER_BYTES_MAX + 1)
            config = await asyncio.to_thread(planning.with_optimiser, config, content)
        outcome = await asyncio.to_thread(planning.outcome_of, work_id, config, known["dependencies"], known["best"])
        if (saved := await asyncio.to_thread(planning.optimiser_file, work_id, outcome)) is None:
            return outcome
        (name, content), has_others = saved, len(node.replica.machine.tables.voters) > 1
        sha256 = await whole_files.write(node.transfers, content, FileName(name), needs_other=has_others)
        return planning.with_optimiser_file(outcome, {"name": name, "bytes": len(content), "sha256": sha256})

    def _body(self, outcome: Outcome) -> Body:
        body: Body = strictjson.ordered(completion(outcome), depth_max=self._service.node.settings.http.json_depth_max)
        return body

    async def get(self, path: str, **options: Any) -> Any:
        await yield_to_others()
        path, _, query = path.partition("?")
        route, params = self._route_of(path.split("/"))
        request = cast(web.Request, SimpleNamespace(app=self._app, match_info=params, headers={}))
        http = self._service.node.settings.http
        call = Call(self._service, request, generate_key()[5:21], route=route, principal=ADMIN)
        call.query = parse_query(route.query_object(http.request_timeout_max_s), parse_qsl(query))[0]
        call.end_s = asyncio.get_running_loop().time() + http.request_timeout_s
        try:
            answer = await route.handler(call)
        except Problem as problem:
            raise ApiError(problem.kind.status, {"code": problem.code, "detail": problem.detail}) from None
        # An item that only another voter has archived comes as that voter's response.
        return answer if isinstance(answer, Mapping) else strictjson.parse(cast(Any, answer).body, depth_max=256)

    async def post(self, path: str, body: Any = None, **options: Any) -> Any:
        raise AssertionError(f"a planner's inputs are only read, and {path} is a write")

    def _route_of(self, parts: list[str]) -> tuple[Route, dict[str, str]]:
        for pattern, route in self._reads:
            if len(pattern) == len(parts):
                differing = {own: part for own, part in zip(pattern, parts, strict=True) if own != part}
                if all(own.startswith("{") for own in differing):
                    return route, {own.strip("{}"): part for own, part in differing.items()}
        raise ApiError(404, {"code": "not_found", "detail": f"there is no {'/'.join(parts)}"})
