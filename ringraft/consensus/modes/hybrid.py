"""Mode ``hybrid``: the log elects its leader, and the leader hands it to the highest priority that is fit for it.

Fit: it says that it is there, its copy counts, and it has caught up. It must have been so for a while, and that
while doubles each time it led and did not for long, so that a voter that comes and goes does not take
leadership along. A voter that hears no majority says nothing to the leader: it could not be elected, and its
try would end the leader's term.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass

from ringraft.consensus.base import Leadership, ProposalError, Status
from ringraft.consensus.core.safety import quorum_size
from ringraft.consensus.modes.candidate import Times
from ringraft.consensus.modes.log_access import Footing
from ringraft.consensus.modes.messages import Heartbeat, Rank
from ringraft.consensus.modes.wire import decode, encode

logger = logging.getLogger(__name__)

SILENT_HEARTBEATS = 3
"""A voter that says nothing for so many heartbeats is not fit."""
DOUBLINGS_MAX = 6
"""Of the while that a voter must have been fit: from five seconds to five minutes."""


@dataclass(slots=True)
class Peer:
    """What the leader knows of one voter's fitness."""

    priority: int = 0
    heard_ms: int = 0
    fit_since_ms: int | None = None
    failures: int = 0
    """How often in a row it led and did not for long, or did not take what it was handed."""


class Hybrid:
    """One node's mandate by term, steered to the highest priority. All methods are called on the event loop."""

    def __init__(self, footing: Footing, *, priority: int, times: Times) -> None:
        self._footing = footing
        self._times = times
        self._priority = priority
        self._peers: dict[str, Peer] = {}
        self._said_ms = -times.heartbeat_ms
        self._handing: asyncio.Future[str] | None = None
        self._led_by: tuple[str, int] | None = None
        """Who has led the log since when, as this node hears it; a time without a leader changes nothing."""
        self.handovers = 0
        """How often this node has handed leadership to a higher one."""

    def number(self, term: int) -> int | None:
        return term

    def may_read(self) -> bool:
        return True

    def refusal(self) -> ProposalError | None:
        return None

    def leadership(self) -> Leadership:
        return self._footing.log_leadership()

    def shown(self, status: Status) -> Status:
        return status

    def take(self, peer_id: str, body: bytes) -> None:
        message = decode(body)
        if isinstance(message, Heartbeat):
            peer = self._peers.setdefault(peer_id, Peer())
            peer.priority, peer.heard_ms = message.priority, self._footing.clock.monotonic_ms()

    def drive(self) -> float:
        footing, now_ms = self._footing, self._footing.clock.monotonic_ms()
        if now_ms >= self._said_ms + self._times.heartbeat_ms:
            self._said_ms = now_ms
            self._beat(now_ms)
        self._watch_leader(now_ms)
        if footing.leads_log() and footing.entries.has_begun():
            self._steer(now_ms)
        return (self._said_ms + self._times.heartbeat_ms + 1) / 1000

    def _beat(self, now_ms: int) -> None:
        """Say that this node is there: to the leader only if it could be elected, to the others so that they know."""
        footing, body = self._footing, encode(Heartbeat(self._priority))
        linked = sorted(footing.linked())
        votes = 1 + sum(footing.roll.counts(voter) and self._hears(voter, now_ms) for voter in linked)
        may_win = votes >= quorum_size(footing.voters())
        for voter in linked:
            if may_win or voter != footing.live_leader_id():
                footing.say(voter, body)

    def _hears(self, voter: str, now_ms: int) -> bool:
        peer = self._peers.get(voter)
        return peer is not None and now_ms - peer.heard_ms <= SILENT_HEARTBEATS * self._times.heartbeat_ms

    def _watch_leader(self, now_ms: int) -> None:
        """Every node sees how long each leader keeps leadership, so all who may hand it on know."""
        leader_id = self._footing.live_leader_id()
        if leader_id is None or (self._led_by is not None and self._led_by[0] == leader_id):
            return
        if self._led_by is not None and self._led_by[0] in self._peers:
            before, since_ms = self._led_by
            peer = self._peers[before]
            is_long = now_ms - since_ms >= 2 * self._patience_ms(peer)
            peer.failures = 0 if is_long else min(peer.failures + 1, DOUBLINGS_MAX)
        self._led_by = leader_id, now_ms
        for peer in self._peers.values():
            peer.fit_since_ms = None

    def _patience_ms(self, peer: Peer) -> int:
        """How long this voter must have been fit."""
        return self._times.settle_ms << peer.failures

    def _steer(self, now_ms: int) -> None:
        footing = self._footing
        own = Rank.of(footing.priority(footing.node_id, self._priority), footing.node_id)
        due_ms: dict[tuple[Rank, str], int] = {}
        for voter, peer in self._peers.items():
            if not self._hears(voter, now_ms) or not footing.follows_closely(voter):
                peer.fit_since_ms = None
                continue
            if peer.fit_since_ms is None:
                peer.fit_since_ms = now_ms
            rank = Rank.of(footing.priority(voter, peer.priority), voter)
            if rank > own:
                due_ms[rank, voter] = peer.fit_since_ms + self._patience_ms(peer)
        if due_ms and self._handing is None:
            # One that is higher still and nearly due is waited for: each step of a ladder costs an election.
            last_ms = max(now_ms, min(due_ms.values()) + self._times.settle_ms)
            rank, to = max(one for one, at_ms in due_ms.items() if at_ms <= last_ms)
            if due_ms[rank, to] <= now_ms:
                self._hand_over(to)

    def _hand_over(self, to: str) -> None:
        peer = self._peers[to]
        peer.fit_since_ms = None
        logger.info("hands over to a higher priority action=hybrid_steer node=%s to=%s", self._footing.node_id, to)
        self._handing = asyncio.ensure_future(self._footing.transfer(to, self._times.election_ms / 1000))
        self._handing.add_done_callback(lambda future: self._handed(peer, future))

    def _handed(self, peer: Peer, future: asyncio.Future[str]) -> None:
        self._handing = None
        error = None if future.cancelled() else future.exception()
        if error is not None and not isinstance(error, ProposalError):
            raise error
        if error is None:
            self.handovers += 1
            return
        peer.failures = min(peer.failures + 1, DOUBLINGS_MAX)
        logger.info("leadership stays action=hybrid_stays node=%s: %s", self._footing.node_id, error)

    async def transfer(self, to: str | None, *, deadline_s: float) -> str:
        """Hand leadership over; a higher priority that is fit takes it again after a while."""
        return await self._footing.transfer(to, deadline_s)

    def end(self) -> None:
        """It holds nothing."""
