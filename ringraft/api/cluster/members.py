"""Routes that list, add and remove voters and learners."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial

from ringraft.api.cluster.handover import poll_voter
from ringraft.api.cluster.health import progress_of
from ringraft.api.server.context import cluster_id_of
from ringraft.api.server.forward import Forwarded
from ringraft.api.server.leader import on_current_state, submit
from ringraft.api.server.middleware import TIMEOUT_HEADER
from ringraft.api.server.route import Answer, AnsweredElsewhere, Call, Consistency, Reply, Route
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import NODE_ID, Field
from ringraft.consensus.base import Indeterminate, NotLeader, Unavailable
from ringraft.consensus.base import Role as LogRole
from ringraft.replica.replica import WaitersFull
from ringraft.requests.consensus import CATCH_UP_S_MAX, AdditionQuery, NewMember, RemovalQuery
from ringraft.responses.consensus import Copying, Member, MemberRemoved, Members
from ringraft.state.commands import AddLearner, Op, RemoveVoter
from ringraft.state.model import Command, Done
from ringraft.state.records import VoterRecord

log = logging.getLogger(__name__)

RETRY_S = 0.05
"""The pause before a retry while another membership change is in progress."""
COMMIT_SHARE = 0.5
"""The share of a removal's time-out that is kept for committing it."""
ID = {"id": Field(NODE_ID, "The node's id.")}


async def members(call: Call) -> Members:
    """Return the voters and learners according to this node's log."""
    table = call.node.replica.voter_table
    rows = sorted(table.voters.values(), key=lambda record: record.node_id)
    return {
        "items": [member(call, record) for record in rows],
        "next_cursor": None,
        "cluster_id": cluster_id_of(call.node),
        "formation_id": table.formation_id or None,
        "changed_index": table.changed_index,
    }


def member(call: Call, record: VoterRecord) -> Member:
    """One voter or learner as the API shows it."""
    reached, last_contact_s, is_connected = progress_of(call, record.node_id)
    return {
        "node_id": record.node_id,
        "address": record.address,
        "role": "voter" if record.is_voter else "learner",
        "data_id": record.data_id or None,
        "incarnation": record.incarnation,
        "command_version": record.command_version,
        "behind": max(0, call.service.status().last_index - reached),
        "last_contact_s": last_contact_s,
        "connected": is_connected,
    }


async def add(call: Call) -> Reply:
    """Add a node as a learner. It becomes a voter once it has caught up."""
    node_id, wait_s = call.params["id"], call.wait_s
    forwarded = Forwarded.of(call)
    # ``wait_s`` applies to the promotion, not to committing the entry.
    call.wait_s = 0.0
    await _change(call, lambda basis: AddLearner(node_id, call.body_as(NewMember).address, basis), forwarded)
    log.info("added a node action=member_add node=%s by=%s", node_id, call.principal.name)
    until_s = asyncio.get_running_loop().time() + min(wait_s, call.left_s())
    await _wait_promoted(call, node_id, until_s)
    copying = await _wait_copied(partial(_copying_to, call, node_id), until_s) if wait_s else None
    record = _record(call, node_id)
    if record is None:
        raise Problem("conflict", f"{node_id} was added, but another request removed it before this one finished")
    row = member(call, record)
    if copying is not None:
        row["copying"] = copying
    return Reply(row, 200 if record.is_voter else 202)


async def _change(call: Call, make: Callable[[int], Op], forwarded: Forwarded) -> Done:
    """Commit a change to the current voter configuration, retrying while another change is in progress."""
    replica = call.node.replica
    outcome = await on_current_state(
        call, lambda: submit(call, Command(make(replica.voter_table.changed_index)), forwarded)
    )
    if isinstance(outcome, Reply):
        raise AnsweredElsewhere(outcome)
    return outcome


async def _wait_promoted(call: Call, node_id: str, until_s: float) -> None:
    """Wait until the node is a voter or is removed, at most until ``until_s``."""
    replica, loop = call.node.replica, asyncio.get_running_loop()
    while (record := _record(call, node_id)) is not None and not record.is_voter and loop.time() < until_s:
        try:
            await replica.wait_index(replica.machine.index + 1, timeout_s=until_s - loop.time())
        except WaitersFull as error:
            raise Problem("rate_limited", str(error)) from None


def _record(call: Call, node_id: str) -> VoterRecord | None:
    found: VoterRecord | None = call.node.replica.machine.tables.voters.get(node_id.lower())
    return found


def _running_voters(call: Call) -> list[str]:
    """The voters to which this node has a Raft connection, and itself if it is one."""
    running = {voter.node_id for voter in call.service.status().voters if voter.connected} | {call.service.node_id}
    voters = call.node.replica.voter_table.voters
    return sorted(name for name, record in voters.items() if record.is_voter and name in running)


async def _wait_copied(poll: Callable[[], Awaitable[Copying | None]], until_s: float) -> Copying | None:
    """Wait until nothing is being copied. At ``until_s``, return what still is."""
    while True:
        copying = await poll()
        if copying is None or asyncio.get_running_loop().time() >= until_s:
            return copying
        await asyncio.sleep(RETRY_S)


async def _copying_to(call: Call, node_id: str) -> Copying | None:
    """What a new voter has yet to copy from the others."""
    record, running = _record(call, node_id), _running_voters(call)
    if record is None or record.node_id not in running:
        return None
    return await poll_voter(call, record.node_id, [name for name in running if name != record.node_id], running)


async def _copying_from(call: Call, node_id: str) -> Copying | None:
    """What the voters that stay have yet to copy before this one may leave."""
    record, running = _record(call, node_id), _running_voters(call)
    if record is None or not record.is_voter:
        return None
    keepers = [name for name in running if name != record.node_id]
    is_running = record.node_id in running
    sources = [record.node_id] if is_running else []
    polled = await asyncio.gather(*(poll_voter(call, name, sources, keepers) for name in keepers))
    if not is_running and None in polled:
        # Nothing can be copied from a dead voter. It is enough that one of the others has the history.
        return None
    return next((copying for copying in polled if copying is not None), None)


async def _hand_over(call: Call, node_id: str, wait_s: float) -> None:
    """Wait until a voter can leave without a loss. Raises Problem (409) with the progress if that takes too long."""
    until_s = call.end_s - COMMIT_SHARE * (call.left_s() - wait_s)
    copying = await _wait_copied(partial(_copying_from, call, node_id), until_s)
    if copying is None:
        return
    detail = f"{node_id} was not removed, because {copying['node_id']} "
    if copying["fault"] is None:
        detail += f"is still copying the {copying['part']} ({copying['share']:.0%}); repeat the request"
    else:
        detail += (
            f"cannot copy the {copying['part']}: {copying['fault']}; fix that and repeat the request, or give up "
            f"what only {node_id} has with: ringraft node members remove {node_id} --force"
        )
    problem = Problem("conflict", detail, members={"copying": copying})
    # Clients that do not know ``wait_s`` then repeat the request by themselves. The others show the progress.
    problem.is_passing = call.query_as(RemovalQuery).wait_s is None
    raise problem


async def remove(call: Call) -> MemberRemoved:
    """Remove a voter or learner. A leader transfers leadership before it is removed."""
    service, node_id, query = call.service, call.params["id"], call.query_as(RemovalQuery)
    confirm, cluster_id = query.confirm, cluster_id_of(call.node)
    if confirm is not None and confirm != cluster_id:
        raise Problem("conflict", f"confirm is {confirm}, but this cluster is {cluster_id}; nothing was changed")
    # ``wait_s`` applies to the copying, not to committing the entry.
    wait_s, call.wait_s = call.wait_s, 0.0
    if TIMEOUT_HEADER not in call.request.headers and call.request.query.keys().isdisjoint(("wait_s", "timeout_s")):
        wait_s = CATCH_UP_S_MAX  # A plain HTTP client asks only once.
        call.end_s += wait_s
    if not query.force:
        await _hand_over(call, node_id, wait_s)
    status = service.status()
    voters = [one for one in call.node.replica.voter_table.voters.values() if one.is_voter]
    if node_id.lower() == service.node_id.lower() and status.role is LogRole.LEADER and len(voters) > 1:
        try:
            new_leader = await call.node.consensus.transfer(None, deadline_s=max(0.01, call.left_s()))
        except NotLeader:
            new_leader = None
        except (Unavailable, Indeterminate) as error:
            raise Problem("conflict", f"{node_id} is the leader and could not transfer leadership: {error}") from None
        log.info("transferred leadership before leaving action=member_hand_over node=%s to=%s", node_id, new_leader)
    forwarded = replace(Forwarded.of(call), query={"force": True} if query.force else {})
    outcome = await _change(call, lambda basis: RemoveVoter(node_id, basis), forwarded)
    log.info("removed a node action=member_remove node=%s by=%s", node_id, call.principal.name)
    return {"status": "removed", "node_id": node_id, "index": outcome.value["index"]}


def routes() -> list[Route]:
    return [
        Route("GET", "/raft/members", members, (Role.READER,), "List voters and learners", "raft",
              answers=[Answer(200, "Sorted by id.", Members)], consistency=Consistency.STALE),
        Route("POST", "/raft/members/{id}", add, (Role.ADMIN,), "Add a voter", "raft",
              answers=[Answer(200, "The node is a voter.", Member),
                       Answer(202, "The node is a learner, and becomes a voter once it has caught up.", Member)],
              problems=("conflict", "rate_limited"), path_fields=ID, query=AdditionQuery.schema(),
              body=NewMember.schema(), body_example={"address": "127.0.0.1:8773"}, writes=True,
              doc="Start the node with `--voter --join`, before or after this request. Repeating the request returns "
                  "the node's progress. With `wait_s`, `copying` tells what it still lacks beside the log."),
        Route("DELETE", "/raft/members/{id}", remove, (Role.ADMIN,), "Remove a voter or learner", "raft",
              answers=[Answer(200, "The node was removed and shuts down.", MemberRemoved)],
              problems=("conflict", "not_found"), path_fields=ID, writes=True, query=RemovalQuery.schema(),
              doc="A leader transfers leadership first. The last voter cannot be removed, nor a voter without which "
                  "the reachable voters would not be a majority. The voters that stay first copy its history and "
                  "files. If that outlasts the request, the 409 has the progress in `copying`: repeat the request."),
    ]  # fmt: skip
