"""Routes that show the leader, start an election and transfer leadership."""

from __future__ import annotations

import logging
from typing import cast

from ringraft.api.cluster.health import local_leader, voters
from ringraft.api.server.forward import Forwarded, NoAnswer, NotSent, forward_to_node
from ringraft.api.server.partition import voter_ids
from ringraft.api.server.route import Answer, Call, Consistency, Handler, Reply, Route
from ringraft.api.work.locks import ask_leader_lease, leader_lease
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.consensus.base import Indeterminate, NotLeader, Unavailable
from ringraft.consensus.base import Role as LogRole
from ringraft.requests.base import Request
from ringraft.requests.consensus import LeaderAnnouncement, LeaderTransfer, NewElection, VoteRequest, VoterHeartbeat
from ringraft.responses.consensus import Announcement, ElectionStarted, ElectionStatus, Transferred, Vote

log = logging.getLogger(__name__)

EXAMPLES = {"node_id": "n2", "holder": "n2", "priority": 0, "epoch": 4, "ttl_s": 10}
REASON_DEFAULT = "external_request"


async def election_status(call: Call) -> ElectionStatus:
    """Return the leader, the candidates and the recent elections."""
    status = call.service.status()
    rows = voters(call)
    ranked = sorted(rows, key=lambda row: (row["priority"] or 0, row["node_id"].lower()), reverse=True)
    return {
        "mode": call.node.consensus_mode,
        "leader_id": status.acting_leader_id,
        "local_leader_id": local_leader(call),
        "term": status.epoch.number,
        "candidates": [row["node_id"] for row in ranked],
        "voters": [
            {
                "node_id": row["node_id"],
                "priority": row["priority"],
                "last_contact_s": row["last_contact_s"],
                "up_to_date": row["behind"] == 0,
            }
            for row in rows
        ],
        "quorum_size": len(rows) // 2 + 1,
        "in_progress": status.role is LogRole.CANDIDATE or status.acting_leader_id is None,
        "last_elections": call.node.last_elections(),
    }


async def vote(call: Call) -> Vote:
    """Grant the leader lease to a candidate."""
    response = await ask_leader_lease(call, "request")
    if not response["granted"]:
        raise Problem(
            "lease_held",
            f"this voter has granted the leader lease to {response['holder'] or 'nobody else'}",
            members=dict(response),
        )
    return cast(Vote, response)


async def coordinator(call: Call) -> Announcement:
    """Handle another voter's announcement that it holds the leader lease."""
    return leader_lease(call).handle_announcement(call.body_as(LeaderAnnouncement))


async def heartbeat(call: Call) -> Announcement:
    """Handle another voter's heartbeat."""
    return leader_lease(call).handle_heartbeat(call.body_as(VoterHeartbeat))


async def election_start(call: Call) -> Reply:
    """Change the leader: transfer leadership, or start an election if there is no leader."""
    service = call.service
    reason = call.body_as(NewElection).reason or REASON_DEFAULT
    started = Reply(ElectionStarted(started=True, reason=reason), 202)
    status = service.status()
    leader = status.acting_leader_id
    if leader is None:
        no_leader = service.no_leader()
        if no_leader.code == "no_quorum":
            raise Problem("conflict", f"an election cannot succeed now: {no_leader.detail}")
        call.node.consensus.campaign(reason)
        log.info("election requested action=election_start kind=campaign by=%s", call.principal.name)
        return started
    if leader == service.node_id:
        try:
            new_leader = await call.node.consensus.transfer(None, deadline_s=call.left_s())
        except NotLeader:
            raise Problem("conflict", "the leader changed during the request; retry") from None
        except (Unavailable, Indeterminate) as error:
            raise Problem("conflict", f"could not transfer leadership away from {leader}: {error}") from None
        log.info("election requested action=election_start kind=transfer to=%s by=%s", new_leader, call.principal.name)
        return started
    url = service.node_url(leader)
    if call.is_forwarded or url is None:
        raise Problem("conflict", f"the leader changed to {leader} during the request; retry")
    try:
        return await forward_to_node(call, leader, url, Forwarded.of(call))
    except (NotSent, NoAnswer):
        raise Problem(
            "conflict", f"the leader {leader} did not respond; an election will start automatically"
        ) from None


async def election_transfer(call: Call) -> Transferred | Reply:
    """Transfer leadership to a voter, and respond once that voter leads."""
    service, to = call.service, call.body_as(LeaderTransfer).to
    to = next((voter for voter in voter_ids(service.status()) if voter.lower() == to.lower()), to)
    while (leader := service.status().acting_leader_id) is None:
        if call.is_forwarded or call.left_s() <= 0:
            raise service.no_leader()
        await service.leaders.wait(call.left_s(), since=service.leaders.changes)
    if call.node.replica.is_drained(to):
        raise Problem("conflict", f"{to} is drained and would transfer leadership again; undrain it first")
    if leader == to:
        return {"leader_id": leader, "term": service.status().epoch.number}
    if leader != service.node_id:
        return await _forward_transfer(call, leader)
    try:
        new_leader = await call.node.consensus.transfer(to, deadline_s=call.left_s())
    except NotLeader:
        raise Problem("conflict", "the leader changed during the request; retry") from None
    except Unavailable as error:
        raise Problem("conflict", str(error)) from None
    except Indeterminate as error:
        raise Problem("commit_unknown", f"{error}; GET /election/status shows the leader") from None
    log.info("transferred leadership action=election_transfer to=%s by=%s", new_leader, call.principal.name)
    return {"leader_id": new_leader, "term": service.status().epoch.number}


async def _forward_transfer(call: Call, leader: str) -> Reply:
    """Forward the transfer request to the leader."""
    url = call.service.node_url(leader)
    if call.is_forwarded or url is None:
        raise Problem("conflict", f"the leader changed to {leader} during the request; retry")
    try:
        return await forward_to_node(call, leader, url, Forwarded.of(call))
    except NotSent as error:
        raise Problem("conflict", f"the leader {leader} did not accept the request: {error}") from None
    except NoAnswer:
        message = f"the leader {leader} did not respond; GET /election/status shows the leader"
        raise Problem("commit_unknown", message) from None


def _lease_routes() -> list[Route]:
    """The HTTP routes of the leader lease election. Voters themselves send these messages over the Raft transport."""

    def row(name: str, handler: Handler, summary: str, request: type[Request], answer: Answer) -> Route:
        body = request.schema()
        return Route("POST", f"/election/{name}", handler, (Role.PEER,), summary, "election", answers=[answer],
                     problems=("lease_held", "not_in_this_mode"), body=body, is_local=True,
                     body_example={field: EXAMPLES[field] for field in body.fields})  # fmt: skip

    return [
        row("vote", vote, "Request the leader lease from a voter", VoteRequest,
            Answer(200, "The lease was granted.", Vote)),
        row("coordinator", coordinator, "Announce the holder of the leader lease", LeaderAnnouncement,
            Answer(200, "`accepted` is false if this voter knows a newer epoch.", Announcement)),
        row("heartbeat", heartbeat, "Send a voter's heartbeat", VoterHeartbeat,
            Answer(200, "This voter's own state.", Announcement)),
    ]  # fmt: skip


def routes() -> list[Route]:
    return [
        *_lease_routes(),
        Route("GET", "/election/status", election_status, (Role.READER,), "Get the leader and the candidates",
              "election", answers=[Answer(200, "The election status.", ElectionStatus)],
              consistency=Consistency.LINEARIZABLE),
        Route("POST", "/election/start", election_start, (Role.ADMIN,), "Change the leader", "election",
              answers=[Answer(202, "The election or transfer has started.", ElectionStarted)],
              problems=("conflict",), body=NewElection.schema(),
              body_required=False, body_example={"reason": "maintenance"}, writes=True),
        Route("POST", "/election/transfer", election_transfer, (Role.ADMIN,), "Transfer leadership to a voter",
              "election", answers=[Answer(200, "The voter is now the leader.", Transferred)],
              problems=("conflict",), body=LeaderTransfer.schema(),
              body_example={"to": "n2"}, writes=True),
    ]  # fmt: skip
