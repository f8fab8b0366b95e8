"""Routes that register nodes, receive their heartbeats and drain them."""

from __future__ import annotations

import hashlib
from typing import cast

from ringraft.api.server.bodies import REGISTRATION
from ringraft.api.server.context import founding_id_of
from ringraft.api.server.leader import at_leader, commit, commit_verb
from ringraft.api.server.route import Answer, Call, Route
from ringraft.api.server.trust import permitted_secrets, vouched
from ringraft.api.server.verbs import Body, Verb, capabilities, games_offer
from ringraft.api.server.voters import voter_addresses
from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import Problem
from ringraft.base.item_fields import WORK_TYPE_ALIASES
from ringraft.base.schema import (
    INTEGER_MAX,
    NODE_ID,
    Anything,
    Array,
    Boolean,
    Checker,
    Field,
    Integer,
    Map,
    Nullable,
    Number,
    Object,
    String,
)
from ringraft.games.releases import is_unsupported
from ringraft.membership.pace import LEASE_PACES
from ringraft.membership.table import MEMBERS_MAX
from ringraft.membership.wire import (
    ADDRESSES_MAX,
    GPUS_MAX,
    HEARD_MAX,
    RESOURCES_MAX,
    ROLES_MAX,
    TEXT_MAX,
    BadHeartbeat,
)
from ringraft.responses.admin import DrainChanged
from ringraft.responses.cluster import Heartbeat, Registered, TrafficNoted
from ringraft.state.commands import DrainNode, NoteTraffic, Op, RegisterNode, UndrainNode
from ringraft.state.model import Command
from ringraft.state.tables import Tables
from ringraft.state.traffic import LOOPS_MAX
from ringraft.tls.trust import authorities_of

_REPORT = {
    "node_id": Field(NODE_ID, required=True),
    "data_id": Field(String(TEXT_MAX), required=True),
    "incarnation": Field(Integer(), required=True),
    "roles": Field(Array(String(TEXT_MAX), ROLES_MAX), required=True),
    "addresses": Field(Array(String(TEXT_MAX), ADDRESSES_MAX), required=True),
    "version": Field(String(TEXT_MAX), required=True),
    "resources": Field(Map(Anything(), RESOURCES_MAX), required=True),
    "gpus": Field(Array(Anything(), GPUS_MAX), required=True),
    "left": Field(Boolean(), "The node is leaving the cluster."),
    "priority": Field(Nullable(Integer()), "The node's election priority."),
    "applied_index": Field(Nullable(Integer()), "The node's applied log index."),
    "swim": Field(String(TEXT_MAX), "The node's SWIM address; empty if SWIM is disabled."),
    "relay": Field(
        String(TEXT_MAX), "The voter that holds the node's relay connection; empty if it is directly reachable."
    ),
}
HEARTBEAT = Object(
    {
        **_REPORT,
        "cluster_id": Field(Nullable(String(TEXT_MAX))),
        "view": Field(Nullable(String(TEXT_MAX)), "The id of the newest member list that the node has."),
        "heard": Field(
            Array(Object({**_REPORT, "age_s": Field(Number(), required=True)}), HEARD_MAX),
            "The nodes that the sender has heard from.",
            required=True,
        ),
    }
)
_BYTES = {name: Field(Integer(0, INTEGER_MAX), required=True) for name in ("in_bytes", "out_bytes")}
TRAFFIC = Object(
    {
        "node_id": Field(NODE_ID, required=True),
        "incarnation": Field(Integer(0, INTEGER_MAX), required=True),
        "number": Field(Integer(0, INTEGER_MAX), "It rises with each report. A repeat counts once.", required=True),
        **_BYTES,
        "loops": Field(
            Array(Object({"id": Field(String(TEXT_MAX), required=True), **_BYTES}), LOOPS_MAX),
            "The parts that were for loops.",
        ),
    }
)
REPORT_EXAMPLE = {
    "node_id": "w1",
    "data_id": "d-5b6a7980",
    "incarnation": 3,
    "roles": ["worker"],
    "addresses": ["127.0.0.1:8780"],
    "version": "0.1.0",
    "resources": {"cpu_percent": 12.5},
    "gpus": [],
}


async def register(call: Call) -> Registered:
    """Register a node, or a new incarnation of one, in the log."""
    body = call.body
    call.principal.check_node(body["node_id"])
    _check_roles(call)
    types = body.get("work_types")
    # Only ringraft's own workers send allow_code. One that is idle and was installed from a voter upgrades itself.
    if "allow_code" in body and is_unsupported(body.get("version") or ""):
        types = []
    asked, allowed = body.get("allow_secrets") or [], []
    if asked:
        await at_leader(call)  # A follower may not know the node's machine yet.
        allowed = permitted_secrets(call.node.replica.machine.tables, call.principal, body["node_id"], asked)
    op = RegisterNode(
        node_id=body["node_id"],
        incarnation=body["incarnation"],
        roles=tuple(dict.fromkeys(body["roles"])),
        work_types=None if types is None else tuple(dict.fromkeys(WORK_TYPE_ALIASES.get(t, t) for t in types)),
        capabilities=capabilities(vouched(call.service.tables(), call.principal, body.get("capabilities") or {})),
        addresses=tuple(body.get("addresses") or ()),
        version=body.get("version") or "",
        games=games_offer(
            body.get("games"),
            allow_code=bool(body.get("allow_code")),
            secrets=body.get("secrets") or (),
            allow_secrets=allowed,
        ),
        price=None if body.get("cost_per_hour") is None else round(body["cost_per_hour"] * 1_000_000),
        slots=body.get("slots") or 0,
    )
    registered: Registered = await commit(call, Command(op))
    if asked:
        registered = {**registered, "allow_secrets": allowed}
    return {**registered, "hop_key": _hop_key(call)} if call.principal.role is Role.WORKER else registered


def _check_roles(call: Call) -> None:
    """Nodes send their credentials to voters, so a worker must not be able to pose as one."""
    if call.principal.role is Role.WORKER and "voter" in call.body["roles"]:
        raise Problem("forbidden", f"{call.principal.name} is a worker's credential and cannot be used by a voter")


def _hop_key(call: Call) -> str:
    """The key with which a worker that has a token verifies the voters' signatures."""
    return call.service.signer.node_key(call.body["node_id"]).hex()


async def traffic(call: Call) -> TrafficNoted:
    """Add the bytes of files that a node has transferred since its last report."""
    body = call.body
    call.principal.check_node(body["node_id"])
    loops = tuple((one["id"], one["in_bytes"], one["out_bytes"]) for one in body.get("loops", ()))
    op = NoteTraffic(body["node_id"], (body["incarnation"], body["number"]), body["in_bytes"], body["out_bytes"], loops)
    noted: TrafficNoted = await commit(call, Command(op))
    return noted


async def heartbeat(call: Call) -> Heartbeat:
    """Record a node's heartbeat and return the member list."""
    call.principal.check_node(call.body["node_id"])
    _check_roles(call)
    try:
        answer: Heartbeat = call.node.membership.heartbeat(call.body)
    except BadHeartbeat as error:
        raise Problem("invalid_field", str(error)) from None
    if answer.get("members") is not None:
        answer |= {"voters": voter_addresses(call.node), "authorities": authorities_of(call.node.channel)}
    if answer["accepted"] and call.principal.role is Role.WORKER:
        answer["hop_key"] = _hop_key(call)  # It changes when the cluster secret is rotated.
    if (tables := call.service.tables()) is not None:
        answer["models_tag"] = _models_tag(tables)
        answer["lease_s"] = min(LEASE_PACES * answer.get("pace_s", 0.0), tables.limits.lease_max_ms / 1000)
        if len(tables.nodes) >= tables.limits.nodes_max and call.body["node_id"].lower() not in tables.nodes:
            call.service.overload.note_limit(f"queue.nodes_max ({tables.limits.nodes_max})")
    if answer["reason"] == "members_full":
        call.service.overload.note_limit(f"the fixed limit of {MEMBERS_MAX} nodes that have reported within an hour")
    return {**answer, "founding_id": founding_id_of(call.node)}


def _models_tag(tables: Tables) -> str:
    """A hash of the best and the newest models. A worker reads ``/models`` only after it has changed."""
    best = sorted(one.model for one in tables.configs.values())
    newest = sorted(one.models[-1] for one in tables.lineages.values() if one.models)
    return hashlib.sha256(b"".join((*best, *newest))).hexdigest()[:16]


def _membership_routes() -> list[Route]:
    return [
        Route("POST", "/nodes/register", register, (Role.WORKER, Role.PEER), "Register a node", "nodes",
              answers=[Answer(200, "The node is registered.", Registered)],
              problems=("conflict", "queue_full"), body=REGISTRATION, writes=True,
              body_example={"node_id": "w1", "incarnation": 3, "roles": ["worker"], "work_types": ["selfplay"],
                            "capabilities": {"cpus": 8}, "addresses": ["127.0.0.1:8780"], "version": "0.1.0"}),
        Route("POST", "/nodes/traffic", traffic, (Role.WORKER, Role.PEER), "Report a node's traffic", "nodes",
              answers=[Answer(200, "The bytes are counted.", TrafficNoted)], problems=("not_found",), body=TRAFFIC,
              writes=True,
              body_example={"node_id": "w1", "incarnation": 3, "number": 1, "in_bytes": 4096, "out_bytes": 512}),
        Route("POST", "/nodes/heartbeat", heartbeat, (Role.WORKER, Role.PEER), "Send a node's heartbeat", "nodes",
              answers=[Answer(200, "The cluster's current membership.", Heartbeat)], body=HEARTBEAT,
              body_example={**REPORT_EXAMPLE, "cluster_id": None, "view": None, "heard": []}),
    ]  # fmt: skip


NODE = Object({"node_id": Field(NODE_ID, "A registered node.", required=True)})


def _drain(body: Body, principal: Principal) -> Op:
    return DrainNode(body["node_id"], principal.name)


def _undrain(body: Body, _principal: Principal) -> Op:
    return UndrainNode(body["node_id"])


VERBS = {
    name: Verb(name, Role.ADMIN, True, False, Checker(NODE), build)
    for name, build in (("drain", _drain), ("undrain", _undrain))
}


async def set_drained(call: Call) -> DrainChanged:
    """Drain or undrain a node."""
    assert call.route is not None
    return cast(DrainChanged, await commit_verb(call, VERBS[call.route.path.rpartition("/")[2]]))


def _drain_routes() -> list[Route]:
    def one(name: str, summary: str, doc: str) -> Route:
        return Route("POST", f"/admin/{name}", set_drained, (Role.ADMIN,), summary, "admin", writes=True, body=NODE,
                     answers=[Answer(200, "The change was committed.", DrainChanged)],
                     problems=("not_found", "conflict", "idempotency_mismatch", "queue_full"),
                     body_example={"node_id": "w1"}, doc=doc)  # fmt: skip

    return [
        one("drain", "Drain a node",
            "The node gets no new leases until it is undrained, even after a restart. Its current leases continue. "
            "Its claims return at once with the reason `node_draining`. A drained leader transfers leadership to a "
            "voter that is not drained. `/peers` and `/status` report `drained`."),
        one("undrain", "Undrain a node", "It also puts a worker that is out of service back."),
    ]  # fmt: skip


def routes() -> list[Route]:
    return [*_membership_routes(), *_drain_routes()]
