"""Starts and polls a voter's handover (``duties.copying.handover``)."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from aiohttp import web

from ringraft.api.server.peer_call import ask_voter
from ringraft.api.server.route import Answer, Call, Route
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.client.fields import fields_of
from ringraft.duties.copying.handover import ANSWER_S, Handovers
from ringraft.duties.copying.output import PEER_FAULTS
from ringraft.duties.copying.peers import PeerBehind
from ringraft.requests.consensus import Handover
from ringraft.responses.consensus import Copying, HandoverProgress

PATH: Final = "/raft/handover"
HANDOVERS: Final = web.AppKey("handovers", Handovers)


async def poll_voter(call: Call, node_id: str, sources: Sequence[str], keepers: Sequence[str]) -> Copying | None:
    """``Handovers.poll`` on any voter. ``keepers`` are the voters whose copies of files count."""
    if node_id == call.service.node_id:
        return await call.request.app[HANDOVERS].poll(sources, keepers)
    body = fields_of(lambda: Handover)(sources=list(sources), keepers=list(keepers))
    try:
        async with asyncio.timeout(max(2 * ANSWER_S, call.left_s() / 2)):
            progress: HandoverProgress = await ask_voter(call.service, node_id, PATH, {}, body)
    except PeerBehind:
        return {"node_id": node_id, "part": "archive", "share": 0.0, "fault": None}
    except PEER_FAULTS as fault:
        return {"node_id": node_id, "part": "archive", "share": 0.0, "fault": str(fault) or "it does not answer"}
    return progress["copying"]


async def poll(call: Call) -> HandoverProgress:
    """Start or poll a handover to this voter."""
    asked, voters = call.body_as(Handover), call.node.replica.voter_table.voters
    for name in (*asked.sources, *asked.keepers):
        if name not in voters:
            raise Problem("conflict", f"{call.service.node_id} knows no voter {name}; retry when it has caught up")
    return {"copying": await call.request.app[HANDOVERS].poll(asked.sources, asked.keepers)}


def routes() -> list[Route]:
    return [
        Route("POST", PATH, poll, (Role.PEER,), "Copy other voters' history and files to this one", "raft",
              answers=[Answer(200, "The progress; null when nothing is left.", HandoverProgress)],
              problems=("conflict",), body=Handover.schema(), body_example={"sources": [], "keepers": []}),
    ]  # fmt: skip
