"""What each submitter may have beside the others: a share of the grants, and how much at once."""

from __future__ import annotations

from typing import Any

from ringraft.api.server.call import Call, Reply
from ringraft.api.server.responses import COUNT, TEXT, listed, shape, word
from ringraft.api.server.route import Answer, Consistency, Route
from ringraft.api.server.verbs import Verb
from ringraft.auth.principals import Principal, Role
from ringraft.base.schema import NAME, Array, Checker, Field, Integer, Nullable, Object
from ringraft.state.commands import Op, SetShares
from ringraft.state.decide.share import BOUNDS
from ringraft.state.records import ShareRecord
from ringraft.state.scheduling.policy import EVERYBODY, OPERATOR, WEIGHT_DEFAULT, share_of

CHANGES_MAX = 100
"""Submitters named by one request."""

SHARES = Object(
    {
        "shares": Field(
            Array(
                Object(
                    {
                        "submitter": Field(
                            NAME, f"Such as `submitter:alice`; `{EVERYBODY}`: each without an own value.", required=True
                        ),
                        "weight": Field(Nullable(Integer(*BOUNDS["weight"])), f"{WEIGHT_DEFAULT} when null."),
                        "items": Field(Nullable(Integer(*BOUNDS["items"])), "Live items at once; null: any."),
                        "leases": Field(Nullable(Integer(*BOUNDS["leases"])), "Leased at once; null: any."),
                    }
                ),
                CHANGES_MAX,
                1,
            ),
            required=True,
        )
    }
)

Body = dict[str, Any]


def _shares(body: Body, _principal: Principal) -> Op:
    said = ((one["submitter"], part, one[part]) for one in body["shares"] for part in BOUNDS if part in one)
    return SetShares(tuple(said))


SET_SHARES = Verb("shares", Role.ADMIN, True, False, Checker(SHARES), _shares, lambda value, _items, _body: value)


async def set_shares(call: Call) -> Reply:
    """Change what is named of the submitters that are named."""
    return await call.service.decide(call, SET_SHARES, call.command(SET_SHARES, _shares(call.body, call.principal)))


async def shares(call: Call) -> Reply:
    """Every submitter with live items or a share of its own."""
    tables = call.node.replica.machine.tables
    live, leased = tables.indexes.live_of, tables.indexes.leased_of
    items = [
        {
            "submitter": name or OPERATOR,
            "weight": share_of(tables, name, "weight") or WEIGHT_DEFAULT,
            "items_max": share_of(tables, name, "items"),
            "leases_max": share_of(tables, name, "leases"),
            "items": live.get(name, 0),
            "leases": leased.get(name, 0),
        }
        for name in sorted((live.keys() | tables.shares.keys()) - {EVERYBODY})
    ]
    every = tables.shares.get(EVERYBODY) or ShareRecord(EVERYBODY)
    usual = {"weight": every.weight or WEIGHT_DEFAULT, "items_max": every.items, "leases_max": every.leases}
    return Reply({"items": items, "default": usual})


MOST = {"type": ["integer", "null"]}
USUAL_SHAPE = shape({"weight": COUNT, "items_max": MOST, "leases_max": MOST})
SHARE_SHAPE = shape(
    {"submitter": TEXT, "weight": COUNT, "items_max": MOST, "leases_max": MOST, "items": COUNT, "leases": COUNT}
)
EXAMPLE = {
    "items": [
        {**{"submitter": "submitter:alice", "weight": 20, "items_max": 50_000, "leases_max": None}, "items": 812,
         "leases": 9}
    ],
    "default": {"weight": WEIGHT_DEFAULT, "items_max": None, "leases_max": None},
}  # fmt: skip


def routes() -> list[Route]:
    """The rows of what submitters may have."""
    return [
        Route("POST", "/work/shares", set_shares, (Role.ADMIN,), "Give a submitter another share or quota", "work",
              answers=[Answer(200, "Of how many submitters something changed.",
                              shape({"status": word("set"), "count": COUNT}), {"status": "set", "count": 1})],
              problems=("idempotency_mismatch", "conflict", "queue_full"), writes=True, body=SHARES,
              body_example={"shares": [{"submitter": "submitter:alice", "weight": 20, "items": 50_000}]},
              doc="Submitters take turns before their classes do: while one of weight w has work for those who claim, "
                  "another one of weight v is granted at most v/w + 1 items before it, whatever it submits. A "
                  "submitter is the role and name of its token; campaigns, schedules and the cluster's secret are "
                  f"`{OPERATOR}`. Beyond `items` an add is refused (429), beyond `leases` items wait "
                  "(`QuotaExceeded`). What is not named stays."),
        Route("GET", "/work/shares", shares, (Role.READER,), "What submitters have and may have", "work",
              answers=[Answer(200, "Those with live items or a share of their own.",
                              shape({"items": listed(SHARE_SHAPE), "default": USUAL_SHAPE}), EXAMPLE)],
              consistency=Consistency.STALE),
    ]  # fmt: skip
