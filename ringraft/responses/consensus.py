"""Responses about the Raft log, its voters and elections."""

from typing import Literal, NotRequired, TypedDict

from ringraft.responses.parts import Time, VoterStatus


class LogPositions(TypedDict):
    node_id: str
    last_index: int
    commit_index: int
    applied_index: int
    snapshot_index: int


class ElectionTimeout(TypedDict):
    """The range of election timeouts in force on this voter. ``max_ms`` can grow up to ``bound_ms``."""

    min_ms: int
    max_ms: int
    bound_ms: int
    is_lengthened: bool
    reason: str


class RaftStatus(LogPositions):
    mode: str
    role: Literal["leader", "follower", "candidate"]
    leader_id: str | None
    term: int
    generation: int
    log_bytes: int
    has_quorum: bool
    leader_contact_s: float | None
    election_timeout: ElectionTimeout
    sync_p99_ms: float | None
    version: str
    voters: list[VoterStatus]


class LoggedCommand(TypedDict):
    """It also has the ids that the command names, such as ``work_id`` and ``node_id``."""

    kind: str
    count: NotRequired[int]
    work_ids: NotRequired[list[str | None]]
    """Null for a new item that gets its id from the log."""
    key: NotRequired[str]


class Epoch(TypedDict):
    generation: int
    number: int


class LogEntry(TypedDict):
    index: int
    term: int
    bytes: int
    epoch: Epoch | None
    log_ms: int | None
    at: Time | None
    commands: list[LoggedCommand]
    commands_total: int


class RaftLog(LogPositions):
    first_index: int
    items: list[LogEntry]
    next: int | None


class Snapshot(TypedDict):
    node_id: str
    index: int
    bytes: int
    ms: int


class Copying(TypedDict):
    """What a voter is still copying from others: ``archive``, ``results``, ``output`` or ``files``."""

    node_id: str
    part: str
    share: float
    fault: str | None


class HandoverProgress(TypedDict):
    copying: Copying | None


class Member(TypedDict):
    node_id: str
    address: str
    role: Literal["voter", "learner"]
    data_id: str | None
    incarnation: int
    command_version: int
    behind: int
    last_contact_s: float | None
    connected: bool
    copying: NotRequired[Copying]


class Members(TypedDict):
    items: list[Member]
    next_cursor: str | None
    cluster_id: str | None
    formation_id: str | None
    changed_index: int


class MemberRemoved(TypedDict):
    status: Literal["removed"]
    node_id: str
    index: int


class Vote(TypedDict):
    granted: bool
    holder: str
    epoch: int
    expires_in_s: float
    voter_id: str


class Announcement(TypedDict):
    node_id: str
    priority: int
    epoch: int | None
    leader_id: str | None
    accepted: NotRequired[bool]


class ElectionVoter(TypedDict):
    node_id: str
    priority: int | None
    last_contact_s: float | None
    up_to_date: bool


class Election(TypedDict):
    at: Time
    reason: str | None
    duration_s: float | None
    winner: str | None


class ElectionStatus(TypedDict):
    mode: str
    leader_id: str | None
    local_leader_id: str | None
    term: int
    candidates: list[str]
    voters: list[ElectionVoter]
    quorum_size: int
    in_progress: bool
    last_elections: list[Election]


class ElectionStarted(TypedDict):
    started: bool
    reason: str


class Transferred(TypedDict):
    leader_id: str
    term: int
