"""The records of nodes, voters, settings and access, and their tables."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Mapping
from typing import Annotated, Any, NamedTuple

from ringraft.state.model import BASELINE, Since, Stored, Traffic, stored
from ringraft.state.queue.decision import EntryContext, RecordId
from ringraft.state.queue.records import DistrustRecord
from ringraft.state.queue.tables import QueueTables


@stored("voter", key=lambda one: one.node_id.lower())
class VoterRecord(Stored):
    """A voter or learner in the replicated voter configuration."""

    node_id: str
    address: str
    """``host:port``."""
    data_id: str = ""
    """The id of its data directory; empty for an initial voter that has not announced itself."""
    incarnation: int = 0
    is_voter: bool = False
    """False for a learner, which receives the log but counts toward no majority."""
    command_version: int = 0
    """The newest command version that it supports; 0 until it announces one."""
    changed_wall_ms: int = 0


class VoterTable(NamedTuple):
    """An immutable view of the voter configuration. Each change creates a new object."""

    voters: Mapping[str, VoterRecord]
    """By id; empty until the cluster is formed."""
    formation_id: str
    changed_index: int
    """Index of the entry that last changed the voters: the ``basis`` of the next change."""
    version: int = BASELINE
    """The agreed command version."""


JOIN = "join"
"""The role of a token that can only enrol workers."""


@stored("token", key=lambda one: one.token_id)
class TokenRecord(Stored):
    """An API token. The state holds only its hash."""

    token_id: str
    sha256: bytes
    """The hash of the whole token."""
    role: str
    node_id: str
    """The node that a worker token acts for, or the only one that a join token enrols; otherwise empty."""
    name: str
    """A label. Tokens with the same role and name are one principal."""
    created_wall_ms: int
    expires_wall_ms: int | None
    by: str
    uses_max: Annotated[int | None, Since(7)] = None
    """How many workers a join token may enrol; None for any number."""
    used: Annotated[int, Since(7)] = 0
    join_id: Annotated[str, Since(7)] = ""
    """The join token that this worker enrolled with; empty if an administrator made this token."""
    is_revoked: Annotated[bool, Since(7)] = False
    """Only join tokens and enrolled workers' tokens stay after their revocation."""
    is_trusted: Annotated[bool, Since(8)] = False
    """The worker, or each worker that this join token enrols, is no stranger's."""
    is_suspended: Annotated[bool, Since(15)] = False
    """It comes from a backup, which cannot know whether it was revoked since. It is refused until an admin confirms."""

    @property
    def is_used_up(self) -> bool:
        return self.uses_max is not None and self.used >= self.uses_max

    def is_expired(self, wall_ms: int) -> bool:
        return self.expires_wall_ms is not None and self.expires_wall_ms <= wall_ms

    def is_valid(self, wall_ms: int) -> bool:
        return not self.is_revoked and not self.is_expired(wall_ms)


@stored("audit", key=lambda one: one.number)
class AuditRecord(Stored):
    """One request in the audit trail."""

    number: int
    at_wall_ms: int
    by: str
    action: str
    detail: str
    node_id: str
    """The node that received the request."""
    request_id: str
    effects: Annotated[tuple[str, ...], Since(10)] = ()
    """The names of its command's effects. Empty for a request that was recorded before it ran."""


@stored("configured", since=5)
class ConfiguredRecord(Stored):
    """When the cluster-wide settings (limits, consensus mode and membership mode) last changed."""

    index: int
    """The index of the entry that changed them."""


@stored("traffic", key=lambda one: one.node_id, since=8)
class TrafficRecord(Stored):
    """The files that a node has transferred. The record goes with the node's."""

    node_id: str
    """In lower case."""
    report: tuple[int, int]
    """As in its newest ``NoteTraffic``."""
    traffic: Traffic


@stored("store_folder", since=9)
class StoreFolderRecord(Stored):
    """The cluster's folder in the object store."""

    first_folder: str
    """The folder that follows from the cluster's ids. A restored cluster has other ids, and ignores this record."""
    folder: str
    stamps: tuple[str, ...]
    """The random values with which this cluster has marked the folder, oldest first."""
    shared_folder: str
    """The folder that it last had to leave to a copy of itself; otherwise empty."""
    index: int
    """The index of the entry that wrote this record."""


@stored("secret", key=lambda secret: secret.name, since=13)
class SecretRecord(Stored):
    """A credential for users' programs."""

    name: str
    sealed: tuple[bytes, ...]
    """Its value, encrypted once for each accepted cluster secret. The state machine does not read it."""
    by: str
    set_wall_ms: int


class ClusterTables(QueueTables):
    voters: dict[str, VoterRecord]
    """Voters and learners; empty until the cluster is formed."""
    tokens: dict[str, TokenRecord]
    secrets: dict[str, SecretRecord]
    traffic: dict[str, TrafficRecord]
    audit: dict[int, AuditRecord]
    """The audit trail, oldest first."""
    configured: dict[str, ConfiguredRecord]
    """One record, from version 5 on."""
    store_folders: dict[str, StoreFolderRecord]
    """At most one record."""

    def __init__(self, version: int) -> None:
        super().__init__(version)
        self.begun_index = 0
        """The index of the entry that began the newest epoch."""
        self.begun_by = ""
        """The leader of that epoch; empty if a mode change, restore or recovery began it."""
        self.mode = self.membership = ""
        """The consensus and membership modes. While they are empty, the node's settings apply."""
        self.is_configured = False
        """Whether the log has set the limits, even if only to the defaults."""
        self.voters_index = 0
        """The index of the entry that last changed the voters."""
        self.formation_id = ""

    def voter_table(self) -> VoterTable:
        """The voter configuration, for the consensus layer."""
        voters = {record.node_id: record for record in self.voters.values()}
        return VoterTable(voters, self.formation_id, self.voters_index, self.version)

    @property
    def config_version(self) -> int:
        """The index of the entry that last changed the cluster-wide settings; 0 if it is unknown."""
        return next((one.index for one in self.configured.values()), 0)

    # What the cluster asks of the subjects that are built on it. ``state.tables`` answers.

    @abstractmethod
    def after_forgetting(self, node_id: str) -> Mapping[RecordId, Any]:
        """The records that go with a forgotten node (lower-case id)."""

    @abstractmethod
    def after_copying(self, formation_id: str, at: EntryContext) -> Mapping[RecordId, Any]:
        """The records that change in a cluster that is restored from a backup. The original may be alive."""

    @abstractmethod
    def after_distrust(self, record: DistrustRecord, at: EntryContext) -> Mapping[RecordId, Any]:
        """The records that change with a worker's distrust."""

    @abstractmethod
    def outlier_id(self, name: str) -> str | None:
        """The id of a worker (lower-case id) that is or was an outlier. Its node may be forgotten."""

    @abstractmethod
    def after_trust(self, node_id: str, at: EntryContext) -> Mapping[RecordId, Any]:
        """The records that change when a worker is trusted."""

    @abstractmethod
    def why_stays_drained(self, node_id: str) -> str | None:
        """The reason why a node must not be undrained, or None."""
