"""The interface of a leadership policy, and the policy of ``raft`` mode.

The leader timestamps and appends entries, and runs the cluster's background tasks (``ringraft.duties``). Only the Raft
leader can append, and it does so only under an epoch that its policy gives it.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from ringraft.base.clock import Clock
from ringraft.consensus.base import AnyStatus, Leadership, ProposalError, Replicated, Unavailable
from ringraft.consensus.core.log import RaftLog
from ringraft.consensus.core.messages import PolicyMessage, encode
from ringraft.consensus.core.pysyncobj_adapter import Configuration
from ringraft.consensus.storage.disk import Disk
from ringraft.state.model import Command, Epoch, Outcome

NEAR_ENTRIES = 64
"""A node within this many entries of the leader has caught up, since the next message brings the rest."""

PRIORITY_DRAINED = -1
"""The election priority of a drained voter. It is lower than any configurable priority."""


@dataclass(frozen=True, slots=True)
class LogAccess:
    """The part of the Raft log that a leadership policy may read and call."""

    node_id: str
    incarnation: int
    configuration: Configuration
    log: RaftLog
    replicated: Replicated
    clock: Clock
    disk: Disk
    directory: Path
    """The directory of the write-ahead log."""
    has_begun: Callable[[], bool]
    """Whether this node has applied the entry that begins its epoch."""
    propose: Callable[[Command, float], asyncio.Future[Outcome]]
    """Propose a command with a deadline in seconds."""
    refuse_waiting: Callable[[Unavailable], None]
    """Fail the proposals that are not in an entry yet."""
    send: Callable[[str, bytes], None]
    fail: Callable[[BaseException], None]
    """Stop this node because of a fatal error."""
    soon: Callable[[], None]
    """Schedule a step of the node."""
    transfer: Callable[[str | None, float], Awaitable[str]]
    """Transfer Raft leadership to a voter within a deadline in seconds. Raises NotLeader, Unavailable."""

    def voters(self) -> tuple[str, ...]:
        return tuple(self.configuration.voters())

    def linked(self) -> frozenset[str]:
        """The other voters that are connected."""
        return self.log.linked.intersection(self.configuration.voters()) - {self.node_id}

    def leads_log(self) -> bool:
        """Whether this node is the Raft leader and has a quorum."""
        return self.log.is_leader() and self.log.has_quorum()

    def log_leadership(self) -> Leadership:
        """The Raft leader, with the term as its epoch."""
        return Leadership(self.log.leader_id(), Epoch(self.replicated.generation, self.log.term()))

    def live_leader_id(self) -> str | None:
        """The Raft leader, if it is alive."""
        log = self.log
        if log.is_leader():
            return self.node_id if log.has_quorum() else None
        heard_s = log.last_heard_leader_s
        is_live = heard_s is not None and self.clock.monotonic_s() - heard_s <= log.timing.election_max_s
        return log.leader_id() if is_live else None

    def has_caught_up(self) -> bool:
        """Whether this node has applied nearly all of the leader's log."""
        return self.log.applied_index() + NEAR_ENTRIES >= max(self.log.leader_last_index, self.log.last_index())

    def is_peer_caught_up(self, peer_id: str) -> bool:
        """On the Raft leader: whether this voter counts toward the quorum and has nearly all of the log."""
        progress = self.log.progress.get(peer_id)
        if progress is None or not self.configuration.counts(peer_id) or not self.log.is_linked(peer_id):
            return False
        return progress.match_index + NEAR_ENTRIES >= self.log.last_index()

    def priority(self, node_id: str, reported: int) -> int:
        """The effective priority of a voter that reports ``reported``. A drained voter ranks below all others."""
        return PRIORITY_DRAINED if self.replicated.is_drained(node_id) else reported

    def send_message(self, peer_id: str, body: bytes) -> None:
        """Send a message to a peer's leadership policy."""
        self.send(peer_id, encode(PolicyMessage(body)))


class LeadershipPolicy(Protocol):
    """Decides which node is the leader in one consensus mode. Called on the event loop."""

    def epoch_number(self, term: int) -> int | None:
        """The number of the leadership period (epoch) in which this node may append as the Raft leader of ``term``.

        None if it may not append.
        """
        ...

    def may_read(self) -> bool:
        """Whether this node, as the Raft leader, may confirm reads."""
        ...

    def refusal(self) -> ProposalError | None:
        """The reason to refuse proposals and reads now. None leaves the decision to Raft."""
        ...

    def leadership(self) -> Leadership:
        """The current leader and epoch."""
        ...

    def adjust_status(self, status: AnyStatus) -> AnyStatus:
        """Replace the Raft role, leader and epoch in ``status`` with the policy's."""
        ...

    def on_message(self, peer_id: str, body: bytes) -> None:
        """Handle a message from a peer's policy. Raises WireError."""
        ...

    def drive(self) -> float:
        """Run the policy's timers. Returns the monotonic time by which the node must call this again."""
        ...

    async def transfer(self, to: str | None, *, deadline_s: float) -> str:
        """Transfer leadership and return the new leader, as ``Consensus.transfer`` does."""
        ...

    def end(self) -> None:
        """Release resources, because the mode has changed or the node is stopping."""
        ...


PolicyFactory = Callable[[LogAccess], LeadershipPolicy]


class RaftPolicy:
    """The ``raft`` mode: the Raft leader is the leader, and its term is the epoch."""

    def __init__(self, access: LogAccess) -> None:
        self._access = access

    def epoch_number(self, term: int) -> int | None:
        return term

    def may_read(self) -> bool:
        return True

    def refusal(self) -> ProposalError | None:
        return None

    def leadership(self) -> Leadership:
        return self._access.log_leadership()

    def adjust_status(self, status: AnyStatus) -> AnyStatus:
        return status

    def on_message(self, peer_id: str, body: bytes) -> None:
        """Ignore the message. It comes from a peer that has not applied the change of mode yet."""

    def drive(self) -> float:
        return math.inf

    async def transfer(self, to: str | None, *, deadline_s: float) -> str:
        return await self._access.transfer(to, deadline_s)

    def end(self) -> None:
        """Do nothing, because this policy holds no resources."""


class StartingPolicy(RaftPolicy):
    """Refuses all requests while the node replays its log and the mode is not known yet."""

    def epoch_number(self, term: int) -> int | None:
        return None

    def refusal(self) -> ProposalError:
        return Unavailable("starting", "this node is starting")

    async def transfer(self, to: str | None, *, deadline_s: float) -> str:
        raise self.refusal()
