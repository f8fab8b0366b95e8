"""What every request shares: the node, the verbs, who may ask, and how a request finds the leader."""

from __future__ import annotations

import asyncio
import json
import secrets
import socket
import time
from collections.abc import Mapping, Set
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Protocol

from ringraft.api.server import strictjson
from ringraft.api.server.call import Call, Reply
from ringraft.api.server.context import ServedNode
from ringraft.api.server.fair_queue import Turns
from ringraft.api.server.forward import Forwarder, NoAnswer, NotSent, Passed
from ringraft.api.server.introspect import Asking
from ringraft.api.server.leader_wait import LeaderWait
from ringraft.api.server.partition import reached_voters, voter_ids
from ringraft.api.server.rate_limit import Allowance
from ringraft.api.server.read_your_writes import INDEX_HEADER, Acknowledged, parse_index
from ringraft.api.server.route import Consistency
from ringraft.api.server.verbs import Submission, Verb
from ringraft.auth.node_signature import Fresh, HopSigner
from ringraft.auth.principals import ADMIN, Credentials, HostRule, Principal, host_names
from ringraft.auth.problems import Problem, Where, of_rejected, of_repeat, repeated
from ringraft.consensus.base import Indeterminate, Made, NotLeader, Role, Status, Unavailable
from ringraft.replica.replica import WaitersFull
from ringraft.state.model import Command, Done, Limits, Outcome, Rejected
from ringraft.state.records import TokenRecord
from ringraft.state.tables import Tables

if TYPE_CHECKING:
    from ringraft.api.cluster.relay import RelaySide
    from ringraft.api.training.elo_sync import EloSync
    from ringraft.api.work.offline import LocalSide
    from ringraft.api.work.websocket import StreamCall

DECIDED_LATER = frozenset({"stale_epoch", "starting"})
"""Refusals of the log itself that say nothing about the command: another leader, or a cluster that is being formed."""

WORTH_WAITING = frozenset({"no_leader", "no_quorum", "starting"})
"""Refusals that a new leader ends; the others stay until somebody does something."""


class Upstream(Protocol):
    """Where calls of streams go that another node must decide (``upstream.Upstream``)."""

    def __len__(self) -> int: ...

    def take(self, call: StreamCall) -> None: ...

    def forget(self, calls: Set[StreamCall]) -> None: ...

    async def close(self) -> None: ...


class Service:
    """One per application."""

    def __init__(self, node: ServedNode, credentials: Credentials | None = None) -> None:
        self.node = node
        settings = node.settings
        secret = settings.auth.secret.reveal() if settings.auth.secret is not None else None
        self.node_id: str = settings.node.node_id
        self.started_s = time.monotonic()
        has_token_only = secret is None and settings.auth.token is not None
        is_open = secret is None and not has_token_only
        others = {one: ADMIN for one in settings.auth.keys()[1:] if one is not None}
        self.credentials = credentials or Credentials(secret, others, logged=self, is_open=is_open)
        self.asking = Asking(node)
        self.signer = HopSigner.guest() if has_token_only else HopSigner(*settings.auth.keys())
        self.fresh_hops = Fresh()
        self.acknowledged = Acknowledged(node)
        self.allowance = Allowance(settings.http.requests_per_s)
        self.turns = Turns()
        self.forwarder = Forwarder(node, self.signer)
        self.submission = Submission(self.limits(), self.tables)
        self.has_limits = asyncio.Event()
        """``submission`` and the routes are made for the log's limits: not before this node knows them, nor while
        they change."""
        self.leaders = LeaderWait(lambda: self.status().leader_id is not None)
        own = [settings.node.bind, settings.node.advertise or settings.node.bind, *settings.node.advertise_also]
        self.host_rule = HostRule(
            host_names([*own, socket.gethostname(), *settings.cluster.voters.values(), *settings.cluster.join])
        )
        self.upstream: Upstream
        self.local: LocalSide | None = None
        """Where adds go for which there is no majority; None where no log is kept."""
        self.elo: EloSync
        """What brings results here that other voters have."""
        self.relay: RelaySide
        """How this node reaches others for whoever asks it to."""
        self.event_readers = 0
        self.snapshots: dict[tuple[str, str], asyncio.Future[Made]] = {}
        """Those that were asked for with a key, by principal and key."""
        self.is_backing_up = False
        """Somebody reads a backup: it keeps what changes meanwhile in memory, so one at a time."""
        self.stopping = asyncio.Event()
        """Set when the application shuts down: streams and long polls end."""

    def limits(self) -> Limits:
        """What the log says bounds the queue; this node's own settings while the log says nothing."""
        machine = self.node.replica.machine if self.node.replica is not None else None
        limits: Limits = (
            machine.limits if machine is not None and machine.is_configured else self.node.settings.limits()
        )
        return limits

    def tables(self) -> Tables | None:
        """This node's copy of the state; None where no log is kept."""
        found: Tables | None = None if self.node.replica is None else self.node.replica.machine.tables
        return found

    async def wait_limits(self, end_s: float) -> None:
        """Return once bodies are judged by the log's limits; refuse (503) when they are not by ``end_s``."""
        try:
            async with asyncio.timeout_at(end_s):
                await self.has_limits.wait()
        except TimeoutError:
            raise self.no_leader("starting") from None

    def registered(self, answer: Mapping[str, Any]) -> None:
        """Without the secret, what other nodes send here is checked with the key that the cluster tells."""
        if self.signer.is_guest and "hop_key" in answer:
            self.signer.learn(bytes.fromhex(answer["hop_key"]))

    def token(self, token_id: str) -> TokenRecord | None:
        """A token that the log knows, as far as this node has applied it."""
        if self.node.replica is None:
            return None
        found: TokenRecord | None = self.node.replica.machine.tables.tokens.get(token_id)
        return found

    def wall_ms(self) -> int:
        """The later one of this node's clock and the log's."""
        own_ms = self.node.clock.wall_ms()
        return own_ms if self.node.replica is None else max(own_ms, self.node.replica.machine.wall_ms)

    async def identify(self, authorization: str | None) -> Principal | None:
        """Whom an ``Authorization`` header speaks for; None when it names nobody. Raises Problem: nobody can tell."""
        principal = self.credentials.principal(authorization)
        if principal is None and authorization is not None and not self.is_member:
            return await self.asking.principal(authorization)
        return principal

    @property
    def is_member(self) -> bool:
        """This node keeps a copy of the log; otherwise it asks the cluster."""
        return self.node.replica is not None

    def status(self) -> Status:
        """The consensus as it is now."""
        status: Status = self.node.replica.status()
        return status

    def where(self) -> Where:
        """Who leads, as problem documents say it."""
        leader = self.node.leader()
        if leader.node_id is None:
            return Where(None, leader.term)
        return Where({"id": leader.node_id, "url": leader.url or ""}, leader.term)

    def leader_url(self, leader_id: str) -> str | None:
        """Where ``leader_id``'s API is; None when the configuration does not say."""
        url: str | None = self.node.peer_url(leader_id)
        return url

    async def decide(self, call: Call, verb: Verb, command: Command) -> Reply:
        """Have the log decide ``command``, here or at the leader, and answer.

        Raises Problem: a refusal, 503 when nobody could take it in time, 504 when it may have been done.
        """
        passed = Passed("POST", f"/work/{verb.name}", {}, call.body, call.wait_s)
        outcome = await self.outcome(call, command, passed, verb)
        if isinstance(outcome, Reply):
            return outcome
        return Reply(verb.answer(outcome.value, self.node.replica.machine, call.body))

    async def outcome(self, call: Call, command: Command, passed: Passed, verb: Verb | None = None) -> Done | Reply:
        """The outcome of a command decided here, or the leader's answer to ``passed``.

        ``verb`` makes the command's key once the call has one; None where no key is needed.
        """
        is_unknown = False
        while True:
            since, leader, code = self.leaders.changes, None, "no_leader"
            try:
                outcome = await self._submit(call, command)
            except NotLeader as error:
                leader = error.leader_id
            except Unavailable as error:
                if error.code not in WORTH_WAITING:
                    raise self._too_late(True, error.code) if is_unknown else Problem(error.code, str(error)) from None
                code = error.code
            except Indeterminate as error:
                raise Problem("commit_unknown", f"{error}; repeat with the same key") from None
            except WaitersFull as error:
                raise Problem("rate_limited", str(error), headers={"Retry-After": "1"}) from None
            else:
                if isinstance(outcome, Done):
                    if call.is_hop:
                        self.node.consensus.send_commit()  # The follower that forwarded it waits for the commit.
                    return outcome
                if outcome.code not in DECIDED_LATER:
                    problem = of_rejected(outcome)
                    raise of_repeat(problem) if is_unknown and not _is_keyed(verb) else problem
                code = "starting" if outcome.code == "starting" else code
            if call.is_hop:
                raise Problem(code, f"{self.node_id} does not lead")
            if leader is not None and leader != self.node_id:
                try:
                    reply = await self._write_at_leader(call, leader, passed)
                    return _of_repeat(reply) if is_unknown and not _is_keyed(verb) else reply
                except NoAnswer:
                    is_unknown = True
                    if verb is not None:
                        # It may have been done with the key that passing it on gave it: the same one from now on.
                        command = call.command(verb, command.op)
                except NotSent:
                    pass
            if call.left_s() <= 0:
                raise self._too_late(is_unknown, code)
            await self.leaders.chance(call.left_s(), since=since)

    async def fresh(self, call: Call, consistency: Consistency, passed: Passed) -> Reply | None:
        """For a read that is not stale: make this node's copy fresh enough, or get the leader's answer instead."""
        while True:
            leader: str | None = None
            since, code = self.leaders.changes, "no_leader"
            try:
                if consistency is Consistency.LINEARIZABLE:
                    await self.node.replica.read_barrier(deadline_s=max(0.01, call.left_s()))
                    return None
                status = self.status()
                if status.role is Role.LEADER:
                    return None
                leader = status.leader_id
            except NotLeader as error:
                leader = error.leader_id
            except Unavailable as error:
                if error.code not in WORTH_WAITING:
                    raise Problem(error.code, str(error)) from None
                code = error.code
            except Indeterminate:
                code = "no_quorum"
            if call.is_hop:
                raise Problem(code, f"{self.node_id} does not lead")
            if leader is not None and leader != self.node_id:
                try:
                    return await self._ask_leader(call, leader, passed)
                except (NotSent, NoAnswer):
                    pass
            if call.left_s() <= 0:
                raise self._too_late(False, code)
            await self.leaders.chance(call.left_s(), since=since)

    async def pass_to_cluster(self, call: Call, passed: Passed) -> Reply:
        """At a node without a log: any node of the cluster answers."""
        ensure_key(call, passed)
        is_unknown = False
        while True:
            try:
                reply = await self.forwarder.to_any(call, self.node.cluster_addresses, passed)
            except NoAnswer:
                is_unknown = passed.method != "GET"
            except NotSent:
                pass
            else:
                if call.route is not None and call.route.writes:
                    self.acknowledged.note(reply.headers.get(INDEX_HEADER))
                return reply
            if call.left_s() <= 0:
                if is_unknown:
                    raise Problem("commit_unknown", "the cluster gave no answer in time; repeat with the same key")
                raise Problem("no_leader", "no node of the cluster could be reached in time")
            await asyncio.sleep(min(0.1, call.left_s()))

    async def _submit(self, call: Call, command: Command) -> Outcome:
        if call.wait_s > 0:
            wait_left_s = min(call.wait_s, call.left_s())
            deadline_s = max(0.01, call.left_s() - wait_left_s)
            outcome: Outcome = await self.node.replica.claim(command, deadline_s=deadline_s, wait_s=wait_left_s)
        else:
            outcome = await self.node.replica.submit(command, deadline_s=max(0.01, call.left_s()))
        assert isinstance(outcome, Done | Rejected)
        return outcome

    async def _write_at_leader(self, call: Call, leader: str, passed: Passed) -> Reply:
        """The leader's answer to a write, once the write is applied here too, unless this node lags."""
        reply = await self._ask_leader(call, leader, passed)
        self.acknowledged.note(reply.headers.get(INDEX_HEADER))
        if reply.status < 300:
            await self.acknowledged.wait_applied(parse_index(reply.headers.get(INDEX_HEADER)))
        return reply

    async def _ask_leader(self, call: Call, leader: str, passed: Passed) -> Reply:
        url = self.leader_url(leader)
        if url is None:
            raise NotSent(f"no address of {leader} is known")
        if call.query.get("redirect"):
            return Reply(b"", 307, headers={"Location": url.rstrip("/") + redirect_target(call)})
        ensure_key(call, passed)
        self.node.metrics.forwarded()
        return await self.forwarder.to_node(call, leader, url, passed)

    def _too_late(self, is_unknown: bool, code: str) -> Problem:
        if is_unknown:
            return Problem("commit_unknown", "the leader gave no answer in time; repeat with the same key")
        return self.no_leader(code)

    def no_leader(self, code: str = "no_leader") -> Problem:
        """503 for a cluster without a leader, as seen from here."""
        status = self.status()
        members = self.node.membership.members()
        reached, voters = len(reached_voters(status, members)), len(voter_ids(status))
        if code == "no_leader" and 2 * reached <= voters:
            code = "no_quorum"
        if code == "no_quorum":
            told = f"{reached} of {voters} voters can be reached from here, {voters // 2 + 1} are needed"
            return Problem("no_quorum", told)
        if code == "starting":
            return Problem("starting", "the log is still being replayed, or the cluster is being formed")
        return Problem("no_leader", "nobody leads and nobody was elected within the request's timeout")


def _is_keyed(verb: Verb | None) -> bool:
    """Whether a repeat is told from a first try by its key; without a verb it is."""
    return verb is None or verb.is_keyed


def _of_repeat(reply: Reply) -> Reply:
    """Another node's answer to a call whose first try may have been done."""
    if reply.status != 409 or not isinstance(reply.body, bytes):
        return reply
    return replace(reply, body=strictjson.dump(repeated(json.loads(reply.body))))


def mint_key() -> str:
    """A key for a call that came without one, so that passing it on twice has one effect."""
    return f"node-{secrets.token_hex(16)}"


def ensure_key(call: Call, passed: Passed) -> None:
    """A write that is passed on has a key, the caller's or one of ours, and the caller is told it."""
    # What may be kept locally is known by the caller's key or the items' ids: a key of ours would hide that
    # it has none.
    if call.key is None and passed.method == "POST" and not passed.query.get("local"):
        call.key = mint_key()
        call.headers["Idempotency-Key"] = call.key


def redirect_target(call: Call) -> str:
    """The path and query of the call without what was answered here."""
    passed = Passed("GET", call.request.path, {k: v for k, v in call.query.items() if k != "redirect"}, None)
    return passed.target
