"""The interface of the replicated log, and the three ways in which a proposal can fail.

ProposalError
├── NotLeader      not applied: send it to ``leader_id`` instead
├── Unavailable    not applied: no node can accept it now, retry later
└── Indeterminate  outcome unknown: retry with the same idempotency key
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol, TypeVar

from ringraft.state.model import Applied, Command, Entry, Epoch, Outcome, record
from ringraft.state.records import VoterTable


class ProposalError(Exception):
    """A proposal failed without an outcome from the state machine."""


class NotLeader(ProposalError):
    """Not applied: another node is the leader, or there is no leader (``leader_id`` is None)."""

    def __init__(self, leader_id: str | None) -> None:
        super().__init__(f"the leader is {leader_id}" if leader_id else "there is no leader")
        self.leader_id = leader_id


class Unavailable(ProposalError):
    """Not applied, and there is no other node to try. ``code`` is one of the REST API's 503 codes."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


class Indeterminate(ProposalError):
    """The proposal may have been applied, or may be applied later. Retry with the same idempotency key to find out."""


class Role(StrEnum):
    """A node's Raft role."""

    LEADER = "leader"
    FOLLOWER = "follower"
    CANDIDATE = "candidate"


@dataclass(frozen=True, slots=True)
class VoterStatus:
    """One voter's replication status, as this node sees it. ``last_contact_s`` is None before the first contact."""

    node_id: str
    match_index: int
    last_contact_s: float | None
    connected: bool


class DelayKind(StrEnum):
    """What a voter had to wait for."""

    ROUND_TRIP = "round_trip"
    LEADER = "leader"
    STALL = "stall"


@dataclass(frozen=True, slots=True)
class Delay:
    """A delay that lengthened the election timeouts."""

    kind: DelayKind
    node_id: str
    ms: int


@dataclass(frozen=True, slots=True)
class Timeouts:
    """The range of election timeouts in force on one voter."""

    min_ms: int
    max_ms: int
    bound_ms: int
    """The highest value that ``max_ms`` can reach."""
    delay: Delay | None = None
    """The delay that they are based on; None while they have their configured values."""

    @property
    def reason(self) -> str:
        """Why the timeouts have these values."""
        if self.delay is None:
            return "the settings fix them" if self.max_ms == self.bound_ms else "no recent delay calls for longer ones"
        match self.delay.kind:
            case DelayKind.ROUND_TRIP:
                return f"a round trip to {self.delay.node_id} took {self.delay.ms} ms, by distance or load"
            case DelayKind.LEADER:
                return f"a message from the leader {self.delay.node_id} was {self.delay.ms} ms late"
            case DelayKind.STALL:
                return f"{self.delay.node_id} stalled for {self.delay.ms} ms"


@dataclass(frozen=True, slots=True)
class BriefStatus:
    """Who leads, as this node sees it now. This part of ``Status`` is cheap enough to read for every request."""

    role: Role
    leader_id: str | None
    epoch: Epoch
    has_quorum: bool
    """On the leader: a majority is responding. On a follower: the leader sent a message within an election timeout."""

    @property
    def acting_leader_id(self) -> str | None:
        """The leader, if it has a quorum. Without a quorum, ``leader_id`` may still name the last known leader."""
        return self.leader_id if self.has_quorum else None


AnyStatus = TypeVar("AnyStatus", bound=BriefStatus)


@dataclass(frozen=True, slots=True)
class Status(BriefStatus):
    """A point-in-time view of the consensus state."""

    node_id: str
    commit_index: int
    applied_index: int
    last_index: int
    snapshot_index: int
    log_bytes: int
    leader_contact_s: float | None
    """Seconds since the last message from the leader; 0 on the leader, None if there has been none."""
    voters: Sequence[VoterStatus]
    timeouts: Timeouts
    learners: Sequence[VoterStatus] = ()
    """Nodes that receive the log but do not vote yet."""
    standing: str = "member"
    """The data directory's voter state: ``fresh``, ``learner``, ``member`` or ``removed``. Only a member votes.

    The attribute is named after the ``standing`` field of ``GET /status``.
    """
    leader_last_index: int = 0
    """The leader's last log index, as of its last message."""
    has_vote_floor: bool = False
    """The tail of this node's write-ahead log was truncated at startup, so acknowledged entries may be missing."""
    refusals: Mapping[str, str] = field(default_factory=dict)
    """Why the handshake fails, for each peer with which it does."""


@record
class Leadership:
    """The current leader and its epoch."""

    leader_id: str | None
    epoch: Epoch


@dataclass(frozen=True, slots=True)
class LoggedEntry:
    """One entry of this node's log. ``entry`` is None for Raft's own no-op entries."""

    index: int
    term: int
    size_bytes: int
    entry: Entry | None


@dataclass(frozen=True, slots=True)
class SnapshotInfo:
    """A snapshot on this node's disk."""

    index: int
    size_bytes: int
    took_ms: int


class Rebuilding(Protocol):
    """Builds a state from a snapshot while the current state keeps serving."""

    def take(self, chunk: bytes) -> Iterator[None]:
        """Consume the next chunk of the snapshot, in steps of about a millisecond."""
        ...

    def end(self) -> None:
        """Raise an error if the snapshot was incomplete. The current state is not replaced yet."""
        ...

    def replace(self) -> Iterator[None]:
        """Switch to the new state. Iterating the result frees the old state, about a millisecond at a time."""
        ...

    def give_up(self) -> Iterator[None]:
        """Discard the partly built state. Iterating the result frees it in small steps."""
        ...


class Replicated(Protocol):
    """The replicated state machine and its listeners, as implemented by ``replica.replica``."""

    @property
    def log_ms(self) -> int:
        """The log time of the last applied entry. Log time is the clock that leaders stamp on entries."""
        ...

    @property
    def generation(self) -> int:
        """The cluster's generation: a counter that rises with each recovery, restore or change of consensus mode."""
        ...

    @property
    def epoch(self) -> Epoch:
        """The latest epoch (period of one leader) whose first entry has been applied."""
        ...

    @property
    def begun_by(self) -> str:
        """The id of the leader that began the latest period of leadership (epoch); empty if there is none."""
        ...

    @property
    def mode(self) -> str:
        """The consensus mode; empty until an entry sets it."""
        ...

    def is_drained(self, node_id: str) -> bool:
        """Whether an operator has drained the node. A drained node becomes the leader only if no other node can."""
        ...

    @property
    def voter_table(self) -> VoterTable:
        """The voter table as of the last applied entry. Every change creates a new object."""
        ...

    @property
    def is_awaited(self) -> bool:
        """Whether a request waits for an entry to be applied here."""
        ...

    def apply(self, index: int, entry: Entry) -> Applied:
        """Apply an entry. Called once per entry, in order; must be deterministic and must not raise."""
        ...

    def prepare(self) -> Iterator[None]:
        """Prepare the state for ``snapshot`` in steps of about a millisecond, so that ``snapshot`` does not block."""
        ...

    def snapshot(self) -> Iterator[bytes]:
        """A consistent snapshot of the current state, in chunks. Entries may be applied between chunks."""
        ...

    def rebuild(self) -> Rebuilding:
        """Start building a state from a snapshot, next to the current state."""
        ...


class Consensus(Protocol):
    """A replicated log with a leader. All methods are called on the event loop."""

    async def start(self) -> None: ...

    async def stop(self) -> None: ...

    @property
    def applied_index(self) -> int: ...

    def status(self) -> Status: ...

    def brief_status(self) -> BriefStatus: ...

    def propose(self, command: Command, *, deadline_s: float) -> asyncio.Future[Outcome]:
        """Propose a command. The future gets its outcome or a ``ProposalError`` within ``deadline_s`` seconds."""
        ...

    async def read_barrier(self, *, deadline_s: float) -> int:
        """Wait until this node has applied enough for a linearizable read, and return that read index."""
        ...

    async def transfer(self, to: str | None, *, deadline_s: float) -> str:
        """Transfer leadership and return the new leader. On failure this node remains the leader."""
        ...

    def send_commit(self) -> None:
        """As the leader, send the commit index to the followers now instead of with the next entry."""
        ...

    def campaign(self, reason: str) -> None:
        """Start an election now, unless the leader is alive."""
        ...

    def watch(self) -> AsyncIterator[Leadership]:
        """Yield the current leadership, then every change of leader or epoch."""
        ...
