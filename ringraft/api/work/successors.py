"""The route on which a worker asks what to do with an engine of continuous self-play (``scheduling/engines.py``)."""

from __future__ import annotations

import asyncio
from typing import Final

from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, Call, Route
from ringraft.api.server.verbs import Verb
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import Checker
from ringraft.requests.leases import SuccessorRequest
from ringraft.responses.work import Successor, WorkItem
from ringraft.scheduling import engines
from ringraft.state.commands import GrantSuccessor
from ringraft.state.model import RUNNING, Command, Rejected
from ringraft.state.queue.decide.item import check_token
from ringraft.state.records import Item
from ringraft.state.training.continuous import is_continuous
from ringraft.training.controller.surplus import cancel_surplus

BODY: Final = SuccessorRequest.schema()
VERB: Final = Verb("successor", Role.WORKER, True, False, Checker(BODY))


async def successor(call: Call) -> Successor:
    await at_leader(call)
    replica, asked = call.node.replica, call.body_as(SuccessorRequest)
    await _cancel_surplus(call, asked)
    _, verdict = _decide(call, asked)
    if verdict.action == "stop":
        await replica.log_reservations()
    if verdict.action != "next":
        return {"action": verdict.action, "why": verdict.why or None, "item": None}
    op = GrantSuccessor(asked.work_id, asked.token, call.principal.node_id, verdict.queued)
    granted = await commit(call, call.command(VERB, op), VERB)
    work_id, token = granted["claimed"][0], granted["tokens"][0]
    following: WorkItem | None = replica.machine.item(work_id, token)
    if following is None or following["lease"] is None or following["lease"]["token"] != token:
        return {"action": "stop", "why": "the next item has ended already", "item": None}
    return {"action": "next", "why": None, "item": following}


async def _cancel_surplus(call: Call, asked: SuccessorRequest) -> None:
    """This comes before the answer, or the engine's slot would go to an item that its round no longer needs."""
    replica = call.node.replica
    item = check_token(replica.machine.tables, asked.work_id, asked.token, call.principal.node_id, "renew")
    if isinstance(item, Rejected) or item.has_exited or not is_continuous(replica.machine.tables, item):
        return
    commands = cancel_surplus(replica.machine.tables, item, asked.games)
    # An item that could not be cancelled is played, or cancelled at the next request.
    submitted = (replica.submit(Command(op), deadline_s=call.left_s() / 2) for op in commands)
    await asyncio.gather(*submitted, return_exceptions=True)


def _decide(call: Call, asked: SuccessorRequest) -> tuple[Item, engines.EngineDecision]:
    """Raises Problem."""
    replica = call.node.replica
    tables = replica.machine.tables
    item = check_token(tables, asked.work_id, asked.token, call.principal.node_id, "renew")
    if isinstance(item, Rejected):
        raise Problem(item.code, item.detail)
    if item.has_exited:
        return item, engines.EngineDecision("next")  # A repeated request gets its first answer, by its idempotency key.
    if item.state is not RUNNING or not is_continuous(tables, item):
        raise Problem("wrong_state", f"{asked.work_id} is no RUNNING item of continuous self-play")
    warm_up_ms, slots = round(1000 * asked.warm_up_s), asked.slots
    engine = engines.Engine(asked.games, asked.is_due, asked.has_room, asked.switches_models, warm_up_ms, slots)
    engine = engine._replace(is_early=asked.is_early)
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
