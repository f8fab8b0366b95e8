"""State that all requests share: the node, the queue operations, credentials, rate limits and the wait for a leader."""

from __future__ import annotations

import asyncio
import secrets
import socket
import time
from collections.abc import Mapping
from typing import Any

from ringraft.api.server.admission import Admission
from ringraft.api.server.capacity import Capacity
from ringraft.api.server.context import ServedNode
from ringraft.api.server.fair_queue import FairQueue
from ringraft.api.server.introspect import LOOKUPS_MAX, REQUEST_S, Introspector
from ringraft.api.server.leader_wait import POLL_S, LeaderWait
from ringraft.api.server.overload import Overload
from ringraft.api.server.partition import reached_voters, voter_ids
from ringraft.api.server.quota import Quotas
from ringraft.api.server.rate_limit import RateLimiter
from ringraft.api.server.read_your_writes import AcknowledgedIndex
from ringraft.api.server.verbs import Submission
from ringraft.auth.node_signature import NodeSigner, ReplayGuard
from ringraft.auth.principals import ADMIN, Credentials, HostRule, Principal, host_names
from ringraft.auth.problems import LeaderHint, Problem
from ringraft.client.tokens import id_of
from ringraft.consensus.base import BriefStatus, ProposalError, SnapshotInfo, Status
from ringraft.problems.listing import ProblemList
from ringraft.state.encoding.versions import why_not_live
from ringraft.state.model import Limits, Rejected
from ringraft.state.records import TokenRecord
from ringraft.state.tables import Tables

REFUSED_ENROLMENTS_PER_S = 10


class Service:
    """The state that all requests to one node share."""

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
        self.introspector = Introspector(node)
        self._token_lookups = 0
        self.signer = NodeSigner.without_secret() if has_token_only else NodeSigner(*settings.auth.keys())
        self.replay_guard = ReplayGuard()
        self.acknowledged = AcknowledgedIndex(node)
        self.rate_limiter = RateLimiter(settings.http.requests_per_s)
        self.refused_enrolments = RateLimiter(REFUSED_ENROLMENTS_PER_S)
        self.quotas = Quotas(settings.quota, node.clock)
        self.fair_queue = FairQueue()
        self.overload = Overload(self.node_id, node.clock, node.serving_clock)
        self.admission = Admission(node.clock, self.overload, lambda: node.replica.pending if node.replica else 0)
        self.capacity = Capacity(settings.http, self.overload)
        approved_dir = settings.auth.approved_bundles_dir if self.credentials.is_open else None
        self.submission = Submission(self.limits(), self.tables, approved_dir)
        self.has_limits = asyncio.Event()
        """Set while the request schemas reflect the cluster-wide limits in the Raft log."""
        self.leaders = LeaderWait(lambda: self.brief_status().leader_id is not None)
        own = [settings.node.bind, settings.node.advertise or settings.node.bind, *settings.node.advertise_also]
        self.host_rule = HostRule(
            host_names([*own, socket.gethostname(), *settings.cluster.voters.values(), *settings.cluster.join])
        )
        self.problems = ProblemList(
            node.clock, self.leads, lambda: node.replica.machine.tables, lambda: node.membership.pace_s
        )
        """What is wrong in the cluster. Empty unless this node leads."""
        self.event_readers = 0
        self.snapshots: dict[tuple[str, str], asyncio.Future[SnapshotInfo]] = {}
        """Snapshots that were requested with an idempotency key, by principal and key."""
        self.is_backing_up = False
        """True while a client reads a backup. Only one may run, because a backup keeps replaced records in memory."""
        self.stopping = asyncio.Event()
        """Set when the application shuts down, to end streams and long polls."""

    def limits(self) -> Limits:
        """The cluster-wide limits in the Raft log, or this node's settings until the log has any."""
        machine = self.node.replica.machine if self.node.replica is not None else None
        limits: Limits = (
            machine.limits if machine is not None and machine.is_configured else self.node.settings.limits()
        )
        return limits

    def tables(self) -> Tables | None:
        """This node's replica of the state; None on a node without a Raft log."""
        found: Tables | None = None if self.node.replica is None else self.node.replica.machine.tables
        return found

    async def wait_limits(self, end_s: float) -> None:
        """Wait until the request schemas reflect the cluster-wide limits. Raises Problem (503) at ``end_s``."""
        try:
            async with asyncio.timeout_at(end_s):
                await self.has_limits.wait()
        except TimeoutError:
            raise self.no_leader("starting") from None

    def why_not_live(self) -> Rejected | None:
        """Return why this voter's cluster takes no work at its command version, or None if it does."""
        return why_not_live(self.node.replica.voter_table)

    async def wait_live(self, end_s: float, *, changes_voters: bool = False) -> None:
        """Wait until the cluster takes work. Raises Problem (503) at ``end_s``.

        A request that ``changes_voters`` waits only until there are voters, because it may be what lets work go on.
        """
        while (refusal := self.why_not_live()) is not None:
            if changes_voters and self.node.replica.voter_table.voters:
                return
            if self.stopping.is_set():
                raise Problem("shutting_down", f"{self.node_id} is shutting down")
            left_s = end_s - asyncio.get_running_loop().time()
            if left_s <= 0:
                has_leader = self.brief_status().acting_leader_id is not None
                raise Problem(refusal.code, refusal.detail) if has_leader else self.no_leader()
            await asyncio.sleep(min(left_s, POLL_S))

    def registered(self, answer: Mapping[str, Any]) -> None:
        """Handle the response to this node's registration. A node without the secret gets its signature key from it."""
        if "hop_key" in answer:
            self.learn_key(answer["hop_key"])

    def learn_key(self, key: str) -> None:
        """Take the key for the voters' signatures, unless this node derives it from the cluster secret."""
        if self.signer.lacks_secret:
            self.signer.learn(bytes.fromhex(key))

    def token(self, token_id: str) -> TokenRecord | None:
        """Look up an API token in this node's replica."""
        if self.node.replica is None:
            return None
        found: TokenRecord | None = self.node.replica.machine.tables.tokens.get(token_id)
        return found

    def wall_ms(self) -> int:
        """The later of this node's wall clock and the time of the newest applied log entry."""
        own_ms = self.node.clock.wall_ms()
        return own_ms if self.node.replica is None else max(own_ms, self.node.replica.machine.wall_ms)

    async def identify(self, authorization: str | None) -> Principal | None:
        """The principal of an ``Authorization`` header, or None if unknown. Raises Problem if it cannot be verified."""
        principal = self.credentials.principal(authorization)
        if principal is None and authorization is not None and not self.has_log:
            return await self.introspector.principal(authorization)
        if principal is None and authorization is not None:
            await self.learn_token(id_of(authorization.partition(" ")[2].strip()))
            return self.credentials.principal(authorization)
        return principal

    async def learn_token(self, token_id: str) -> None:
        """Catch up with the leader if this replica lacks a token, because a client takes 401 as final.

        Raises Problem if it cannot.
        """
        if not token_id or self.token(token_id) is not None:
            return
        if self._token_lookups >= LOOKUPS_MAX:
            raise Problem("rate_limited", f"{LOOKUPS_MAX} credential lookups are already in progress; retry later")
        self._token_lookups += 1
        try:
            await self.node.replica.read_barrier(deadline_s=REQUEST_S)
        except ProposalError:
            if self.token(token_id) is None:
                raise Problem(
                    "no_leader", f"{self.node_id} has not caught up, and may not know this token yet"
                ) from None
        finally:
            self._token_lookups -= 1

    @property
    def has_log(self) -> bool:
        """Whether this node has a replica of the Raft log. A node without one forwards requests."""
        return self.node.replica is not None

    def status(self) -> Status:
        """The current consensus status."""
        status: Status = self.node.replica.status()
        return status

    def brief_status(self) -> BriefStatus:
        """The part of the consensus status that is cheap enough for every request."""
        status: BriefStatus = self.node.replica.brief_status()
        return status

    def leads(self) -> bool:
        """Whether this node is the leader, and has a quorum."""
        return self.has_log and self.brief_status().acting_leader_id == self.node_id

    def leader_hint(self) -> LeaderHint:
        """The leader and term to report in problem documents."""
        leader = self.node.leader()
        if leader.node_id is None:
            return LeaderHint(None, leader.term)
        return LeaderHint({"id": leader.node_id, "url": leader.url or ""}, leader.term)

    def answer_headers(self, request_id: str) -> dict[str, str]:
        """The headers that every response has."""
        if self.has_log:
            status = self.brief_status()
            leader_id, term, index = status.acting_leader_id, status.epoch.number, self.node.replica.machine.index
        else:
            leader = self.node.leader()
            leader_id, term, index = leader.node_id, leader.term, 0
        headers = {
            "X-Ringraft-Node": self.node_id,
            "X-Ringraft-Request-Id": request_id,
            "X-Content-Type-Options": "nosniff",
            "Server": "ringraft",
            "X-Ringraft-Term": str(term),
            "X-Ringraft-Index": str(index),
        }
        if leader_id is not None:
            headers["X-Ringraft-Leader"] = leader_id
        return headers

    def node_url(self, node_id: str) -> str | None:
        """The URL of a node's API; None if unknown."""
        url: str | None = self.node.peer_url(node_id)
        return url

    def sign(self, principal: Principal, to: str, request_id: str, method: str, target: str, raw: bytes = b"") -> str:
        """The signature header (``X-Ringraft-Hop``) of a request that is forwarded to node ``to``."""
        return self.signer.sign(
            principal,
            sender=self.node_id,
            to=to,
            request_id=request_id,
            method=method,
            target=target,
            body=raw,
        )

    def no_leader(self, code: str = "no_leader") -> Problem:
        """The 503 error for a missing leader, with the cause as this node sees it."""
        status = self.status()
        members = self.node.membership.members()
        reached, voters = len(reached_voters(status, members)), len(voter_ids(status))
        if code == "no_leader" and 2 * reached <= voters:
            code = "no_quorum"
        if code == "no_quorum":
            message = f"{reached} of {voters} voters can be reached from here, {voters // 2 + 1} are needed"
            return Problem("no_quorum", message)
        if code == "starting":
            return Problem("starting", "the Raft log is still being replayed, or the cluster is bootstrapping")
        return Problem("no_leader", "no leader was elected within the request's timeout")


def generate_key() -> str:
    """Generate an idempotency key, so that a call without one can be forwarded twice with one effect."""
    return f"node-{secrets.token_hex(16)}"
