"""Brings the quotas that any voter has found exceeded into the leader's list of problems."""

from __future__ import annotations

import asyncio

import aiohttp

from ringraft.api.server.peer_call import ask_voter
from ringraft.api.server.route import Answer, Call, Route
from ringraft.api.server.service import Service
from ringraft.auth.principals import Role
from ringraft.duties.copying.peers import PeerError
from ringraft.problems.nodes import over_quota
from ringraft.problems.problem import Problem
from ringraft.responses.cluster import QuotaRefusal
from ringraft.responses.parts import Items

PATH = "/nodes/over_quota"


async def refusals(call: Call) -> Items[QuotaRefusal]:
    """Return the quotas for which this voter has lately refused a request."""
    return {"items": call.service.quotas.refusals()}


async def of_quotas(service: Service) -> list[Problem]:
    async def ask(node_id: str) -> list[QuotaRefusal]:
        if node_id == service.node_id:
            return []
        try:
            answer: Items[QuotaRefusal] = await ask_voter(service, node_id, PATH, {})
        except (PeerError, TimeoutError, aiohttp.ClientError, OSError):
            return []
        return answer["items"]

    answers = await asyncio.gather(*map(ask, service.node.voter_addresses()))
    return list(over_quota([one for rows in (service.quotas.refusals(), *answers) for one in rows]))


def routes() -> list[Route]:
    return [
        Route("GET", PATH, refusals, (Role.READER,), "List the workers that this voter has found over a quota", "nodes",
              answers=[Answer(200, "Those of the last 15 minutes. `GET /problems` has those of all voters.",
                              Items[QuotaRefusal])], is_local=True),
    ]  # fmt: skip
