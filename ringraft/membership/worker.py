"""Membership on a worker: it sends heartbeats to one voter and copies that voter's member list.

In a large cluster that list has only the voters, and the voter stretches the heartbeats (see ``pace``).
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

import msgspec

from ringraft.base.clock import Clock
from ringraft.membership.base import HEALTH_FAULT_KEY, STOPPING_KEY, Member, MemberChange, MemberState, Report
from ringraft.membership.detector import FailureDetector, HeartbeatDetector, HeartbeatHistory
from ringraft.membership.heartbeat import REVIEWS_PER_PACE, Leader, Overloaded, Transport, Unauthenticated, Unreachable
from ringraft.membership.pace import Advice
from ringraft.membership.table import Holder, Timers
from ringraft.membership.warnings import DedupedWarnings
from ringraft.membership.watchers import Watchers
from ringraft.membership.wire import BRIEF_VIEW, Answer, BadHeartbeat, heartbeat_body, parse_answer

log = logging.getLogger(__name__)


REFRESH_BEATS = 5
"""An unchanged member list is fetched again every 5 heartbeats, to refresh ages and loads."""

JITTER = 0.2
"""A stretched interval is shortened by up to this share, so that workers that joined together do not stay in step."""

LATE_TIMES = 2
"""A heartbeat without an answer is given up after this many peer timeouts."""

OVERLOADED_TRIES = 2
"""An overloaded voter is tried again this often. The handshakes of a fleet that moves on would overload the next."""

QUICK_BEATS = 8
QUICK_SHARE = 0.05
"""Until a voter accepts it, a node sends its first 8 heartbeats at this fraction of the usual interval."""


class WorkerMembership:
    """A worker's list of the cluster's nodes.

    A node's status comes from SWIM if that runs here and knows the node, and otherwise from the voter that gets this
    worker's heartbeats.
    """

    def __init__(
        self,
        *,
        own: Report,
        cluster_id: str | None,
        founding_id: str | None = None,
        join: Sequence[str],
        timers: Timers,
        transport: Transport,
        clock: Clock,
        raise_incarnation: Callable[[int], Awaitable[int]],
        learn_cluster: Callable[[str, str | None], Awaitable[None]],
        resources: Callable[[], Mapping[str, Any]],
        learn_mode: Callable[[str], Awaitable[None]] | None = None,
        on_id_in_use: Callable[[str], None] = lambda reason: None,
        learn_voters: Callable[[Sequence[str], Sequence[str]], Awaitable[None]] | None = None,
        on_unauthenticated: Callable[[], None] = lambda: None,
        learn_key: Callable[[str], None] = lambda key: None,
        on_leader_reached: Callable[[str], None] = lambda address: None,
    ) -> None:
        """``on_id_in_use`` is called with the reason once another running node is known to have this node's id.

        ``learn_voters`` is called with the voters' addresses and the cluster's authorities whenever a voter names them.
        ``learn_key`` is called with this node's key for the voters' signatures, which changes with the cluster secret.
        ``on_leader_reached`` is called with the address at which the leader has answered a heartbeat.
        """
        assert join, "a worker needs the address of a voter"
        self._own = own
        self._cluster_id = cluster_id
        self._founding_id = founding_id
        self._join = tuple(join)
        self._timers = timers
        self._transport = transport
        self._clock = clock
        self._raise_incarnation = raise_incarnation
        self._learn_cluster = learn_cluster
        self._resources = resources
        self._learn_mode = learn_mode
        self._on_id_in_use = on_id_in_use
        self._learn_voters = learn_voters
        self._on_unauthenticated = on_unauthenticated
        self._learn_key = learn_key
        self._on_leader_reached = on_leader_reached
        self.voter_addresses: tuple[str, ...] = ()
        """The addresses of the voters in the Raft log, as a voter last named them."""
        self.admitted = asyncio.Event()
        """Set once the voters have accepted this node under its id. Until then it must not act under that id."""
        self._acceptances = 0
        self._in_use_since_s: float | None = None
        self._detector: FailureDetector = HeartbeatDetector()
        self._notified: dict[str, tuple[MemberState, int]] = {}
        self._turn = 0
        self._beats = 0
        self._target: str | None = None
        self._overloaded_answers = 0
        """In a row."""
        self._answer: Answer | None = None
        self._answered_s: float | None = None
        self._refusal: Answer | None = None
        """The response to the last heartbeat if it was a refusal, or else None."""
        self._members: dict[str, Member] = {}
        self._members_at_s = clock.monotonic_s()
        self._watchers = Watchers()
        self._refusals = DedupedWarnings()
        self._task: asyncio.Task[None] | None = None
        self._requests: set[asyncio.Task[Mapping[str, Any] | Unreachable]] = set()
        self._wait_s = timers.heartbeat_s
        """How long an answer is waited for before the next voter is tried. It grows on a slow link."""

    async def start(self) -> None:
        """Start sending heartbeats."""
        self._task = asyncio.create_task(self._beat(), name="heartbeat")

    async def stop(self) -> None:
        """Tell the voter that this node leaves, and stop."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
            self._task = None
        self._own = replace(self._own, left=True)
        last_voter = self._members.get(self._answer.node_id) if self._answer is not None else None
        first = (self._target or self._next_target(), *(last_voter.addresses[:1] if last_voter is not None else ()))
        for target in dict.fromkeys((*first, self._next_target(), self._next_target())):
            self._wait_s = self._timers.heartbeat_s
            if await self._send(target) is not None:
                break
        for request in self._requests:
            request.cancel()
        await asyncio.gather(*self._requests, return_exceptions=True)

    def members(self) -> Mapping[str, Member]:
        """Return the voter's member list with current ages, plus this node."""
        self._own = self._own.with_load(self._resources())
        now_s = self._clock.monotonic_s()
        age_s = now_s - self._members_at_s
        seen = dict(self._members)
        for report in self._detector.reports():
            known = seen.get(report.node_id)
            is_newer = known is None or known.incarnation < report.incarnation
            if is_newer and not report.left and report.node_id != self._own.node_id:
                seen[report.node_id] = _member_from_report(report)
            elif known is not None and known.incarnation == report.incarnation and report.left:
                seen[report.node_id] = replace(known, state=MemberState.LEFT)
        for node_id, member in seen.items():
            silent_s = None if member.last_seen_s is None else member.last_seen_s + age_s
            state = self._status_of(member, silent_s, now_s)
            seen[node_id] = replace(member, state=state, last_seen_s=silent_s)
        return {**seen, self._own.node_id: self._own_member()}

    def voters(self) -> Mapping[str, Member]:
        """Return the members with the role ``voter``."""
        return {node_id: member for node_id, member in self.members().items() if "voter" in member.roles}

    async def all_members(self) -> Mapping[str, Member]:
        """Like ``members``. In a large cluster it asks a voter for the other workers, and keeps none of them."""
        if self.pace_s and self._target is not None:
            answer = await self._exchange(self._target, view="")
            if answer is not None and (members := answer.members) is not None:
                return {**{member.node_id: member for member in members}, **self.members()}
        return self.members()

    @property
    def pace_s(self) -> float:
        """See ``pace.pace_s``."""
        return self.advice().pace_s

    def advice(self) -> Advice:
        return Advice() if self._answer is None else self._answer.advice

    def own(self) -> Report:
        """Return this node's own report."""
        return self._own

    def set_detector(self, detector: FailureDetector, *, mode: str) -> None:
        """Set the failure detector."""
        del mode
        self._detector = detector
        self.refresh()

    def announce_swim(self, address: str) -> None:
        """Advertise this node's SWIM address. Empty if SWIM does not run."""
        self._own = replace(self._own, swim=address)

    def announce_relay(self, holder: str) -> None:
        """Advertise the voter that relays requests to this node. Empty if there is none."""
        self._own = replace(self._own, relay=holder)

    def swim_seeds(self) -> Mapping[str, str]:
        """Return the voter's SWIM address, through which the other nodes are discovered."""
        return {self._answer.node_id: self._answer.swim} if self._answer is not None and self._answer.swim else {}

    def refresh(self) -> None:
        """Notify the watchers of status changes."""
        changes = []
        members = self.members()
        for node_id, member in members.items():
            before = self._notified.get(node_id)
            if node_id != self._own.node_id and before != (member.state, member.incarnation):
                changes.append(MemberChange(member, before[0] if before else None))
        self._notified = {node_id: (member.state, member.incarnation) for node_id, member in members.items()}
        self._watchers.notify(changes)

    def watch(self) -> AsyncIterator[MemberChange]:
        return self._watchers.watch()

    def heartbeat(self, body: Mapping[str, Any]) -> dict[str, Any]:
        """Refuse another node's heartbeat, and point it to the leader."""
        del body
        leader = self.leader()
        return {
            "accepted": False,
            "reason": "not_a_voter",
            "known_incarnation": 0,
            "cluster_id": self._cluster_id,
            "node_id": self._own.node_id,
            "leader_id": leader.node_id,
            "leader_url": leader.url,
            "term": leader.term,
            "view": "",
            "members": None,
            "membership_mode": None,
            "swim": "",
        }

    def leader(self) -> Leader:
        """Return the leader named in a voter's last response, unless that response is older than the peer timeout."""
        silent_s = self.silent_s()
        if self._answer is None or silent_s is None or silent_s > self._timers.stretched(self.pace_s).dead_s:
            return Leader(None, None, self._answer.term if self._answer is not None else 0)
        return Leader(self._answer.leader_id, self._answer.leader_url, self._answer.term)

    def explain_no_leader(self) -> str:
        """Explain why this node knows no leader, with the next step if there is one."""
        refusal = self._refusal
        if refusal is not None and refusal.reason == "foreign_cluster":
            theirs, ours = refusal.cluster_id, self._cluster_id
            if theirs == ours:
                theirs, ours = (
                    f"{theirs} with bootstrap id {refusal.founding_id}",
                    f"the cluster with bootstrap id {self._founding_id}",
                )
            return (
                f"foreign_cluster: {refusal.node_id} belongs to {theirs}, but this data directory belongs to {ours}; "
                "use a new --data-dir, or --join a voter of this directory's cluster"
            )
        if refusal is not None and refusal.holder is not None:
            return (
                f"node_id_in_use: the node id {self._own.node_id} is in use by a running node at "
                f"{refusal.holder.address}; give this machine its own id with --node-id and an empty --data-dir, "
                "or stop that node first"
            )
        if refusal is not None:
            return f"{refusal.reason}: {refusal.node_id} refused this node's heartbeat"
        silent_s = self.silent_s()
        has_response = silent_s is not None and silent_s <= self._timers.stretched(self.pace_s).dead_s
        return "the voters have no leader" if has_response else "no voter answers"

    def silent_s(self) -> float | None:
        """Seconds since a voter answered; None before the first answer."""
        return None if self._answered_s is None else self._clock.monotonic_s() - self._answered_s

    # Internals.

    def _status_of(self, member: Member, silent_s: float | None, now_s: float) -> MemberState:
        if member.state is MemberState.LEFT:
            return member.state
        last_report_s = None if silent_s is None else now_s - silent_s
        # Count the node as new, so that the voter's status applies until the local detector has seen it.
        return self._detector.status_of(
            HeartbeatHistory(member.node_id, member.incarnation, now_s, last_report_s, member.state), now_s
        )

    def _own_member(self) -> Member:
        return Member(
            node_id=self._own.node_id,
            state=MemberState.LEFT if self._own.left else MemberState.ALIVE,
            incarnation=self._own.incarnation,
            addresses=self._own.addresses,
            roles=self._own.roles,
            last_seen_s=0.0,
            resources=self._own.resources,
            gpus=self._own.gpus,
            version=self._own.version,
            relay=self._own.relay,
        )

    async def _beat(self) -> None:
        loop = asyncio.get_running_loop()
        next_s = loop.time()
        misses = 0
        while True:
            target = self._target or self._next_target()
            news = self._news()
            answer = await self._send(target)
            if answer is not None:
                await self._on_response(target, answer)
            elif not 0 < self._overloaded_answers <= OVERLOADED_TRIES:
                self._target = self._refusal = None
            share = QUICK_SHARE if self._beats < QUICK_BEATS and not self.admitted.is_set() else 1.0
            next_s = max(next_s + share * self._timers.heartbeat_s, loop.time())
            await asyncio.sleep(next_s - loop.time())
            # Until the leader answers, the interval grows step by step.
            has_leader = answer is not None and answer.accepted and answer.leader_id == answer.node_id
            misses = 0 if has_leader else misses + 1
            interval_s = self.pace_s if has_leader else min(self.pace_s, misses * misses * self._timers.heartbeat_s)
            if interval_s > self._timers.heartbeat_s and self.admitted.is_set():
                await self._rest(interval_s * (1 - JITTER * random.random()) - self._timers.heartbeat_s, news)
                next_s = loop.time()

    def _news(self) -> tuple[object, ...]:
        """The parts of this node's report that the voters must learn of without delay."""
        return self._own.relay, self._own.swim, not {HEALTH_FAULT_KEY, STOPPING_KEY}.isdisjoint(self._resources())

    async def _rest(self, duration_s: float, news: tuple[object, ...]) -> None:
        """Wait for ``duration_s``, or until there is more to tell than ``news``."""
        step_s = max(self._timers.heartbeat_s, self.pace_s / REVIEWS_PER_PACE)
        while duration_s > 0 and self._news() == news:
            await asyncio.sleep(min(duration_s, step_s))
            duration_s -= step_s

    def _next_target(self) -> str:
        """Return the address to try next, round robin over the join addresses and the known voters."""
        voters = [
            member.addresses[0] for member in self._members.values() if "voter" in member.roles and member.addresses
        ]
        candidates = list(dict.fromkeys((*self._join, *voters, *self.voter_addresses)))
        self._turn += 1
        return candidates[self._turn % len(candidates)]

    async def _send(self, address: str) -> Answer | None:
        self._beats += 1
        is_stale = self._beats % REFRESH_BEATS == 0
        return await self._exchange(address, BRIEF_VIEW if self._answer is None or is_stale else self._answer.view)

    async def _exchange(self, address: str, view: str) -> Answer | None:
        self._own = self._own.with_load(self._resources())
        body = heartbeat_body(self._cluster_id, self._own, view, ())
        request = asyncio.create_task(self._request(address, body), name="heartbeat-request")
        self._requests.add(request)
        request.add_done_callback(self._requests.discard)
        await asyncio.wait([request], timeout=max(self._wait_s, min(self.pace_s, self._timers.dead_s)))
        try:
            found = request.result() if request.done() else Unreachable(f"{address} gave no answer in time")
            self._overloaded_answers = self._overloaded_answers + 1 if isinstance(found, Overloaded) else 0
            if isinstance(found, Unreachable):
                raise found
            return parse_answer(found)
        except (Unreachable, BadHeartbeat) as fault:
            log.debug("heartbeat failed action=heartbeat_failed to=%s fault=%s", address, fault)
            if isinstance(fault, Unauthenticated):
                self._on_unauthenticated()
            if not self.admitted.is_set():
                message = "cannot register yet action=register_waits voter=%s error=%s"
                self._refusals.log(log, address, message, address, str(fault))
            return None

    async def _request(self, address: str, body: Mapping[str, Any]) -> Mapping[str, Any] | Unreachable:
        """It goes on when its answer is late. On a link that is full of uploads it then still arrives, and its
        connection stays open, where a new one would need three round trips.
        """
        timers, begun_s = self._timers, self._clock.monotonic_s()
        try:
            answer = await self._transport.send(address, body, timeout_s=LATE_TIMES * timers.dead_s)
        except Unreachable as fault:
            return fault
        self._wait_s = min(timers.suspect_s, max(timers.heartbeat_s, 2 * (self._clock.monotonic_s() - begun_s)))
        return answer

    async def _on_response(self, target: str, answer: Answer) -> None:
        if answer.accepted and self._founding_id not in (None, answer.founding_id or self._founding_id):
            # Heartbeats carry only the cluster id, so the voters cannot detect this case.
            answer = msgspec.structs.replace(answer, accepted=False, reason="foreign_cluster")
        if not answer.accepted:
            await self._refused(target, answer)
            return
        self._refusals.forget(target)
        self._refusal = self._in_use_since_s = None
        self._answer = answer
        self._answered_s = self._clock.monotonic_s()
        self._target = _address(answer.leader_url) or target
        await self._learn(answer)
        if answer.hop_key is not None:
            self._learn_key(answer.hop_key)
        if answer.voters:
            self.voter_addresses = answer.voters
            if self._learn_voters is not None:
                await self._learn_voters(answer.voters, answer.authorities)
        if answer.leader_id == answer.node_id:
            self._on_leader_reached(target)
        # The leader learns of every worker first, so its acceptance is enough. A follower must accept twice, which
        # happens only if the leader was unreachable in between.
        self._acceptances += 1
        if answer.leader_id in (None, answer.node_id) or self._acceptances > 1:
            self.admitted.set()
        if answer.membership_mode is not None and self._learn_mode is not None:
            await self._learn_mode(answer.membership_mode)
        if (members := answer.members) is not None:
            self._install(members)

    async def _learn(self, answer: Answer) -> None:
        """Store the identity of the cluster that answered."""
        cluster_id, founding_id = self._cluster_id or answer.cluster_id, self._founding_id or answer.founding_id
        if cluster_id is not None and (cluster_id, founding_id) != (self._cluster_id, self._founding_id):
            self._cluster_id, self._founding_id = cluster_id, founding_id
            await self._learn_cluster(cluster_id, founding_id)

    async def _refused(self, target: str, answer: Answer) -> None:
        self._refusal = answer
        self._refusals.log(
            log, target, "heartbeat was refused action=heartbeat_refused_by voter=%s reason=%s known_incarnation=%d",
            answer.node_id, answer.reason, answer.known_incarnation,
        )  # fmt: skip
        self._acceptances = 0
        self._target = _address(answer.leader_url) if answer.reason in ("not_a_voter", "node_id_in_use") else None
        if answer.holder is not None:
            self._check_holder(answer.holder)
        if answer.reason == "stale_incarnation" and answer.known_incarnation >= self._own.incarnation:
            incarnation = await self._raise_incarnation(answer.known_incarnation)
            self._own = replace(self._own, incarnation=incarnation)

    def _check_holder(self, holder: Holder) -> None:
        """Report a duplicate node id if ``holder``, the node with the same id, is still sending heartbeats.

        Only heartbeats since this node was first refused count. If ``holder`` stays silent, this machine may be its
        replacement, so this node keeps trying.
        """
        now_s = self._clock.monotonic_s()
        if self._in_use_since_s is None:
            self._in_use_since_s = now_s
        elif now_s - holder.silent_s > self._in_use_since_s + self._timers.heartbeat_s:
            self._on_id_in_use(self.explain_no_leader())

    def _install(self, members: Sequence[Member]) -> None:
        self._members = {member.node_id: member for member in members if member.node_id != self._own.node_id}
        self._members_at_s = self._clock.monotonic_s()
        self.refresh()


def _member_from_report(report: Report) -> Member:
    """Build the member for a node that only the local detector knows. The detector then sets its status."""
    return Member(
        node_id=report.node_id,
        state=MemberState.ALIVE,
        incarnation=report.incarnation,
        addresses=report.addresses,
        roles=report.roles,
        last_seen_s=None,
        version=report.version,
        priority=report.priority,
    )


def _address(url: str | None) -> str | None:
    """Return the ``host:port`` of a URL, or None."""
    return url.partition("://")[2].rstrip("/") or None if url else None
