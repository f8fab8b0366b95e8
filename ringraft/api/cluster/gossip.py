"""Routes of gossip and of the SWIM failure detector. Gossip never affects leadership, votes or leases."""

from __future__ import annotations

from collections import Counter

from ringraft.api.server import responses
from ringraft.api.server.responses import COUNT, FLAG, MAP, NUMBER, TEXT, TEXT_OR_NULL, array, enum, shape
from ringraft.api.server.route import Answer, Call, Reply, Route
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.gossip.wire import MESSAGE, BadGossip, parse
from ringraft.membership.base import MemberState


async def exchange(call: Call) -> Reply:
    """Merge another node's gossip and return the entries that it lacks.

    A worker token may send only its own node's entry. A peer may relay the entries of other nodes.
    """
    call.principal.check_node(call.body["sender"])
    try:
        message = parse(call.body)
    except BadGossip as error:
        raise Problem("invalid_field", str(error)) from None
    own = call.node.identity.cluster_id
    if message.cluster_id is not None and own is not None and message.cluster_id != own:
        raise Problem("conflict", f"{message.sender} belongs to cluster {message.cluster_id}, not {own}")
    return Reply(call.node.gossip.receive(message, relays=call.principal.role is not Role.WORKER))


async def peers(call: Call) -> Reply:
    """Return the nodes known through gossip, with the age of their entries and their promoted models."""
    return Reply({"items": call.node.gossip.peers()})


def _gossip_routes() -> list[Route]:
    held = shape({"config": TEXT, "version": COUNT, "sha256": TEXT})
    row = shape({"node_id": TEXT, "incarnation": COUNT, "sequence": COUNT, "age_s": NUMBER, "models": array(held)})
    row_example = {"node_id": "w1", "incarnation": 3, "sequence": 12, "age_s": 4.2,
                   "models": [{"config": "hex8_2p", "version": 4, "sha256": "0f" * 32}]}  # fmt: skip
    answer = shape(
        {"cluster_id": TEXT_OR_NULL, "sender": TEXT, "incarnation": COUNT},
        optional={
            "versions": responses.MAP,
            "complete": responses.FLAG,
            "want": array(TEXT),
            "entries": array(responses.MAP),
        },
    )
    example = {"cluster_id": "c-1f2e3d4c5b6a7980", "sender": "n1", "incarnation": 3, "want": ["w1"]}
    return [
        Route("POST", "/gossip", exchange, (Role.PEER, Role.WORKER), "Exchange gossip", "nodes",
              answers=[Answer(200, "The gossip entries that the sender lacks, and those that it should send.", answer,
                              example)],
              problems=("conflict",), body=MESSAGE, is_local=True,
              body_example={"sender": "w1", "incarnation": 3, "versions": {"w1": [3, 12]}}),
        Route("GET", "/gossip/peers", peers, (Role.READER,), "List the nodes known through gossip", "nodes",
              is_local=True,
              answers=[Answer(200, "Sorted by id.", shape({"items": array(row)}), {"items": [row_example]})]),
    ]  # fmt: skip


STATES = tuple(state.value for state in MemberState)


async def swim_status(call: Call) -> Reply:
    """Return whether SWIM runs on this node, and its counters."""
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


async def swim_members(call: Call) -> Reply:
    """Return the other nodes that SWIM knows."""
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


def _swim_routes() -> list[Route]:
    """Return ``/swim/status`` and ``/swim/members``. In the membership mode ``http`` they report SWIM as disabled."""
    counts = {"alive": 4, "suspect": 0, "dead": 1, "left": 0}
    row = shape(
        {
            "node_id": TEXT,
            "incarnation": COUNT,
            "state": enum(*STATES),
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
    status_example = {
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
    listing = shape({"items": array(row), "next_cursor": TEXT_OR_NULL})
    return [
        Route("GET", "/swim/status", swim_status, (Role.READER,), "Get this node's SWIM status", "membership",
              answers=[Answer(200, "Whether SWIM runs, and its counters.", overview, status_example)], is_local=True),
        Route("GET", "/swim/members", swim_members, (Role.READER,), "List the nodes known to SWIM", "membership",
              answers=[Answer(200, "All nodes, sorted by id.", listing, {"items": [example], "next_cursor": None})],
              is_local=True),
    ]  # fmt: skip


def routes() -> list[Route]:
    return [*_gossip_routes(), *_swim_routes()]
