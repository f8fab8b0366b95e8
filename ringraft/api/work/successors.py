"""The route on which a worker asks what to do with an engine of continuous self-play (``scheduling/engines.py``)."""

from __future__ import annotations

import asyncio
from typing import Final

from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, Call, Route
from ringraft.api.server.verbs import Verb
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import ID, Boolean, Checker, Field, Integer, Number, Object
from ringraft.responses.work import Successor
from ringraft.scheduling import engines
from ringraft.state.commands import GrantSuccessor
from ringraft.state.model import RUNNING, Command, Rejected
from ringraft.state.queue.decide.item import check_token
from ringraft.state.records import Item
from ringraft.state.training.continuous import is_continuous
from ringraft.training.controller.surplus import cancel_surplus

WARM_UP_S_MAX: Final = 10**8
BODY: Final = Object(
    {
        "work_id": Field(ID, "The item that the program fills.", required=True),
        "token": Field(Integer(), "The fencing token of its lease.", required=True),
        "games": Field(Integer(), "The games that the item has so far.", required=True),
        "is_due": Field(Boolean(), "Whether the item has what it waits for.", required=True),
        "has_room": Field(Boolean(), "Whether the worker can take another item.", required=True),
        "switches_models": Field(Boolean(), "Whether the program takes new models while it runs.", required=True),
        "warm_up_s": Field(Number(0, WARM_UP_S_MAX), "The time from its start to its first games.", required=True),
        "is_early": Field(Boolean(), "Whether a loop's item lacks games, and only asks if it must give up its place."),
        "slots": Field(Integer(1), "The worker's slots; 1 if left out."),
    }
)
VERB: Final = Verb("successor", Role.WORKER, True, False, Checker(BODY))


async def successor(call: Call) -> Successor:
    await at_leader(call)
    replica, body = call.node.replica, call.body
    await _cancel_surplus(call)
    _, verdict = _decide(call)
    if verdict.action == "stop":
        await replica.log_reservations()
    if verdict.action != "next":
        return {"action": verdict.action, "why": verdict.why or None, "item": None}
    op = GrantSuccessor(body["work_id"], body["token"], call.principal.node_id, verdict.queued)
    granted = await commit(call, call.command(VERB, op), VERB)
    following = replica.machine.item(granted["claimed"][0], granted["tokens"][0])
    if following is None or following["lease"] is None or following["lease"]["token"] != granted["tokens"][0]:
        return {"action": "stop", "why": "the next item has ended already", "item": None}
    return {"action": "next", "why": None, "item": following}


async def _cancel_surplus(call: Call) -> None:
    """This comes before the answer, or the engine's slot would go to an item that its round no longer needs."""
    replica, body = call.node.replica, call.body
    item = check_token(replica.machine.tables, body["work_id"], body["token"], call.principal.node_id, "renew")
    if isinstance(item, Rejected) or item.has_exited or not is_continuous(replica.machine.tables, item):
        return
    commands = cancel_surplus(replica.machine.tables, item, body["games"])
    # An item that could not be cancelled is played, or cancelled at the next request.
    submitted = (replica.submit(Command(op), deadline_s=call.left_s() / 2) for op in commands)
    await asyncio.gather(*submitted, return_exceptions=True)


def _decide(call: Call) -> tuple[Item, engines.EngineDecision]:
    """Raises Problem."""
    replica, body = call.node.replica, call.body
    tables = replica.machine.tables
    item = check_token(tables, body["work_id"], body["token"], call.principal.node_id, "renew")
    if isinstance(item, Rejected):
        raise Problem(item.code, item.detail)
    if item.has_exited:
        return item, engines.EngineDecision("next")  # A repeated request gets its first answer, by its idempotency key.
    if item.state is not RUNNING or not is_continuous(tables, item):
        raise Problem("wrong_state", f"{body['work_id']} is no RUNNING item of continuous self-play")
    warm_up_ms, slots = round(1000 * body["warm_up_s"]), body.get("slots") or 1
    engine = engines.Engine(body["games"], body["is_due"], body["has_room"], body["switches_models"], warm_up_ms, slots)
    engine = engine._replace(is_early=bool(body.get("is_early")))
    return item, engines.decide(tables, replica.scheduler, item, engine, replica.log_now_ms())


def routes() -> list[Route]:
    example = {"work_id": "w-1", "token": 4096, "games": 37, "is_due": True, "has_room": True}
    return [
        Route("POST", "/work/successor", successor, (Role.WORKER,), "Get the next item of continuous self-play", "work",
              answers=[Answer(200, "Whether to keep the item, go on with the next, or stop the program.", Successor)],
              problems=("idempotency_mismatch", "not_found", "stale_token", "already_final", "wrong_state", "conflict"),
              body=BODY, body_example=example | {"switches_models": True, "warm_up_s": 60}, writes=True,
              doc="The next item takes over the slot and the resources. The first one must still be completed."),
    ]  # fmt: skip
