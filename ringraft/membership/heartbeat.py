"""Membership on a voter, by heartbeats on the REST port.

Voters send heartbeats to each other. Each worker sends them to one voter, preferably the leader. Voters pass each
report on once, with its age, so every voter has a status for every node.

Between voters a response counts as a heartbeat. So a node is alive as long as any of its messages reaches any voter,
even through a one-way firewall.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import asdict, replace
from typing import Any, NamedTuple, Protocol

from ringraft.base.clock import Clock
from ringraft.membership.base import Member, MemberChange, Report
from ringraft.membership.detector import FailureDetector
from ringraft.membership.pace import pace_s
from ringraft.membership.table import MemberTable, Refusal, Timers
from ringraft.membership.warnings import DedupedWarnings
from ringraft.membership.watchers import Watchers
from ringraft.membership.wire import (
    BRIEF_VIEW,
    Answer,
    BadHeartbeat,
    Heartbeat,
    heartbeat_body,
    member_fields,
    parse_answer,
    parse_heartbeat,
    report_fields,
)

log = logging.getLogger(__name__)

REVIEW_FRACTION = 0.5
"""Node statuses are recomputed at this fraction of the heartbeat interval."""
REVIEWS_PER_PACE = 10
"""The same in a large cluster, where a review takes longer."""
RELAYED_MAX = 250
"""The reports that one heartbeat passes on. So many of machines with 8 GPUs fit in a request's body."""


class Unreachable(Exception):
    """The peer gave no usable response in time. The message gives the reason."""


class Unauthenticated(Unreachable):
    """The peer does not accept this node's credential."""


class Overloaded(Unreachable):
    """The peer is running, and asks to be tried again later."""


class Transport(Protocol):
    """Delivers a heartbeat to another node."""

    async def send(self, address: str, body: Mapping[str, Any], *, timeout_s: float) -> Mapping[str, Any]:
        """Send a heartbeat to ``host:port`` and return the response. Raises Unreachable."""
        ...


class Leader(NamedTuple):
    """The current leader according to the consensus."""

    node_id: str | None
    url: str | None
    term: int = 0


class Registered(NamedTuple):
    """The Raft log's record of a node id: its registered incarnation, and whether it holds leases."""

    incarnation: int = 0
    has_leases: bool = False


class VoterMembership:
    """A voter's list of the cluster's nodes and their status, which heartbeats keep up to date."""

    def __init__(
        self,
        *,
        own: Report,
        cluster_id: str,
        voters: Mapping[str, str],
        timers: Timers,
        transport: Transport,
        clock: Clock,
        leader: Callable[[], Leader],
        raise_incarnation: Callable[[int], Awaitable[int]],
        resources: Callable[[], Mapping[str, Any]],
        applied_index: Callable[[], int | None] = lambda: None,
        registered: Callable[[str], Registered] = lambda node_id: Registered(),
        nodes_up: Callable[[], int] = lambda: 0,
    ) -> None:
        """``nodes_up`` returns the size of the cluster, which sets the workers' pace."""
        self._nodes_up = nodes_up
        self.pace_s = 0.0
        """See ``pace.pace_s``."""
        self._relayed: dict[str, tuple[int, int]] = {}
        """By voter: its incarnation, and the position in the table's reports up to which it has them."""
        self._registered = registered
        self._cluster_id = cluster_id
        self._others = {node_id: address for node_id, address in voters.items() if node_id != own.node_id}
        self._timers = timers
        self._transport = transport
        self._clock = clock
        self._leader = leader
        self._raise_incarnation = raise_incarnation
        self._resources = resources
        self._applied_index = applied_index
        self._started_s = clock.monotonic_s()
        self._table = MemberTable(own=own, voters=voters, timers=timers, now_s=self._started_s)
        self._watchers = Watchers()
        self._refusals = DedupedWarnings()
        self._beats: dict[str, asyncio.Task[None]] = {}
        self._reviewing: asyncio.Task[None] | None = None
        self._mode = "http"

    async def start(self) -> None:
        """Start the heartbeats and the failure detection."""
        self._set_pace()
        self._reviewing = asyncio.create_task(self._detector(), name="membership-judge")
        self._beat_others()

    def follow(self, voters: Mapping[str, str]) -> None:
        """Set the voters that receive heartbeats, as ``host:port`` by id."""
        own = self._table.own.node_id
        others = {node_id: address for node_id, address in voters.items() if node_id != own}
        for node_id in [known for known in self._others if others.get(known) != self._others[known]]:
            self._relayed.pop(node_id, None)
            if node_id in self._beats:
                self._beats.pop(node_id).cancel()
        self._others = others
        self._table.follow(voters)
        if self._reviewing is not None:
            self._beat_others()

    def _beat_others(self) -> None:
        for node_id, address in self._others.items():
            if node_id not in self._beats:
                self._beats[node_id] = asyncio.create_task(self._beat(node_id, address), name=f"heartbeat-{node_id}")

    async def stop(self) -> None:
        """Tell the other voters that this node leaves, and stop."""
        tasks = [*self._beats.values(), *([self._reviewing] if self._reviewing is not None else [])]
        self._beats, self._reviewing = {}, None
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        own = self._refresh_own_report(left=True)
        leave_messages = (self._send(node_id, address, own) for node_id, address in self._others.items())
        await asyncio.gather(*leave_messages)

    def members(self) -> Mapping[str, Member]:
        """Return all known nodes, including this one with its current load."""
        self._refresh_own_report(left=self._table.own.left)
        return self._table.members(self._clock.monotonic_s())

    def voters(self) -> Mapping[str, Member]:
        """Return the members with the role ``voter``."""
        members = self.members()
        return {node_id: members[node_id] for node_id in self._table.voter_ids()}

    async def all_members(self) -> Mapping[str, Member]:
        return self.members()

    def note_contact(self, node_id: str) -> None:
        """Record that a worker has sent a request, which shows that it is alive."""
        if changes := self._table.note_contact(node_id, self._clock.monotonic_s()):
            self._notify(changes)

    def watch(self) -> AsyncIterator[MemberChange]:
        return self._watchers.watch()

    def own(self) -> Report:
        """Return this node's own report."""
        return self._table.own

    def set_detector(self, detector: FailureDetector, *, mode: str) -> None:
        """Set the failure detector. ``mode`` is passed on to workers."""
        self._table.detector = detector
        self._mode = mode
        self.refresh()

    def announce_swim(self, address: str) -> None:
        """Advertise this node's SWIM address. Empty if SWIM does not run."""
        self._table.set_own_report(replace(self._table.own, swim=address))

    def swim_seeds(self) -> Mapping[str, str]:
        """Return the SWIM addresses that the other nodes have advertised."""
        return self._table.swim_addresses()

    def refresh(self) -> None:
        """Merge the failure detector's new node reports, and notify the watchers of status changes."""
        now_s = self._clock.monotonic_s()
        self._notify([*self._table.take_reports(now_s), *self._table.review(now_s)])

    def is_past_startup_grace(self) -> bool:
        """Return True if this node has been up long enough to declare a silent node down."""
        return self._clock.monotonic_s() - self._started_s >= self._table.worker_timers.grace_s

    def heartbeat(self, body: Mapping[str, Any]) -> dict[str, Any]:
        """Process another node's heartbeat and return the response. Raises BadHeartbeat."""
        beat = parse_heartbeat(body)
        if beat.cluster_id is not None and beat.cluster_id != self._cluster_id:
            return self._answer(beat, Refusal("foreign_cluster", 0))
        now_s = self._clock.monotonic_s()
        heard = self._refusal_by_log(beat.report, now_s) or self._table.receive(beat.report, now_s=now_s)
        if isinstance(heard, Refusal):
            self._refusals.log(
                log, beat.report.node_id, "heartbeat refused action=heartbeat_refused node=%s incarnation=%d reason=%s",
                beat.report.node_id, beat.report.incarnation, heard.reason,
            )  # fmt: skip
            return self._answer(beat, heard)
        self._refusals.forget(beat.report.node_id)
        log.debug(
            "heartbeat received action=heartbeat node=%s incarnation=%d", beat.report.node_id, beat.report.incarnation
        )
        self._notify(heard)
        # Reports about other nodes are accepted only from voters.
        for report, age_s in beat.heard if beat.report.node_id in self._others else ():
            passed_on = self._table.receive(report, now_s=now_s, age_s=age_s, relayed=True)
            if not isinstance(passed_on, Refusal):
                self._notify(passed_on)
        return self._answer(beat, None)

    # Internals.

    def _refusal_by_log(self, report: Report, now_s: float) -> Refusal | None:
        """Check an unknown worker's incarnation against the Raft log, because the member table is lost on restart."""
        if "voter" in report.roles or self._table.has_report(report.node_id) or self._table.in_use(report, now_s):
            return None
        logged = self._registered(report.node_id)
        is_starting = now_s - self._started_s < self._table.worker_timers.suspect_s
        if logged.has_leases and report.incarnation != logged.incarnation and is_starting:
            return Refusal("starting", logged.incarnation)  # The worker that holds the leases may still report.
        return Refusal("stale_incarnation", logged.incarnation) if report.incarnation < logged.incarnation else None

    def _refresh_own_report(self, *, left: bool) -> Report:
        own = self._table.own.with_load(self._resources())
        fresh = replace(own, left=left, applied_index=self._applied_index())
        self._table.set_own_report(fresh)
        return fresh

    def _answer(self, beat: Heartbeat, refusal: Refusal | None) -> dict[str, Any]:
        leader = self._leader()
        own = self._table.own
        view = f"{own.node_id}/{own.incarnation}/{self._table.changes}"
        may_be_brief = (beat.view or "").startswith(BRIEF_VIEW)
        if may_be_brief:
            view = BRIEF_VIEW if self.pace_s else BRIEF_VIEW + view
        members = None
        if refusal is None and view == BRIEF_VIEW:
            members = [member_fields(member) for member in self.voters().values()]
        elif refusal is None and beat.view is not None and beat.view != view:
            members = [member_fields(member) for member in self.members().values()]
        return {
            "accepted": refusal is None,
            "reason": refusal.reason if refusal else None,
            "known_incarnation": refusal.known_incarnation if refusal else beat.report.incarnation,
            "cluster_id": self._cluster_id,
            "node_id": own.node_id,
            "leader_id": leader.node_id,
            "leader_url": leader.url,
            "term": leader.term,
            "view": view,
            "members": members,
            "membership_mode": self._mode,
            "swim": own.swim,
            "pace_s": self.pace_s,
            "holder": asdict(refusal.holder) if refusal and refusal.holder else None,
            # Only voters get this report. A worker finds the same data in the member list.
            "report": report_fields(self._refresh_own_report(left=own.left))
            if refusal is None and beat.view is None
            else None,
        }

    async def _beat(self, node_id: str, address: str) -> None:
        """Send heartbeats to one voter at a fixed rate. Each voter has its own task, so a slow one delays no other."""
        loop = asyncio.get_running_loop()
        next_s = loop.time()
        while True:
            answer = await self._send(node_id, address, self._refresh_own_report(left=False))
            if answer is not None and not answer.accepted:
                await self._refused(node_id, answer)
            elif answer is not None and answer.report is not None and answer.report.node_id == node_id:
                heard = self._table.receive(answer.report, now_s=self._clock.monotonic_s())
                self._notify(heard if not isinstance(heard, Refusal) else [])
            next_s = max(next_s + self._timers.heartbeat_s, loop.time())
            await asyncio.sleep(next_s - loop.time())

    async def _send(self, node_id: str, address: str, own: Report) -> Answer | None:
        incarnation, position = self._relayed.get(node_id, (0, 0))
        heard, position = self._table.relays(self._clock.monotonic_s(), RELAYED_MAX, position)
        body = heartbeat_body(self._cluster_id, own, None, heard)
        # A new connection with TLS takes three round trips, which between far voters is more than one interval.
        timeout_s = 2 * self._timers.heartbeat_s
        try:
            answer = parse_answer(await self._transport.send(address, body, timeout_s=timeout_s))
        except (Unreachable, BadHeartbeat) as fault:
            log.debug("heartbeat failed action=heartbeat_failed to=%s fault=%s", node_id, fault)
            return None
        if answer.report is not None:
            # A voter that has restarted needs all reports again.
            has_restarted = incarnation not in (0, answer.report.incarnation)
            self._relayed[node_id] = answer.report.incarnation, 0 if has_restarted else position
        return answer

    async def _refused(self, node_id: str, answer: Answer) -> None:
        self._refusals.log(
            log, f"by {node_id}",
            "heartbeat was refused action=heartbeat_refused_by voter=%s reason=%s known_incarnation=%d",
            node_id, answer.reason, answer.known_incarnation,
        )  # fmt: skip
        own = self._table.own
        if answer.reason == "stale_incarnation" and answer.known_incarnation >= own.incarnation:
            incarnation = await self._raise_incarnation(answer.known_incarnation)
            self._table.set_own_report(replace(self._table.own, incarnation=incarnation))

    async def _detector(self) -> None:
        while True:
            await asyncio.sleep(max(self._timers.heartbeat_s * REVIEW_FRACTION, self.pace_s / REVIEWS_PER_PACE))
            self._set_pace()
            self._notify(self._table.review(self._clock.monotonic_s()))

    def _set_pace(self) -> None:
        self.pace_s = pace_s(self._nodes_up())
        self._table.worker_timers = self._timers.stretched(self.pace_s)

    def _notify(self, changes: list[MemberChange]) -> None:
        for change in changes:
            member = change.member
            log.info(
                "member is %s action=member_%s node=%s incarnation=%d before=%s",
                member.state, member.state, member.node_id, member.incarnation, change.before,
            )  # fmt: skip
        self._watchers.notify(changes)
