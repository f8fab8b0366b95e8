"""Nodes that are to have no more work, as an administrator says."""

from __future__ import annotations

from typing import Any

from ringraft.api.server.call import Call, Reply
from ringraft.api.server.forward import Passed
from ringraft.api.server.responses import TEXT, shape, word
from ringraft.api.server.route import Answer, Route
from ringraft.api.server.verbs import Verb
from ringraft.auth.principals import Principal, Role
from ringraft.base.schema import NODE_ID, Checker, Field, Object
from ringraft.state.commands import DrainNode, Op, UndrainNode

Body = dict[str, Any]

NODE = Object({"node_id": Field(NODE_ID, "A node that the cluster knows.", required=True)})


def _drain(body: Body, principal: Principal) -> Op:
    return DrainNode(body["node_id"], principal.name)


def _undrain(body: Body, _principal: Principal) -> Op:
    return UndrainNode(body["node_id"])


def _as_is(value: Body, _items: object, _body: Body) -> Body:
    return value


VERBS = {
    name: Verb(name, Role.ADMIN, True, False, Checker(NODE), build, _as_is)
    for name, build in (("drain", _drain), ("undrain", _undrain))
}


async def change(call: Call) -> Reply:
    """Drain or undrain a node."""
    assert call.route is not None
    verb = VERBS[call.route.path.rpartition("/")[2]]
    passed = Passed("POST", call.route.path, {}, call.body)
    outcome = await call.service.outcome(call, call.command(verb, verb.build(call.body, call.principal)), passed, verb)
    return outcome if isinstance(outcome, Reply) else Reply(outcome.value)


def routes() -> list[Route]:
    """The rows of draining."""

    def one(name: str, status: str, summary: str, doc: str) -> Route:
        return Route("POST", f"/admin/{name}", change, (Role.ADMIN,), summary, "admin", writes=True, body=NODE,
                     answers=[Answer(200, "It is so in the log.", shape({"status": word(status), "node_id": TEXT}),
                                     {"status": status, "node_id": "w1"})],
                     problems=("not_found", "conflict", "idempotency_mismatch", "queue_full"),
                     body_example={"node_id": "w1"}, doc=doc)  # fmt: skip

    return [
        one("drain", "drained", "Give a node no more work",
            "It is granted nothing until it is undrained, over restarts too; what it holds goes on. A claim of it is "
            "answered at once with the reason `node_draining`. A leader hands leadership to a voter that is not "
            "drained. `/peers` and `/status` say `drained`."),
        one("undrain", "undrained", "Give a node work again", "A node that is not drained stays so."),
    ]  # fmt: skip
