"""What SWIM says, for whoever looks into how the membership comes to its verdicts."""

from __future__ import annotations

from collections import Counter

from ringraft.api.server.call import Call, Reply
from ringraft.api.server.responses import COUNT, FLAG, MAP, TEXT, TEXT_OR_NULL, listed, shape, word
from ringraft.api.server.route import Answer, Route
from ringraft.auth.principals import Role
from ringraft.membership.base import MemberState

STATES = tuple(state.value for state in MemberState)


async def status(call: Call) -> Reply:
    """Whether SWIM runs here, and how it fares."""
    detection = call.node.detection
    swim = detection.swim
    counts = Counter(one.state.value for one in swim.sightings.all().values()) if swim is not None else Counter()
    return Reply(
        {
            "enabled": swim is not None,
            "mode": detection.mode.value if detection.mode is not None else None,
            "members": {state: counts[state] for state in STATES},
            "unreached": detection.unreached(),
            **(swim.status() if swim is not None else {"name": "", "address": None, "counters": {}}),
        }
    )


async def members(call: Call) -> Reply:
    """Every node that SWIM met, without this one."""
    swim = call.node.detection.swim
    sightings = swim.sightings.all().values() if swim is not None else ()
    now_s = call.node.clock.monotonic_s()
    items = [
        {
            "node_id": one.report.node_id,
            "incarnation": one.report.incarnation,
            "state": one.state.value,
            "since_s": round(now_s - one.since_s, 3),
            "address": one.report.swim,
            "addresses": list(one.report.addresses),
            "roles": list(one.report.roles),
            "version": one.report.version,
        }
        for one in sorted(sightings, key=lambda one: one.report.node_id)
    ]
    return Reply({"items": items, "next_cursor": None})


def routes() -> list[Route]:
    """The rows of SWIM; in the mode ``http`` they say that there is none."""
    counts = {"alive": 4, "suspect": 0, "dead": 1, "left": 0}
    row = shape(
        {
            "node_id": TEXT,
            "incarnation": COUNT,
            "state": word(*STATES),
            "since_s": {"type": "number"},
            "address": TEXT,
            "addresses": {"type": "array"},
            "roles": {"type": "array"},
            "version": TEXT,
        }
    )
    example = {
        "node_id": "n2",
        "incarnation": 3,
        "state": "alive",
        "since_s": 12.5,
        "address": "127.0.0.1:9771",
        "addresses": ["127.0.0.1:8771"],
        "roles": ["voter"],
        "version": "0.1.0",
    }
    overview = shape(
        {
            "enabled": FLAG,
            "mode": TEXT_OR_NULL,
            "members": MAP,
            "unreached": {"type": "array"},
            "name": TEXT,
            "address": TEXT_OR_NULL,
            "counters": MAP,
        }
    )
    said = {
        "enabled": True,
        "mode": "swim",
        "members": counts,
        "unreached": [],
        "name": "n1~2",
        "address": "127.0.0.1:9770",
        "encrypted": True,
        "probe_s": 0.5,
        "probe_timeout_s": 0.25,
        "counters": {"probes_sent": 120, "probes_failed": 0},
    }
    listing = shape({"items": listed(row), "next_cursor": TEXT_OR_NULL})
    return [
        Route("GET", "/swim/status", status, (Role.READER,), "How SWIM fares here", "membership",
              answers=[Answer(200, "Counters are the protocol's own.", overview, said)], is_local=True),
        Route("GET", "/swim/members", members, (Role.READER,), "Whom SWIM met", "membership",
              answers=[Answer(200, "Sorted by id, whole.", listing, {"items": [example], "next_cursor": None})],
              is_local=True),
    ]  # fmt: skip
