"""Runs a request at the leader: locally if this node leads, else by forwarding it, with retries until its deadline."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from dataclasses import replace
from typing import Any, TypeVar

from ringraft.api.server import strictjson, unarchive
from ringraft.api.server.forward import Forwarded, NoAnswer, NotSent, forward_to_any, forward_to_node
from ringraft.api.server.partition import is_cut_off
from ringraft.api.server.permissions import gate
from ringraft.api.server.read_your_writes import CATCH_UP_S, INDEX_HEADER, parse_index
from ringraft.api.server.retries import Retry, after_read, after_write, leaves_unknown, unanswered
from ringraft.api.server.review.reports import REVIEW
from ringraft.api.server.route import AnsweredElsewhere, Call, Consistency, Reply
from ringraft.api.server.service import generate_key
from ringraft.api.server.verbs import Body, Verb
from ringraft.auth.problems import PROBLEM_TYPE, Problem
from ringraft.consensus.base import ProposalError, Role
from ringraft.replica.replica import WaitersFull
from ringraft.state.commands import Claim
from ringraft.state.model import Command, Done, Rejected

ASK_LEADER_S = 1.0
"""The time that a read waits for the leader before it checks this node's replica again."""

TRY_AGAIN_S = 0.05
"""The pause before a command that was refused only for now is planned again."""

T = TypeVar("T")

OWN_VIEWS = frozenset(
    {"/status", "/peers", "/events", "/work/local", "/elo/sync/status"}
    | {"/raft/status", "/raft/digest", "/raft/log", "/raft/members"}
)
"""Paths that describe this node. No other node can serve them, and they must keep working during an outage."""


async def commit(call: Call, command: Command, verb: Verb | None = None) -> Any:
    """Commit a handler's command and return its outcome's value. On a follower, the leader answers the request instead.

    Raises AnsweredElsewhere, and Problem as ``submit_verb`` does.
    """
    outcome = await submit(call, command, Forwarded.of(call), verb)
    if isinstance(outcome, Reply):
        raise AnsweredElsewhere(outcome)
    return outcome.value


async def commit_verb(call: Call, verb: Verb, body: Body | None = None) -> Any:
    """Build the verb's command from ``body``, by default the request's, commit it, and return the verb's answer.

    Raises what ``commit`` raises.
    """
    body = call.body if body is None else body
    value = await commit(call, call.command(verb, verb.build(body, call.principal), body), verb)
    return verb.answer(value, call.node.replica.machine, body)


async def on_current_state(call: Call, attempt: Callable[[], Awaitable[T]]) -> T:
    """Repeat an attempt that plans and commits a command, while it is rejected with ``try_again`` and time is left."""
    while True:
        try:
            return await attempt()
        except Problem as problem:
            if not problem.members.pop("try_again", False) or call.left_s() <= TRY_AGAIN_S:
                raise
        await asyncio.sleep(TRY_AGAIN_S)


async def at_leader(call: Call, consistency: Consistency = Consistency.LEADER) -> None:
    """Let the leader answer, unless this node may go on with the handler. Raises AnsweredElsewhere, Problem."""
    if (reply := await ensure_fresh(call, consistency, Forwarded.of(call))) is not None:
        raise AnsweredElsewhere(reply)


async def submit_verb(call: Call, verb: Verb, command: Command) -> Reply:
    """Submit the command of a queue operation and build its response. It is forwarded as a POST without a query.

    Raises Problem: a rejection, 503 if no leader accepted the command in time, or 504 if it may have been applied.
    """
    forwarded = Forwarded("POST", f"/work/{verb.name}", {}, call.body, call.wait_s)
    outcome = await submit(call, command, forwarded, verb)
    if isinstance(outcome, Reply):
        return outcome
    return Reply(verb.answer(outcome.value, call.node.replica.machine, call.body))


async def submit(call: Call, command: Command, forwarded: Forwarded, verb: Verb | None = None) -> Done | Reply:
    """Commit ``command`` and return its outcome, or on a follower the leader's response to ``forwarded``.

    If forwarding generates an idempotency key, ``verb`` rebuilds the command with that key. ``verb`` is None for a
    command that needs no key.
    """
    is_unknown, is_keyed = False, verb is None or verb.is_keyed
    while True:
        since = call.service.leaders.changes
        outcome = await _propose(call, command)
        if isinstance(outcome, Done):
            if call.is_forwarded:
                call.node.consensus.send_commit()  # The follower that forwarded it waits for the commit.
            return outcome
        code, leader = _retry_or_raise(call, after_write(outcome, is_unknown=is_unknown, is_keyed=is_keyed))
        if leader is not None and leader != call.service.node_id:
            try:
                reply = await _write_at_leader(call, leader, forwarded)
                return _after_unanswered_try(reply, is_keyed) if is_unknown else reply
            except NoAnswer:
                is_unknown = True
                if verb is not None:
                    # The leader may have applied it under the generated key, so all further attempts use that key.
                    command = call.command(verb, command.op)
            except NotSent:
                pass
            except Problem as problem:
                problem.outcome = "unknown" if is_unknown else problem.outcome
                raise
        if call.left_s() <= 0:
            raise unanswered() if is_unknown else call.service.no_leader(code)
        await _wait_for_leader(call, since)


async def ensure_fresh(call: Call, consistency: Consistency, forwarded: Forwarded) -> Reply | None:
    """Prepare a linearizable or leader read. Returns None if this node can serve it, else the leader's response."""
    while True:
        since = call.service.leaders.changes
        try:
            if consistency is Consistency.LINEARIZABLE:
                await call.node.replica.read_barrier(deadline_s=max(0.01, call.left_s()))
                return None
            status = call.service.status()
            if status.role is Role.LEADER:
                return None
            step: Retry | Problem = Retry(leader=status.leader_id)
        except ProposalError as error:
            step = after_read(error)
        code, leader = _retry_or_raise(call, step)
        if leader is not None and leader != call.service.node_id:
            try:
                return await _ask_leader(call, leader, forwarded)
            except (NotSent, NoAnswer):
                pass
        if call.left_s() <= 0:
            raise call.service.no_leader(code)
        await _wait_for_leader(call, since)


async def ask_scheduler(call: Call) -> Reply | None:
    """Return the leader's response to a read. Returns None on the leader, and if none responds soon."""
    status = call.service.status()
    if status.leader_id is None or status.leader_id == call.service.node_id or call.is_forwarded:
        return None
    if is_cut_off(status, call.node.membership.members()):
        return None
    with suppress(TimeoutError, NotSent, NoAnswer, Problem):
        async with asyncio.timeout(ASK_LEADER_S):
            forwarded = Forwarded.of(call, consistency=str(Consistency.LINEARIZABLE))
            reply = await _ask_leader(call, status.leader_id, forwarded)
            return reply if reply.status == 200 else None
    return None


async def read_own_writes(call: Call, forwarded: Forwarded, *, may_be_old: bool) -> Reply | None:
    """Prepare a stale read. Returns None if this node can serve it, else the leader's response. Raises Problem.

    ``forwarded`` is the linearizable form of the read. ``may_be_old`` means that the caller asked for
    ``consistency=stale``, and accepts this node's replica if no leader responds.
    """
    service = call.service
    index = service.acknowledged.needed_by(call.request.headers)
    # What it acknowledged before a restart is only known to be in its log. That is worth a wait, but no refusal.
    wanted = max(index, service.acknowledged.before_start)
    while not await service.acknowledged.wait_applied(wanted) and forwarded.path not in OWN_VIEWS:
        if not is_cut_off(service.status(), call.node.membership.members()):
            with suppress(TimeoutError, Problem):
                async with asyncio.timeout(ASK_LEADER_S):
                    return await ensure_fresh(call, Consistency.LINEARIZABLE, forwarded)
            if not may_be_old and call.node.replica.machine.index < index and call.left_s() > CATCH_UP_S:
                await asyncio.sleep(CATCH_UP_S)
                continue
        if may_be_old or call.node.replica.machine.index >= index:
            break
        refusal = service.no_leader()
        raise Problem(
            refusal.code,
            f"{service.node_id} has not applied the acknowledged write at index {index}, and {refusal.detail}; use "
            "another node, or add consistency=stale to read this node's older copy",
        )
    call.is_stale = True
    return None


async def forward_to_cluster(call: Call, forwarded: Forwarded) -> Reply:
    """On a node without a Raft log: forward the request to any voter, retrying until the deadline."""
    ensure_key(call, forwarded)
    is_unknown = False
    while True:
        try:
            reply, was_unanswered = await forward_to_any(call, call.node.cluster_addresses, forwarded)
        except NoAnswer:
            is_unknown = forwarded.method != "GET"
        except NotSent:
            pass
        else:
            if call.route is not None and call.route.writes:
                call.service.acknowledged.note(reply.headers.get(INDEX_HEADER))
                if is_unknown or was_unanswered:
                    return _after_unanswered_try(reply, is_keyed="idempotency_mismatch" in call.route.problems)
            return reply
        if call.left_s() <= 0:
            if is_unknown:
                raise unanswered("the cluster did not respond in time")
            raise Problem("no_leader", "no node of the cluster could be reached in time")
        await asyncio.sleep(min(0.1, call.left_s()))


async def _wait_for_leader(call: Call, since: int) -> None:
    await call.service.leaders.wait(call.left_s(), since=since)
    # An election wakes all requests at once, and they must not stall the new leader or its followers.
    await call.service.admission.resume()


async def _propose(call: Call, command: Command) -> Done | Rejected | ProposalError | WaitersFull:
    """Raises Problem (403)."""
    command = _permitted(call, command)
    try:
        if type(command.op) is Claim:
            wait_left_s = min(call.wait_s, call.left_s())
            deadline_s = max(0.01, call.left_s() - wait_left_s)
            outcome = await call.node.replica.claim(command, deadline_s=deadline_s, wait_s=wait_left_s)
        elif (review := call.request.app[REVIEW]).concerns(call.principal, command.op):
            outcome = await review.submit(call.principal, command, call.left_s())
        else:
            outcome = await unarchive.submit(call.node, command, call.left_s())
    except (ProposalError, WaitersFull) as error:
        if isinstance(error, WaitersFull):
            call.service.overload.note_limit(f"http.waiters_max ({error.limit})")
        return error
    assert isinstance(outcome, Done | Rejected)
    return outcome


def _permitted(call: Call, command: Command) -> Command:
    is_recorded = call.route is not None and call.route.is_privileged and not call.route.audits_itself
    return gate.permit(
        call.node.replica.machine.tables,
        call.principal,
        command,
        action=None if is_recorded else f"{call.request.method} {call.request.path}",
        node_id=call.service.node_id if call.signature is None else call.signature.sender,
        request_id=call.request_id,
    )


def _retry_or_raise(call: Call, step: Retry | Problem) -> Retry:
    """Raise Problem unless the call is to be retried here. A request is forwarded only once."""
    if isinstance(step, Problem):
        raise step
    if call.is_forwarded:
        raise Problem(step.code, f"{call.service.node_id} is not the leader")
    return step


async def _write_at_leader(call: Call, leader: str, forwarded: Forwarded) -> Reply:
    """Forward a write to the leader, then wait until it is applied here too, unless this node lags."""
    reply = await _ask_leader(call, leader, forwarded)
    call.service.acknowledged.note(reply.headers.get(INDEX_HEADER))
    if reply.status < 300:
        await call.service.acknowledged.wait_applied(parse_index(reply.headers.get(INDEX_HEADER)))
    return reply


async def _ask_leader(call: Call, leader: str, forwarded: Forwarded) -> Reply:
    url = call.service.node_url(leader)
    if url is None:
        raise NotSent(f"no address of {leader} is known")
    if call.query.get("redirect"):
        return Reply(b"", 307, headers={"Location": url.rstrip("/") + redirect_target(call)})
    ensure_key(call, forwarded)
    is_of_fleet = call.node.membership.pace_s > 0 and worker_of(call) is not None
    with call.service.capacity.fleet_forward() if is_of_fleet else nullcontext():
        call.node.metrics.forwarded()
        return await forward_to_node(call, leader, url, forwarded)


def worker_of(call: Call) -> str | None:
    """The worker that has sent the call, if that is known. The cluster secret names none, but these bodies do."""
    if call.request.path in ("/work/claim", "/work/renew") and isinstance(call.body, dict):
        return call.principal.node_id or call.body.get("node_id")
    return call.principal.node_id


def _after_unanswered_try(reply: Reply, is_keyed: bool) -> Reply:
    """Correct the outcome in the leader's error response, because an earlier try may have been applied."""
    if reply.content_type.startswith(PROBLEM_TYPE):
        problem = json.loads(reply.body)
        if leaves_unknown(problem.get("code"), is_keyed=is_keyed):
            return replace(reply, body=strictjson.dump(problem | {"outcome": "unknown"}))
    return reply


def ensure_key(call: Call, forwarded: Forwarded) -> None:
    """Give a forwarded write an idempotency key if it has none, and return the key in a response header."""
    # An offline add must be identified by the caller's key or item ids. A generated key would hide that it has neither.
    if call.key is None and forwarded.method == "POST" and not forwarded.query.get("local"):
        call.key = generate_key()
        call.headers["Idempotency-Key"] = call.key


def redirect_target(call: Call) -> str:
    """The call's path and query without the ``redirect`` parameter."""
    forwarded = Forwarded("GET", call.request.path, {k: v for k, v in call.query.items() if k != "redirect"}, None)
    return forwarded.target
