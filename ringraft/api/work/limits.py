"""What holds work back by rule: how much a node may hold of a type, and configs in quarantine."""

from __future__ import annotations

from typing import Any

from ringraft.api.server import rfc3339
from ringraft.api.server.bodies import WORK_TYPE_ALIASES
from ringraft.api.server.call import Call, Reply
from ringraft.api.server.responses import AT, COUNT, FLAG, TEXT, TIME_OR_NULL, listed, shape, word
from ringraft.api.server.route import Answer, Consistency, Route
from ringraft.api.server.verbs import Verb
from ringraft.auth.principals import Principal, Role
from ringraft.base.schema import ID, NAME, NODE_ID, Array, Checker, Field, Integer, Nullable, Object
from ringraft.state.commands import LiftQuarantine, Op, SetNodeLimits
from ringraft.state.decide.node_limit import NODE_LIMIT_MAX
from ringraft.state.scheduling.policy import EVERY_NODE

CHANGES_MAX = 100
"""Limits set by one request."""

LIMITS = Object(
    {
        "limits": Field(
            Array(
                Object(
                    {
                        "node_id": Field(Nullable(NODE_ID), "Each node without a limit of its own when left out."),
                        "work_type": Field(ID, required=True),
                        "limit": Field(Nullable(Integer(0, NODE_LIMIT_MAX)), "Held at once; null: any.", required=True),
                    }
                ),
                CHANGES_MAX,
                1,
            ),
            required=True,
        )
    }
)
LIFT = Object(
    {
        "work_type": Field(ID, required=True),
        "config": Field(NAME, "Such as `hex8_2p`.", required=True),
    }
)

Body = dict[str, Any]


def _limits(body: Body, _principal: Principal) -> Op:
    return SetNodeLimits(
        tuple(
            (
                EVERY_NODE if one.get("node_id") is None else one["node_id"].lower(),
                WORK_TYPE_ALIASES.get(one["work_type"], one["work_type"]),
                one["limit"],
            )
            for one in body["limits"]
        )
    )


def _lift(body: Body, _principal: Principal) -> Op:
    return LiftQuarantine(WORK_TYPE_ALIASES.get(body["work_type"], body["work_type"]), body["config"])


def _as_is(value: Body, _items: object, _body: Body) -> Body:
    return value


SET_LIMITS = Verb("limits", Role.ADMIN, True, False, Checker(LIMITS), _limits, _as_is)
LIFT_ONE = Verb("quarantine/lift", Role.SUBMITTER, True, False, Checker(LIFT), _lift, _as_is)


async def set_limits(call: Call) -> Reply:
    """Change the limits that are named."""
    return await call.service.decide(call, SET_LIMITS, call.command(SET_LIMITS, _limits(call.body, call.principal)))


async def lift(call: Call) -> Reply:
    """Grant a config again."""
    return await call.service.decide(call, LIFT_ONE, call.command(LIFT_ONE, _lift(call.body, call.principal)))


async def limits(call: Call) -> Reply:
    """Every limit, and who holds how much of what it limits."""
    tables = call.node.replica.machine.tables
    held = tables.indexes.held_types
    items = [
        {
            "node_id": None if name == EVERY_NODE else name,
            "work_type": work_type,
            "limit": record.limit,
            "held": {of: count for (of, kind), count in sorted(held.items()) if kind == work_type}
            if name == EVERY_NODE
            else {name: held.get((name, work_type), 0)},
        }
        for (name, work_type), record in sorted(tables.node_limits.items())
    ]
    return Reply({"items": items})


async def quarantine(call: Call) -> Reply:
    """Configs that fail fast."""
    found = call.node.replica.machine.tables.faults
    items = [
        {
            "work_type": record.work_type,
            "config": record.class_key,
            "is_held": record.since_wall_ms is not None,
            "since": None if record.since_wall_ms is None else rfc3339.text(record.since_wall_ms),
            "failures": record.failures,
            "nodes": list(record.nodes),
            "error": record.error,
        }
        for _, record in sorted(found.items())
    ]
    return Reply({"items": items})


LIMIT_SHAPE = shape({"node_id": {"type": ["string", "null"]}, "work_type": TEXT, "limit": COUNT, "held": {}})
LIMIT_EXAMPLE = {"node_id": None, "work_type": "selfplay", "limit": 4, "held": {"w1": 2}}
FAULT_SHAPE = shape(
    {
        **{"work_type": TEXT, "config": TEXT, "is_held": FLAG, "since": TIME_OR_NULL, "failures": COUNT},
        **{"nodes": listed(TEXT), "error": TEXT},
    }
)
FAULT_EXAMPLE = {
    **{"work_type": "selfplay", "config": "hex8_2p", "is_held": True, "since": AT, "failures": 5},
    **{"nodes": ["w1", "w2", "w3"], "error": "cannot load the model"},
}
WRITTEN = ("idempotency_mismatch", "conflict", "queue_full")


def routes() -> list[Route]:
    """The rows of what holds work back by rule."""
    return [
        Route("POST", "/work/limits", set_limits, (Role.ADMIN,), "Limit what a node holds at once", "work",
              answers=[Answer(200, "How many were changed.", shape({"status": word("set"), "count": COUNT}),
                              {"status": "set", "count": 1})],
              problems=WRITTEN, writes=True, body=LIMITS,
              body_example={"limits": [{"work_type": "selfplay", "limit": 4}]},
              doc="Counted by leases in the log, not by what a node reports. A node's own limit goes before the one "
                  "for every node; 0 keeps the type away from it. What is held already goes on."),
        Route("GET", "/work/limits", limits, (Role.READER,), "What a node may hold at once", "work",
              answers=[Answer(200, "All limits.", shape({"items": listed(LIMIT_SHAPE)}), {"items": [LIMIT_EXAMPLE]})],
              consistency=Consistency.STALE),
        Route("GET", "/work/quarantine", quarantine, (Role.READER,), "Configs that fail fast", "work",
              answers=[Answer(200, "Those in quarantine (`is_held`), and those suspected.",
                              shape({"items": listed(FAULT_SHAPE)}), {"items": [FAULT_EXAMPLE]})],
              consistency=Consistency.STALE,
              doc="`quarantine_failures` failures in a row, each within `quarantine_fast_s` of its start, on "
                  "`quarantine_nodes` nodes, put a (type, config) class into quarantine: nothing of it is granted "
                  "until it is lifted. A completion ends a mere suspicion."),
        Route("POST", "/work/quarantine/lift", lift, (Role.SUBMITTER,), "Grant a config again", "work",
              answers=[Answer(200, "It is granted again.",
                              shape({"status": word("lifted"), "work_type": TEXT, "config": TEXT}),
                              {"status": "lifted", "work_type": "selfplay", "config": "hex8_2p"})],
              problems=("not_found", "idempotency_mismatch", "queue_full"), writes=True, body=LIFT,
              body_example={"work_type": "selfplay", "config": "hex8_2p"}),
    ]  # fmt: skip
