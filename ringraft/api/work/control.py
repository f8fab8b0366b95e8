"""What a user says about work that waits: types held back, and shares."""

from __future__ import annotations

from typing import Any

from ringraft.api.server.bodies import WORK_TYPE_ALIASES
from ringraft.api.server.call import Call, Reply
from ringraft.api.server.forward import Passed
from ringraft.api.server.responses import COUNT, COUNTS, TEXT, shape, word
from ringraft.api.server.route import Answer, Consistency, Route
from ringraft.api.server.verbs import Verb
from ringraft.auth.principals import Principal, Role
from ringraft.base.schema import ID, NAME, Checker, Field, Integer, Map, Nullable, Object
from ringraft.state.commands import Op, PauseType, ResumeType, SetWeights
from ringraft.state.decide.control import WEIGHT_MAX, WEIGHTS_MAX
from ringraft.state.scheduling.policy import WEIGHT_DEFAULT

TYPE = {"type": Field(ID, "A work type, or another name of one.")}
_NAMED = Checker(Object({"work_type": Field(ID, required=True)}))

WEIGHT = Nullable(Integer(1, WEIGHT_MAX))
WEIGHTS = Object(
    {
        "types": Field(Map(WEIGHT, WEIGHTS_MAX, ID), f"By work type; null for the usual {WEIGHT_DEFAULT}."),
        "configs": Field(Map(WEIGHT, WEIGHTS_MAX, NAME), "By config, such as `hex8_2p`."),
    }
)

Body = dict[str, Any]


def _pause(body: Body, _principal: Principal) -> Op:
    return PauseType(body["work_type"])


def _resume(body: Body, _principal: Principal) -> Op:
    return ResumeType(body["work_type"])


def _weights(body: Body, _principal: Principal) -> Op:
    types = {WORK_TYPE_ALIASES.get(name, name): weight for name, weight in body.get("types", {}).items()}
    return SetWeights(tuple(types.items()), tuple(body.get("configs", {}).items()))


def _as_is(value: Body, _items: object, _body: Body) -> Body:
    return value


VERBS = {
    name: Verb(f"types/{name}", Role.SUBMITTER, True, False, _NAMED, build, _as_is)
    for name, build in (("pause", _pause), ("resume", _resume))
}


SET_WEIGHTS = Verb("weights", Role.ADMIN, True, False, Checker(WEIGHTS), _weights, _as_is)


async def set_weights(call: Call) -> Reply:
    """Change the weights that are named."""
    return await call.service.decide(call, SET_WEIGHTS, call.command(SET_WEIGHTS, _weights(call.body, call.principal)))


async def weights(call: Call) -> Reply:
    """Every weight other than the usual one."""
    found: dict[str, dict[str, int]] = {"type": {}, "config": {}}
    for record in call.node.replica.machine.tables.weights.values():
        found[record.of][record.name] = record.weight
    types, configs = (dict(sorted(of.items())) for of in found.values())
    return Reply({"types": types, "configs": configs, "default": WEIGHT_DEFAULT})


async def hold_back(call: Call) -> Reply:
    """Pause or resume a work type."""
    assert call.route is not None
    verb, work_type = VERBS[call.route.path.rpartition("/")[2]], call.params["type"]
    # The path says all there is; the key of a repeat stands for this body.
    call.body = {"work_type": WORK_TYPE_ALIASES.get(work_type, work_type)}
    command = call.command(verb, verb.build(call.body, call.principal))
    outcome = await call.service.outcome(call, command, Passed("POST", call.request.path, {}, None), verb)
    return outcome if isinstance(outcome, Reply) else Reply(outcome.value)


def routes() -> list[Route]:
    """The rows of what is said about waiting work."""

    def one(name: str, status: str, summary: str, doc: str) -> Route:
        return Route("POST", f"/work/types/{{type}}/{name}", hold_back, (Role.SUBMITTER,), summary, "work",
                     answers=[Answer(200, "It is so.", shape({"status": word(status), "work_type": TEXT}),
                                     {"status": status, "work_type": "selfplay"})],
                     problems=("idempotency_mismatch", "conflict", "queue_full"), path_fields=TYPE, writes=True,
                     doc=doc)  # fmt: skip

    return [
        one("pause", "paused", "Hold a work type back",
            "Nothing of it is granted until it is resumed; what is leased goes on. `/work/why` says `QueuePaused`, "
            "`/work/status` lists it in `paused_types`. A repeat changes nothing."),
        one("resume", "resumed", "Grant a work type again", "A type that is not paused stays so."),
        Route("POST", "/work/weights", set_weights, (Role.ADMIN,), "Share grants otherwise", "work",
              answers=[Answer(200, "How many were changed.", shape({"status": word("set"), "count": COUNT}),
                              {"status": "set", "count": 1})],
              problems=("idempotency_mismatch", "conflict", "queue_full"), writes=True, body=WEIGHTS,
              body_example={"types": {"training": 40}},
              doc="A (type, config) class has the product of both weights and a share of the grants in proportion. "
                  "What is not named stays. While a class of weight w has work for those who claim, another one of "
                  "weight v is granted at most v/w + 1 items before it."),
        Route("GET", "/work/weights", weights, (Role.READER,), "How grants are shared", "work",
              answers=[Answer(200, "Weights other than the usual one.",
                              shape({"types": COUNTS, "configs": COUNTS, "default": COUNT}),
                              {"types": {"training": 40}, "configs": {}, "default": WEIGHT_DEFAULT})],
              consistency=Consistency.STALE),
    ]  # fmt: skip
