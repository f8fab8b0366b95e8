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
from ringraft.api.server.service import mint_key
from ringraft.api.server.verbs import Verb
from ringraft.auth.problems import Problem, mark_unknown, of_rejected, with_unknown_outcome
from ringraft.consensus.base import Indeterminate, NotLeader, Role, Unavailable
from ringraft.replica.replica import WaitersFull
from ringraft.state.model import Command, Done, Outcome, Rejected

RETRY_OUTCOMES = frozenset({"stale_epoch", "starting"})
"""Refusals of the log itself that say nothing about the command: another leader, or a cluster that is being formed."""

RETRY_ERRORS = frozenset({"no_leader", "no_quorum", "starting"})
"""Refusals that a new leader ends; the others stay until somebody does something."""

ASK_LEADER_S = 1.0
"""How long a read asks the leader before it looks at this node's own copy again."""

OWN_VIEWS = frozenset(
    {"/status", "/peers", "/events", "/work/local", "/elo/sync/status"}
    | {"/raft/status", "/raft/digest", "/raft/log", "/raft/members"}
)
"""Reads that describe the node asked. No other node can answer them, and an outage must not take them away."""


async def submit_verb(call: Call, verb: Verb, command: Command) -> Reply:
    """Have the log decide ``command``, here or at the leader, and answer.

    Raises Problem: a refusal, 503 when nobody could take it in time, 504 when it may have been done.
    """
    forwarded = Forwarded("POST", f"/work/{verb.name}", {}, call.body, call.wait_s)
    outcome = await submit(call, command, forwarded, verb)
    if isinstance(outcome, Reply):
        return outcome
    return Reply(verb.answer(outcome.value, call.node.replica.machine, call.body))


async def submit(call: Call, command: Command, forwarded: Forwarded, verb: Verb | None = None) -> Done | Reply:
    """The outcome of a command decided here, or the leader's answer to ``forwarded``.

    ``verb`` makes the command's key once the call has one; None where no key is needed.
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
            raise Problem("commit_unknown", f"{error}; repeat with the same key") from None
        except WaitersFull as error:
            raise Problem("rate_limited", str(error), headers={"Retry-After": "1"}) from None
        else:
            if isinstance(outcome, Done):
                if call.is_forwarded:
                    call.node.consensus.send_commit()  # The follower that forwarded it waits for the commit.
                return outcome
            if outcome.code not in RETRY_OUTCOMES:
                problem = of_rejected(outcome)
                raise mark_unknown(problem) if is_unknown and not _is_keyed(verb) else problem
            code = "starting" if outcome.code == "starting" else code
        if call.is_forwarded:
            raise Problem(code, f"{call.service.node_id} does not lead")
        if leader is not None and leader != call.service.node_id:
            try:
                reply = await _write_at_leader(call, leader, forwarded)
                return _with_unknown_outcome(reply) if is_unknown and not _is_keyed(verb) else reply
            except NoAnswer:
                is_unknown = True
                if verb is not None:
                    # It may have been done with the key that passing it on gave it: the same one from now on.
                    command = call.command(verb, command.op)
            except NotSent:
                pass
        if call.left_s() <= 0:
            raise _timeout_problem(call, is_unknown, code)
        await call.service.leaders.wait(call.left_s(), since=since)


async def ensure_fresh(call: Call, consistency: Consistency, forwarded: Forwarded) -> Reply | None:
    """For a read that is not stale: make this node's copy fresh enough, or get the leader's answer instead."""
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
            raise Problem(code, f"{call.service.node_id} does not lead")
        if leader is not None and leader != call.service.node_id:
            try:
                return await _ask_leader(call, leader, forwarded)
            except (NotSent, NoAnswer):
                pass
        if call.left_s() <= 0:
            raise _timeout_problem(call, False, code)
        await call.service.leaders.wait(call.left_s(), since=since)


async def read_own_writes(call: Call, forwarded: Forwarded, *, may_be_old: bool) -> Reply | None:
    """None once this node's copy may answer a stale read; the leader's answer if this node lags. Raises Problem.

    ``forwarded`` is the linearizable form of the read. ``may_be_old``: the caller asked for ``consistency=stale``, and
    gets this node's copy when no leader answers.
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
            f"{service.node_id} has not applied the acknowledged write at index {index}, and {refusal.detail}; "
            "ask another node, or add consistency=stale for this node's older copy",
        )
    call.is_stale = True
    return None


async def forward_to_cluster(call: Call, forwarded: Forwarded) -> Reply:
    """At a node without a log: any node of the cluster answers."""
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
                raise Problem("commit_unknown", "the cluster gave no answer in time; repeat with the same key")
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
    """The leader's answer to a write, once the write is applied here too, unless this node lags."""
    reply = await _ask_leader(call, leader, forwarded)
    call.service.acknowledged.note(reply.headers.get(INDEX_HEADER))
    if reply.status < 300:
        await call.service.acknowledged.wait_applied(parse_index(reply.headers.get(INDEX_HEADER)))
    return reply


async def _ask_leader(call: Call, leader: str, forwarded: Forwarded) -> Reply:
    url = call.service.leader_url(leader)
    if url is None:
        raise NotSent(f"no address of {leader} is known")
    if call.query.get("redirect"):
        return Reply(b"", 307, headers={"Location": url.rstrip("/") + redirect_target(call)})
    ensure_key(call, forwarded)
    call.node.metrics.forwarded()
    return await forward_to_node(call, leader, url, forwarded)


def _timeout_problem(call: Call, is_unknown: bool, code: str) -> Problem:
    if is_unknown:
        return Problem("commit_unknown", "the leader gave no answer in time; repeat with the same key")
    return call.service.no_leader(code)


def _is_keyed(verb: Verb | None) -> bool:
    """Whether a repeat is told from a first try by its key; without a verb it is."""
    return verb is None or verb.is_keyed


def _with_unknown_outcome(reply: Reply) -> Reply:
    """Another node's answer to a call whose first try may have been done."""
    if reply.status != 409 or not isinstance(reply.body, bytes):
        return reply
    return replace(reply, body=strictjson.dump(with_unknown_outcome(json.loads(reply.body))))


def ensure_key(call: Call, forwarded: Forwarded) -> None:
    """A write that is passed on has a key, the caller's or one of ours, and the caller is told it."""
    # What may be kept locally is known by the caller's key or the items' ids: a key of ours would hide that
    # it has none.
    if call.key is None and forwarded.method == "POST" and not forwarded.query.get("local"):
        call.key = mint_key()
        call.headers["Idempotency-Key"] = call.key


def redirect_target(call: Call) -> str:
    """The path and query of the call without what was answered here."""
    forwarded = Forwarded("GET", call.request.path, {k: v for k, v in call.query.items() if k != "redirect"}, None)
    return forwarded.target
