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
"""Who is this close behind the leader's end has caught up: what is missing arrives with the next message."""

PRIORITY_DRAINED = -1
"""Below every priority that can be set."""


@dataclass(frozen=True, slots=True)
class Footing:
    """The open log of one node."""

    roll: Roll
    log: RaftLog
    entries: EntryMaker
    proposals: Proposals
    replicated: Replicated
    clock: Clock
    disk: Disk
    directory: Path
    """Where the log keeps its files."""
    live_s: float
    """A leader not heard for so long leads no more, as far as this node can tell."""
    send: Callable[[str, bytes], None]
    fail: Callable[[BaseException], None]
    """This node can no longer take part."""
    soon: Callable[[], None]
    """Let the log take a step."""
    transfer: Callable[[str | None, float], Awaitable[str]]
    """Hand the log's leadership to a voter, within so many seconds. Raises NotLeader, Unavailable."""

    @property
    def node_id(self) -> str:
        return self.roll.own.node_id

    def voters(self) -> tuple[str, ...]:
        """The configured voters, as the log has them."""
        return tuple(self.roll.voters())

    def linked(self) -> frozenset[str]:
        """Other voters to which messages can leave now."""
        return self.log.linked.intersection(self.roll.voters()) - {self.node_id}

    def leads_log(self) -> bool:
        """This node leads the log, and a majority answers it."""
        return self.log.is_leader() and self.log.hears_majority()

    def log_leadership(self) -> Leadership:
        """Who leads the log, and in which term."""
        return Leadership(self.log.leader_id(), Epoch(self.replicated.generation, self.log.term()))

    def live_leader_id(self) -> str | None:
        """Who leads the log, as far as this node hears it now."""
        log = self.log
        if log.is_leader():
            return self.node_id if log.hears_majority() else None
        heard_s = log.last_heard_leader_s
        is_live = heard_s is not None and self.clock.monotonic_s() - heard_s <= self.live_s
        return log.leader_id() if is_live else None

    def has_caught_up(self) -> bool:
        """This node's log reaches about as far as the leader's did when it was heard last, and is applied."""
        return self.log.applied_index() + NEAR_ENTRIES >= max(self.log.leader_last_index, self.log.last_index())

    def follows_closely(self, peer_id: str) -> bool:
        """As the log's leader: the copy of this voter counts, and reaches about as far as this node's."""
        progress = self.log.progress.get(peer_id)
        if progress is None or not self.roll.counts(peer_id) or not self.log.is_linked(peer_id):
            return False
        return progress.match_index + NEAR_ENTRIES >= self.log.last_index()

    def priority(self, node_id: str, told: int) -> int:
        """That of a voter which says ``told``: a drained one comes after all others."""
        return PRIORITY_DRAINED if self.replicated.is_drained(node_id) else told

    def say(self, peer_id: str, body: bytes) -> None:
        """Send to a peer's mandate."""
        self.send(peer_id, encode(Say(body)))

    def refuse_waiting(self, error: Unavailable) -> None:
        """What waits to be proposed will not be proposed here."""
        self.proposals.refuse_waiting(error)
