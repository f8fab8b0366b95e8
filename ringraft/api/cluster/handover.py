"""Starts and polls a voter's handover (``duties.copying.handover``)."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final, cast

from aiohttp import web

from ringraft.api.server.peer_call import ask_voter
from ringraft.api.server.route import Answer, Call, Route
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import NODE_ID, Array, Field, Object
from ringraft.bounds import VOTERS_MAX
from ringraft.duties.copying.handover import ANSWER_S, Handovers
from ringraft.duties.copying.output import PEER_FAULTS
from ringraft.duties.copying.peers import PeerBehind
from ringraft.responses.consensus import Copying, HandoverProgress

PATH: Final = "/raft/handover"
HANDOVERS: Final = web.AppKey("handovers", Handovers)


async def poll_voter(call: Call, node_id: str, sources: Sequence[str], keepers: Sequence[str]) -> Copying | None:
    """``Handovers.poll`` on any voter. ``keepers`` are the voters whose copies of files count."""
    if node_id == call.service.node_id:
        return await call.request.app[HANDOVERS].poll(sources, keepers)
    try:
        async with asyncio.timeout(max(2 * ANSWER_S, call.left_s() / 2)):
            answer = await ask_voter(call.service, node_id, PATH, {}, {"sources": sources, "keepers": keepers})
    except PeerBehind:
        return {"node_id": node_id, "part": "archive", "share": 0.0, "fault": None}
    except PEER_FAULTS as fault:
        return {"node_id": node_id, "part": "archive", "share": 0.0, "fault": str(fault) or "it does not answer"}
    return cast(HandoverProgress, answer)["copying"]


async def poll(call: Call) -> HandoverProgress:
    """Start or poll a handover to this voter."""
    known = call.node.replica.voter_table.voters
    for name in (*call.body["sources"], *call.body["keepers"]):
        if name not in known:
            raise Problem("conflict", f"{call.service.node_id} knows no voter {name}; retry when it has caught up")
    return {"copying": await call.request.app[HANDOVERS].poll(call.body["sources"], call.body["keepers"])}


def routes() -> list[Route]:
    names = Array(NODE_ID, VOTERS_MAX)
    body = Object(
        {
            "sources": Field(names, "The voters to copy from.", required=True),
            "keepers": Field(names, "The voters whose copies of files count.", required=True),
        }
    )
    return [
        Route("POST", PATH, poll, (Role.PEER,), "Copy other voters' history and files to this one", "raft",
              answers=[Answer(200, "The progress; null when nothing is left.", HandoverProgress)],
              problems=("conflict",), body=body, body_example={"sources": [], "keepers": []}),
    ]  # fmt: skip
