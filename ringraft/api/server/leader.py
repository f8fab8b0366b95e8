"""Runs a request at the leader: locally if this node leads, else by forwarding it, with retries until its deadline."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from dataclasses import replace

from ringraft.api.server import strictjson
from ringraft.api.server.forward import Forwarded, NoAnswer, NotSent, forward_to_any, forward_to_node
from ringraft.api.server.partition import is_cut_off
from ringraft.api.server.read_your_writes import CATCH_UP_S, INDEX_HEADER, parse_index
from ringraft.api.server.route import Call, Consistency, Reply
from ringraft.api.server.service import generate_key
from ringraft.api.server.verbs import Verb
from ringraft.auth.problems import Problem, mark_unknown, problem_from_rejection, with_unknown_outcome
from ringraft.consensus.base import Indeterminate, NotLeader, Role, Unavailable
from ringraft.replica.replica import WaitersFull
from ringraft.state.model import Command, Done, Outcome, Rejected

RETRY_OUTCOMES = frozenset({"stale_epoch", "starting"})
"""Rejection codes after which a command is retried: the leader changed, or the cluster is bootstrapping."""

RETRY_ERRORS = frozenset({"no_leader", "no_quorum", "starting"})
"""Error codes after which a request waits for a new leader. Other errors last until an operator acts."""

ASK_LEADER_S = 1.0
"""The time that a read waits for the leader before it checks this node's replica again."""

OWN_VIEWS = frozenset(
    {"/status", "/peers", "/events", "/work/local", "/elo/sync/status"}
    | {"/raft/status", "/raft/digest", "/raft/log", "/raft/members"}
)
"""Paths that describe this node. No other node can serve them, and they must keep working during an outage."""


async def submit_verb(call: Call, verb: Verb, command: Command) -> Reply:
    """Submit the command of a ``/work/`` request and build its response.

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
    is_unknown = False
    while True:
        since, leader, code = call.service.leaders.changes, None, "no_leader"
        try:
            outcome = await _propose(call, command)
        except NotLeader as error:
            leader = error.leader_id
        except Unavailable as error:
            if error.code not in RETRY_ERRORS:
                raise (
                    _timeout_problem(call, True, error.code) if is_unknown else Problem(error.code, str(error))
                ) from None
            code = error.code
        except Indeterminate as error:
            raise Problem("commit_unknown", f"{error}; retry with the same idempotency key") from None
        except WaitersFull as error:
            raise Problem("rate_limited", str(error), headers={"Retry-After": "1"}) from None
        else:
            if isinstance(outcome, Done):
                if call.is_forwarded:
                    call.node.consensus.send_commit()  # The follower that forwarded it waits for the commit.
                return outcome
            if outcome.code not in RETRY_OUTCOMES:
                problem = problem_from_rejection(outcome)
                raise mark_unknown(problem) if is_unknown and not _is_keyed(verb) else problem
            code = "starting" if outcome.code == "starting" else code
        if call.is_forwarded:
            raise Problem(code, f"{call.service.node_id} is not the leader")
        if leader is not None and leader != call.service.node_id:
            try:
                reply = await _write_at_leader(call, leader, forwarded)
                return _with_unknown_outcome(reply) if is_unknown and not _is_keyed(verb) else reply
            except NoAnswer:
                is_unknown = True
                if verb is not None:
                    # The leader may have applied it under the generated key, so all further attempts use that key.
                    command = call.command(verb, command.op)
            except NotSent:
                pass
        if call.left_s() <= 0:
            raise _timeout_problem(call, is_unknown, code)
        await call.service.leaders.wait(call.left_s(), since=since)


async def ensure_fresh(call: Call, consistency: Consistency, forwarded: Forwarded) -> Reply | None:
    """Prepare a linearizable or leader read. Returns None if this node can serve it, else the leader's response."""
    while True:
        leader: str | None = None
        since, code = call.service.leaders.changes, "no_leader"
        try:
            if consistency is Consistency.LINEARIZABLE:
                await call.node.replica.read_barrier(deadline_s=max(0.01, call.left_s()))
                return None
            status = call.service.status()
            if status.role is Role.LEADER:
                return None
            leader = status.leader_id
        except NotLeader as error:
            leader = error.leader_id
        except Unavailable as error:
            if error.code not in RETRY_ERRORS:
                raise Problem(error.code, str(error)) from None
            code = error.code
        except Indeterminate:
            code = "no_quorum"
        if call.is_forwarded:
            raise Problem(code, f"{call.service.node_id} is not the leader")
        if leader is not None and leader != call.service.node_id:
            try:
                return await _ask_leader(call, leader, forwarded)
            except (NotSent, NoAnswer):
                pass
        if call.left_s() <= 0:
            raise _timeout_problem(call, False, code)
        await call.service.leaders.wait(call.left_s(), since=since)


async def read_own_writes(call: Call, forwarded: Forwarded, *, may_be_old: bool) -> Reply | None:
    """Prepare a stale read. Returns None if this node can serve it, else the leader's response. Raises Problem.

    ``forwarded`` is the linearizable form of the read. ``may_be_old`` means that the caller asked for
    ``consistency=stale``, and accepts this node's replica if no leader responds.
    """
    service = call.service
    index = service.acknowledged.needed_by(call.request.headers)
    while not await service.acknowledged.wait_applied(index) and forwarded.path not in OWN_VIEWS:
        if not is_cut_off(service.status(), call.node.membership.members()):
            with suppress(TimeoutError, Problem):
                async with asyncio.timeout(ASK_LEADER_S):
                    return await ensure_fresh(call, Consistency.LINEARIZABLE, forwarded)
            if not may_be_old and call.left_s() > CATCH_UP_S:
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
            reply = await forward_to_any(call, call.node.cluster_addresses, forwarded)
        except NoAnswer:
            is_unknown = forwarded.method != "GET"
        except NotSent:
            pass
        else:
            if call.route is not None and call.route.writes:
                call.service.acknowledged.note(reply.headers.get(INDEX_HEADER))
            return reply
        if call.left_s() <= 0:
            if is_unknown:
                raise Problem(
                    "commit_unknown", "the cluster did not respond in time; retry with the same idempotency key"
                )
            raise Problem("no_leader", "no node of the cluster could be reached in time")
        await asyncio.sleep(min(0.1, call.left_s()))


async def _propose(call: Call, command: Command) -> Outcome:
    if call.wait_s > 0:
        wait_left_s = min(call.wait_s, call.left_s())
        deadline_s = max(0.01, call.left_s() - wait_left_s)
        outcome: Outcome = await call.node.replica.claim(command, deadline_s=deadline_s, wait_s=wait_left_s)
    else:
        outcome = await call.node.replica.submit(command, deadline_s=max(0.01, call.left_s()))
    assert isinstance(outcome, Done | Rejected)
    return outcome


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
    call.node.metrics.forwarded()
    return await forward_to_node(call, leader, url, forwarded)


def _timeout_problem(call: Call, is_unknown: bool, code: str) -> Problem:
    if is_unknown:
        return Problem("commit_unknown", "the leader did not respond in time; retry with the same idempotency key")
    return call.service.no_leader(code)


def _is_keyed(verb: Verb | None) -> bool:
    """Whether a retry is recognised by its idempotency key. This is assumed if there is no verb."""
    return verb is None or verb.is_keyed


def _with_unknown_outcome(reply: Reply) -> Reply:
    """Mark the outcome in another node's 409 response as unknown: an earlier attempt may have been applied."""
    if reply.status != 409 or not isinstance(reply.body, bytes):
        return reply
    return replace(reply, body=strictjson.dump(with_unknown_outcome(json.loads(reply.body))))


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
