"""The ``hybrid`` mode: Raft elects a leader, which transfers leadership to the eligible voter of highest priority.

A voter is eligible if it sends heartbeats, counts toward the quorum and has caught up. It must stay eligible for
``settle_ms`` first. That delay doubles each time the voter loses leadership quickly, so that a flapping voter does not
keep taking it. A voter that cannot reach a majority sends the leader no heartbeats, because its election would end the
leader's term and then fail.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass, replace

from ringraft.consensus.base import ProposalError
from ringraft.consensus.core.safety import quorum_size
from ringraft.consensus.modes.candidate import Times
from ringraft.consensus.modes.messages import Heartbeat, Rank, decode, encode
from ringraft.consensus.modes.policy import LogAccess, RaftPolicy

logger = logging.getLogger(__name__)

SILENT_HEARTBEATS = 3
"""A voter that misses this many heartbeats is not eligible."""
DOUBLINGS_MAX = 6
"""How often the wait before a transfer to a flapping voter may double: from 5 s to about 5 minutes."""


@dataclass(slots=True)
class Peer:
    """One voter's eligibility for leadership."""

    priority: int = 0
    heard_ms: int = 0
    eligible_since_ms: int | None = None
    failures: int = 0
    """The number of consecutive times that this voter lost leadership quickly or a transfer to it failed."""


class Hybrid(RaftPolicy):
    """The ``hybrid`` policy, which moves Raft leadership to the voter of highest priority. Runs on the event loop.

    After a manual transfer of leadership, a voter of higher priority gets it back once it has been eligible for
    ``settle_ms``.
    """

    def __init__(self, access: LogAccess, *, priority: int, times: Times) -> None:
        super().__init__(access)
        self._times = times
        self._priority = priority
        self._peers: dict[str, Peer] = {}
        self._heartbeat_sent_ms = -times.heartbeat_ms
        self._transfer: asyncio.Future[str] | None = None
        self._last_leader: tuple[str, int] | None = None
        """The last known Raft leader and the time at which it was first seen."""
        self.transfers = 0
        """The number of successful leadership transfers to a voter of higher priority."""

    def on_message(self, peer_id: str, body: bytes) -> None:
        message = decode(body)
        if isinstance(message, Heartbeat):
            peer = self._peers.setdefault(peer_id, Peer())
            peer.priority, peer.heard_ms = message.priority, self._access.clock.monotonic_ms()

    def drive(self) -> float:
        access, now_ms = self._access, self._access.clock.monotonic_ms()
        if now_ms >= self._heartbeat_sent_ms + self._times.heartbeat_ms:
            self._heartbeat_sent_ms = now_ms
            self._send_heartbeats(now_ms)
        self._watch_leader(now_ms)
        if access.leads_log() and access.has_begun():
            self._transfer_if_due(now_ms)
        return (self._heartbeat_sent_ms + self._times.heartbeat_ms + 1) / 1000

    def _send_heartbeats(self, now_ms: int) -> None:
        """Send heartbeats to the other voters. The leader gets one only if this node could win an election."""
        access, body = self._access, encode(Heartbeat(self._priority))
        linked = sorted(access.linked())
        votes = 1 + sum(access.configuration.counts(voter) and self._is_alive(voter, now_ms) for voter in linked)
        may_win = votes >= quorum_size(access.voters())
        for voter in linked:
            if may_win or voter != access.live_leader_id():
                access.send_message(voter, body)

    def _is_alive(self, voter: str, now_ms: int) -> bool:
        peer = self._peers.get(voter)
        return peer is not None and now_ms - peer.heard_ms <= SILENT_HEARTBEATS * self._times.heartbeat_ms

    def _watch_leader(self, now_ms: int) -> None:
        """Track how long each leader lasts. Every node does this, since any of them may become the leader."""
        leader_id = self._access.live_leader_id()
        if leader_id is None or (self._last_leader is not None and self._last_leader[0] == leader_id):
            return
        if self._last_leader is not None and self._last_leader[0] in self._peers:
            before, since_ms = self._last_leader
            peer = self._peers[before]
            is_long = now_ms - since_ms >= 2 * self._settle_ms(peer)
            peer.failures = 0 if is_long else min(peer.failures + 1, DOUBLINGS_MAX)
        self._last_leader = leader_id, now_ms
        for peer in self._peers.values():
            peer.eligible_since_ms = None

    def _settle_ms(self, peer: Peer) -> int:
        """How long this voter must be eligible before it is given leadership."""
        return self._times.settle_ms << peer.failures

    def _transfer_if_due(self, now_ms: int) -> None:
        access = self._access
        own = Rank.of(access.priority(access.node_id, self._priority), access.node_id)
        due_ms: dict[tuple[Rank, str], int] = {}
        for voter, peer in self._peers.items():
            if not self._is_alive(voter, now_ms) or not access.is_peer_caught_up(voter):
                peer.eligible_since_ms = None
                continue
            if peer.eligible_since_ms is None:
                peer.eligible_since_ms = now_ms
            rank = Rank.of(access.priority(voter, peer.priority), voter)
            if rank > own:
                due_ms[rank, voter] = peer.eligible_since_ms + self._settle_ms(peer)
        if due_ms and self._transfer is None:
            # Wait for a higher-ranked voter that is almost due, because each transfer costs an election.
            last_ms = max(now_ms, min(due_ms.values()) + self._times.settle_ms)
            rank, to = max(one for one, at_ms in due_ms.items() if at_ms <= last_ms)
            if due_ms[rank, to] <= now_ms:
                self._transfer_to(to)

    def _transfer_to(self, to: str) -> None:
        peer = self._peers[to]
        peer.eligible_since_ms = None
        logger.info(
            "transferring leadership to a voter of higher priority action=hybrid_steer node=%s to=%s",
            self._access.node_id,
            to,
        )
        times = replace(self._times, multiple=self._access.log.timing.multiple)
        self._transfer = asyncio.ensure_future(self._access.transfer(to, times.timeout_ms / 1000))
        self._transfer.add_done_callback(lambda future: self._transfer_done(peer, future))

    def _transfer_done(self, peer: Peer, future: asyncio.Future[str]) -> None:
        self._transfer = None
        error = None if future.cancelled() else future.exception()
        if error is not None and not isinstance(error, ProposalError):
            raise error
        if error is None:
            self.transfers += 1
            return
        peer.failures = min(peer.failures + 1, DOUBLINGS_MAX)
        logger.info("leadership transfer failed action=hybrid_stays node=%s: %s", self._access.node_id, error)
