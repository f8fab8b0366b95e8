"""What a mandate sees of the log under it, and what it may do there."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from ringraft.base.clock import Clock
from ringraft.consensus.base import Leadership, Replicated, Unavailable
from ringraft.consensus.core.log import RaftLog
from ringraft.consensus.core.messages import Say, encode
from ringraft.consensus.entries import EntryMaker
from ringraft.consensus.proposals import Proposals
from ringraft.consensus.storage.disk import Disk
from ringraft.consensus.voters import Roll
from ringraft.state.model import Epoch

NEAR_ENTRIES = 64
"""A node within this many entries of the leader has caught up, since the next message brings the rest."""

PRIORITY_DRAINED = -1
"""Lower than any configurable priority."""


@dataclass(frozen=True, slots=True)
class Footing:
    """The part of the Raft log that a leadership policy may read and call."""

    roll: Roll
    log: RaftLog
    entries: EntryMaker
    proposals: Proposals
    replicated: Replicated
    clock: Clock
    disk: Disk
    directory: Path
    """The directory of the write-ahead log."""
    live_s: float
    """The leader counts as alive for this long after its last message."""
    send: Callable[[str, bytes], None]
    fail: Callable[[BaseException], None]
    """Stop this node because of a fatal error."""
    soon: Callable[[], None]
    """Schedule a step of the node."""
    transfer: Callable[[str | None, float], Awaitable[str]]
    """Transfer Raft leadership to a voter within a deadline in seconds. Raises NotLeader, Unavailable."""

    @property
    def node_id(self) -> str:
        return self.roll.own.node_id

    def voters(self) -> tuple[str, ...]:
        return tuple(self.roll.voters())

    def linked(self) -> frozenset[str]:
        """The other voters that are connected."""
        return self.log.linked.intersection(self.roll.voters()) - {self.node_id}

    def leads_log(self) -> bool:
        """Whether this node is the Raft leader and has a quorum."""
        return self.log.is_leader() and self.log.hears_majority()

    def log_leadership(self) -> Leadership:
        """The Raft leader, with the term as its epoch."""
        return Leadership(self.log.leader_id(), Epoch(self.replicated.generation, self.log.term()))

    def live_leader_id(self) -> str | None:
        """The Raft leader, if it is alive."""
        log = self.log
        if log.is_leader():
            return self.node_id if log.hears_majority() else None
        heard_s = log.last_heard_leader_s
        is_live = heard_s is not None and self.clock.monotonic_s() - heard_s <= self.live_s
        return log.leader_id() if is_live else None

    def has_caught_up(self) -> bool:
        """Whether this node has applied nearly all of the leader's log."""
        return self.log.applied_index() + NEAR_ENTRIES >= max(self.log.leader_last_index, self.log.last_index())

    def follows_closely(self, peer_id: str) -> bool:
        """On the Raft leader: whether this voter counts toward the quorum and has nearly all of the log."""
        progress = self.log.progress.get(peer_id)
        if progress is None or not self.roll.counts(peer_id) or not self.log.is_linked(peer_id):
            return False
        return progress.match_index + NEAR_ENTRIES >= self.log.last_index()

    def priority(self, node_id: str, told: int) -> int:
        """The effective priority of a voter that reports ``reported``. A drained voter ranks below all others."""
        return PRIORITY_DRAINED if self.replicated.is_drained(node_id) else told

    def say(self, peer_id: str, body: bytes) -> None:
        """Send a message to a peer's leadership policy."""
        self.send(peer_id, encode(Say(body)))

    def refuse_waiting(self, error: Unavailable) -> None:
        """Fail the proposals that are not in an entry yet."""
        self.proposals.refuse_waiting(error)
