"""The settings of one process, as frozen dataclasses with their allowed ranges.

The defaults and their descriptions are in ``config/defaults.yaml``. ``ringraft.config`` builds these objects.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any

from ringraft.base.address import PORT_MAX
from ringraft.base.byte_sizes import HIGHEST_FILE_LIMIT_BYTES, LOWEST_FILE_LIMIT_BYTES
from ringraft.settings.choices import ConsensusMode, GroupUse, LogLevel, MembershipMode, NodeRole, Profile, RelayMode
from ringraft.settings.limits import LIMIT_OF, to_limit
from ringraft.settings.secret import Secret
from ringraft.state.model import TOKENS_PER_ENTRY, Limits

DAY_S = 86_400
YEAR_S = 366 * DAY_S
MIB = 1024 * 1024


@dataclass(frozen=True, slots=True)
class Range:
    """The lowest and the highest allowed value of a numeric setting."""

    least: float
    most: float


class Shape(StrEnum):
    """The required format of a string setting."""

    NODE_ID = "node id"
    ID = "id"
    ADDRESS = "host:port"
    NETWORK = "network"
    URL = "http(s)://host:port"
    STORE = "s3://bucket/prefix"


Address = Annotated[str, Shape.ADDRESS]
NodeId = Annotated[str, Shape.NODE_ID]
Count = Annotated[int, Range(1, 2**31)]
Cost = Annotated[float, Range(0, 1_000_000)]


@dataclass(frozen=True, slots=True)
class NodeSettings:
    """The node's identity, addresses and directories."""

    node_id: NodeId
    roles: tuple[NodeRole, ...]
    bind: Address
    port: Annotated[int, Range(0, PORT_MAX)] | None
    advertise: Address | None
    advertise_also: tuple[Address, ...]
    data_dir: Path
    priority: Annotated[int, Range(0, 1000)]
    log_level: LogLevel
    log_dir: Path | None
    log_name: NodeId | None
    work_poll_interval_s: Annotated[float, Range(0.05, 3600)]
    cost_per_hour: Cost | None

    @property
    def is_voter(self) -> bool:
        """This node keeps a copy of the log and votes."""
        return NodeRole.VOTER in self.roles

    @property
    def is_worker(self) -> bool:
        """This node claims and runs work."""
        return NodeRole.WORKER in self.roles


SSH_PORT = 22


@dataclass(frozen=True, slots=True)
class NodeEntry:
    """One machine of the host list. The manual's table of these fields is made from their docstrings."""

    host: str
    """The address at which you and the other nodes reach the machine. An SSH alias does not work."""
    port: int = SSH_PORT
    """The SSH port, in place of that in your SSH configuration."""
    api_port: int = 8770
    """The port on which the node listens."""
    user: str | None = None
    """The SSH user, in place of that in your SSH configuration."""
    key_file: str | None = None
    """The SSH key, in place of that in your SSH configuration."""
    provider: str | None = None
    """The name of the machine's provider."""
    gpu: str | None = None
    """The GPU model that the worker offers."""
    gpu_count: int | None = None
    """How many of those GPUs it offers, if not all."""
    gpu_vram_gb: float | None = None
    """The memory of one GPU, where no driver reports it."""
    cpus: int | None = None
    """The CPUs that the worker offers, in place of those that it finds."""
    memory_gb: float | None = None
    """The memory that the worker offers, in place of what it finds."""
    labels: Mapping[str, str] | None = None
    """The labels that items can require."""
    priority: int = 0
    """The modes bully and hybrid prefer the voter with the highest priority as leader."""
    public_port: int | None = None
    """The port at which others reach the node, where a provider maps ports."""
    public_swim_port: int | None = None
    """The same for SWIM, whose UDP and TCP must share one port."""
    cost_per_hour: Cost | None = None
    """The machine's price in dollars."""
    is_port_given: bool = field(default=False, compare=False, repr=False)
    """True if the host list sets ``port`` explicitly. Users cannot set this field."""

    @property
    def ssh_port(self) -> int | None:
        """The SSH port, or None if the host list leaves it to the user's SSH configuration."""
        return self.port if self.is_port_given or self.port != SSH_PORT else None

    @property
    def public_address(self) -> str:
        """``host:port`` at which other machines reach the node."""
        return f"{self.host}:{self.public_port or self.api_port}"

    @property
    def public_swim_address(self) -> str | None:
        """``host:port`` at which other machines reach the SWIM port, if that is mapped."""
        return None if self.public_swim_port is None else f"{self.host}:{self.public_swim_port}"

    def capabilities(self) -> dict[str, Any]:
        """Return the capabilities that this entry declares, in the API's format."""
        declared: dict[str, Any] = {}
        if self.gpu:
            gpu: dict[str, Any] = {"name": self.gpu}
            if self.gpu_vram_gb is not None:
                gpu["vram_gb"] = self.gpu_vram_gb
            declared["gpus"] = [dict(gpu) for _ in range(1 if self.gpu_count is None else self.gpu_count)]
        if self.cpus is not None:
            declared["cpus"] = self.cpus
        if self.memory_gb is not None:
            declared["memory_gb"] = self.memory_gb
        if self.labels:
            declared["labels"] = dict(self.labels)
        return declared


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """The cluster's id, its voters, the addresses to join and the host list."""

    cluster_id: Annotated[str, Shape.ID] | None
    voters: Mapping[str, str]
    join: tuple[Address, ...]
    nodes: Mapping[str, NodeEntry]


@dataclass(frozen=True, slots=True)
class AuthSettings:
    """The cluster secret and this node's API token. ``secret_file`` and ``token_file`` are read at start."""

    secret: Secret | None
    secret_file: Path | None
    token_file: Path | None
    join_token: Secret | None
    insecure_transport: bool
    approved_bundles_dir: Path | None
    reserve_model_imports: bool
    open_jobs_to_readers: bool
    token: Secret | None
    """The content of ``token_file``, or the token of a worker that has enrolled. This is not a setting."""

    def keys(self) -> tuple[str | None, ...]:
        """Return the accepted cluster secrets, the signing one first. ``(None,)`` if there is no secret."""
        return self.secret.keys() if self.secret is not None else (None,)

    def credential(self) -> Secret | None:
        """Return the credential that this process sends: its own token, or else the cluster secret."""
        return self.token or self.secret


@dataclass(frozen=True, slots=True)
class TlsSettings:
    """The paths of this node's certificate, its key and the CA certificate. Either all three are set or none is."""

    cert_file: Path | None
    key_file: Path | None
    ca_file: Path | None


@dataclass(frozen=True, slots=True)
class RaftSettings:
    """Raft's timeouts and size limits."""

    heartbeat_ms: Annotated[int, Range(5, 60_000)]
    election_min_ms: Annotated[int, Range(20, 600_000)]
    election_max_ms: Annotated[int, Range(25, 600_000)]
    snapshot_entries: Annotated[int, Range(10, 100_000_000)]
    entry_bytes_max: Annotated[int, Range(MIB, 15 * MIB)]
    entry_commands_max: Annotated[int, Range(1, TOKENS_PER_ENTRY)]
    segment_bytes: Annotated[int, Range(64 * 1024, 1024 * MIB)]
    formation_wait_ms: Annotated[int, Range(0, 600_000)]


@dataclass(frozen=True, slots=True)
class ConsensusSettings:
    """Settings for how the leader is chosen, and the timeouts of the leader lease."""

    mode: ConsensusMode
    lease_s: Annotated[float, Range(0.1, 3600)]
    renew_s: Annotated[float, Range(0.02, 1200)]
    election_timeout_s: Annotated[float, Range(0.04, 600)] | None
    settle_s: Annotated[float, Range(0, 3600)]
    drift_max: Annotated[float, Range(0, 0.5)]


@dataclass(frozen=True, slots=True)
class MembershipSettings:
    """Settings for failure detection. A node's status is advisory: declaring it dead does not end its leases."""

    mode: MembershipMode
    profile: Profile
    heartbeat_s: Annotated[float, Range(0.05, 3600)]
    peer_timeout_s: Annotated[float, Range(0.1, DAY_S)]
    startup_grace_s: Annotated[float, Range(0, DAY_S)]
    swim_bind: Address | None
    swim_advertise: Address | None
    trace: bool


@dataclass(frozen=True, slots=True)
class GossipSettings:
    """Settings for gossip between nodes. The gossiped state is informational; no decision depends on it."""

    interval_s: Annotated[float, Range(0.1, 3600)]
    fanout: Annotated[int, Range(1, 64)]
    message_bytes_max: Annotated[int, Range(64 * 1024, MIB)]
    trace: bool


@dataclass(frozen=True, slots=True)
class QueueSettings:
    """Limits of the queue. They are stored in the log, so that all replicas agree."""

    items_max: Annotated[int, Range(1, 100_000_000)]
    retention_s: Annotated[float, Range(1, YEAR_S)]
    payload_bytes_max: Annotated[int, Range(256, MIB)]
    batch_items_max: Annotated[int, Range(1, TOKENS_PER_ENTRY)]
    claim_items_max: Annotated[int, Range(1, TOKENS_PER_ENTRY)]
    depends_on_max: Annotated[int, Range(1, 4096)]
    dependents_max: Count
    excluded_nodes_max: Annotated[int, Range(1, 4096)]
    group_items_max: Count
    shapes_max: Annotated[int, Range(1, 1_000_000)]
    classes_max: Annotated[int, Range(1, 1_000_000)]
    nodes_max: Annotated[int, Range(1, 1_000_000)]
    node_leases_max: Count
    keys_max: Count
    key_grace_s: Annotated[float, Range(120, DAY_S)]
    history_max: Annotated[int, Range(1, 1024)]
    error_chars_max: Annotated[int, Range(64, 65_536)]
    backoff_base_s: Annotated[float, Range(0.001, 3600)]
    backoff_cap_s: Annotated[float, Range(0.001, DAY_S)]
    quarantine_failures: Annotated[int, Range(1, 1_000_000)]
    quarantine_nodes: Annotated[int, Range(1, 4096)]
    quarantine_fast_s: Annotated[float, Range(0.001, DAY_S)]
    preempt_margin: Annotated[int, Range(0, 100)]
    timers_per_entry: Annotated[int, Range(1, 1_000_000)]


@dataclass(frozen=True, slots=True)
class CampaignSettings:
    """Settings for campaigns, which create items on demand, and for schedules, which add items periodically.

    The settings from ``campaigns_max`` to ``schedules_max`` are stored in the Raft log.
    """

    campaigns_max: Annotated[int, Range(1, 100_000)]
    item_s: Annotated[float, Range(1, DAY_S)]
    first_units: Annotated[int, Range(1, 1_000_000)]
    units_max: Annotated[int, Range(1, 1_000_000_000)]
    failures_max: Annotated[int, Range(1, 1_000_000)]
    training_games_min: Annotated[int, Range(1, 1_000_000_000)]
    training_cooldown_s: Annotated[float, Range(0.001, YEAR_S)]
    training_window: Annotated[int, Range(1, 256)]
    listed_files_max: Annotated[int, Range(1, 10_000_000)]
    kept_states_max: Annotated[int, Range(1, 256)]
    kept_states_per_doubling: Annotated[int, Range(1, 64)]
    schedules_max: Annotated[int, Range(1, 100_000)]
    populate_s: Annotated[float, Range(0.1, DAY_S)]
    pending_high: Count
    pending_low: Annotated[int, Range(0, 2**31)]
    mix_selfplay: Annotated[float, Range(0, 1)]
    mix_training: Annotated[float, Range(0, 1)]
    mix_tournament: Annotated[float, Range(0, 1)]


@dataclass(frozen=True, slots=True)
class ScalingSettings:
    """The autoscaler, and the program that adds and removes workers."""

    command: tuple[str, ...] | None
    dry_run: bool
    every_s: Annotated[float, Range(0.1, DAY_S)]
    wait_s: Annotated[float, Range(1, YEAR_S)]
    target_rates: Mapping[str, float]
    workers_min: Annotated[int, Range(0, 1_000_000)]
    workers_max: Annotated[int, Range(0, 1_000_000)]
    step_max: Count
    cooldown_s: Annotated[float, Range(1, DAY_S)]
    idle_s: Annotated[float, Range(1, YEAR_S)]
    label: Annotated[str, Shape.ID]
    credentials: Mapping[str, str]
    endpoints: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class LeaseSettings:
    """Durations of leases and locks. They are measured by the timestamps of Raft log entries."""

    default_s: Annotated[float, Range(0.05, DAY_S)]
    min_s: Annotated[float, Range(0.05, DAY_S)]
    max_s: Annotated[float, Range(0.05, DAY_S)]
    locks_max: Annotated[int, Range(1, 1_000_000)]
    lock_min_s: Annotated[float, Range(0.01, DAY_S)]
    lock_max_s: Annotated[float, Range(0.05, YEAR_S)]


@dataclass(frozen=True, slots=True)
class StreamSettings:
    """Limits of the WebSocket API at ``/work/stream``."""

    window: Annotated[int, Range(1, 65_536)]


@dataclass(frozen=True, slots=True)
class DataSettings:
    """Settings of the content-addressed file store."""

    copies: Annotated[int, Range(1, 64)]
    file_bytes_max: Annotated[int, Range(LOWEST_FILE_LIMIT_BYTES, HIGHEST_FILE_LIMIT_BYTES)]
    free_bytes_min: Annotated[int, Range(0, 1 << 50)]
    spare_bytes: Annotated[int, Range(0, 1 << 50)]
    retention_s: Annotated[float, Range(3600, 100 * YEAR_S)] | None
    games_retention_s: Annotated[float, Range(3600, 100 * YEAR_S)] | None
    models_retention_s: Annotated[float, Range(3600, 100 * YEAR_S)] | None
    checkpoints_retention_s: Annotated[float, Range(3600, 100 * YEAR_S)] | None
    games_bytes_max: Annotated[int, Range(0, 1 << 60)] | None
    sync_s: Annotated[float, Range(0.1, 3600)]
    link_bytes_per_s: Annotated[int, Range(1024, 1 << 40)]
    output_bytes_max: Annotated[int, Range(4 * MIB, 1 << 50)]
    wait_s: Annotated[float, Range(0, DAY_S)]
    neighbours: tuple[Path, ...]
    store: Annotated[str, Shape.STORE] | None
    store_endpoint: Annotated[str, Shape.URL] | None
    store_region: Annotated[str, Shape.ID] | None
    store_credentials_file: Path | None
    store_adopts: tuple[Annotated[str, Shape.ID], ...]


@dataclass(frozen=True, slots=True)
class ArchiveSettings:
    """What each voter's archive of finished items keeps. These are stored in the log."""

    fold_after_s: Annotated[float, Range(0, 100 * YEAR_S)]
    fold_earlier_after_s: Annotated[float, Range(0, 100 * YEAR_S)]
    retention_s: Annotated[float, Range(0, 100 * YEAR_S)]
    bytes_max: Annotated[int, Range(MIB, 1 << 50)]


@dataclass(frozen=True, slots=True)
class BackupSettings:
    """Settings of the backups that the leader writes to the object store."""

    every_s: Annotated[float, Range(0, YEAR_S)]
    keep: Annotated[int, Range(1, 1000)]


@dataclass(frozen=True, slots=True)
class RelaySettings:
    """Settings for relaying requests through a voter to workers that cannot accept connections."""

    mode: RelayMode
    connections_max: Count
    streams_max: Annotated[int, Range(1, 1024)]
    look_s: Annotated[float, Range(0.1, DAY_S)]
    ping_s: Annotated[float, Range(0.1, 3600)]
    idle_s: Annotated[float, Range(0.1, 3600)]
    request_s: Annotated[float, Range(0.1, DAY_S)]
    networks: tuple[Annotated[str, Shape.NETWORK], ...]


@dataclass(frozen=True, slots=True)
class HttpSettings:
    """Limits of the HTTP server."""

    request_timeout_s: Annotated[float, Range(0.05, 300)]
    request_timeout_max_s: Annotated[float, Range(0.05, 300)]
    body_bytes_max: Annotated[int, Range(1024, 64 * MIB)]
    batch_body_bytes_max: Annotated[int, Range(1024, 64 * MIB)]
    json_depth_max: Annotated[int, Range(4, 256)]
    waiters_max: Annotated[int, Range(1, 1_000_000)]
    header_timeout_s: Annotated[float, Range(0.05, 300)]
    body_timeout_s: Annotated[float, Range(0.05, 300)]
    idle_timeout_s: Annotated[float, Range(0.05, DAY_S)]
    requests_per_s: Annotated[float, Range(1, 1_000_000)]
    connections_max: Annotated[int, Range(1, 1_000_000)]
    connections_per_address_max: Annotated[int, Range(1, 1_000_000)]
    connections_reserve: Annotated[int, Range(1, 100_000)]


@dataclass(frozen=True, slots=True)
class QuotaSettings:
    """Limits on each worker whose token is not trusted."""

    follow_ups_per_hour: Annotated[int, Range(0, 1 << 40)]
    upload_bytes_per_hour: Annotated[int, Range(0, 1 << 50)]
    upload_files_per_hour: Annotated[int, Range(0, 1 << 40)]
    rows_per_game: Annotated[int, Range(1, 1 << 40)]
    files_per_game: Annotated[int, Range(1, 1 << 40)]


@dataclass(frozen=True, slots=True)
class WorkerSettings:
    """A worker's executors, limits and health checks."""

    slots: Annotated[int, Range(1, 4096)] | None
    lease_s: Annotated[float, Range(0.05, DAY_S)]
    orphan_s: Annotated[float, Range(0, YEAR_S)]
    drain_s: Annotated[float, Range(0, DAY_S)]
    warm_idle_s: Annotated[float, Range(0, DAY_S)]
    checkpoint_s: Annotated[float, Range(0.05, DAY_S)]
    disk_free_min_gb: Annotated[float, Range(0, 1_000_000)] | None
    memory_percent_max: Annotated[float, Range(1, 100)] | None
    gpu_celsius_max: Annotated[float, Range(1, 200)] | None
    gpu_errors_max: Annotated[int, Range(0, 1_000_000)] | None
    gpu_try_cuda: bool
    gpu_foreign_percent_max: Annotated[float, Range(10, 100)] | None
    user: str | None
    groups: GroupUse
    item_memory_gb: Annotated[float, Range(0.01, 1_000_000)] | None
    item_processes_max: Annotated[int, Range(8, 4_000_000)]
    item_cpus: Annotated[float, Range(0.01, 65_536)] | None
    pass_environment: tuple[str, ...]
    work_types: tuple[Annotated[str, Shape.ID], ...] | None
    capabilities: Mapping[str, Any]
    all_gpus: bool
    isolate_gpus: bool
    executors: Mapping[str, Mapping[str, Any]]
    allow_code: bool
    allow_exec: bool
    secrets: Mapping[str, str]
    allow_secrets: tuple[str, ...]
    trial: str | None
    setup_timeout_s: Annotated[float, Range(0.1, DAY_S)]
    bundle_cache_gb: Annotated[float, Range(0, 1_000_000)]
    cache_gb: Annotated[float, Range(0, 1_000_000)] | None


@dataclass(frozen=True, slots=True)
class EventSettings:
    """The size of the event buffer that ``/events`` serves."""

    ring_size: Annotated[int, Range(16, 10_000_000)]


@dataclass(frozen=True, slots=True)
class NotifySettings:
    """The links in notifications, and how long a condition lasts before it is told. The leader's values apply."""

    dashboard_url: Annotated[str, Shape.URL] | None
    idle_s: Annotated[float, Range(1, YEAR_S)]
    stuck_s: Annotated[float, Range(1, YEAR_S)]
    voter_down_s: Annotated[float, Range(0, YEAR_S)]
    clear_s: Annotated[float, Range(1, YEAR_S)]


@dataclass(frozen=True, slots=True)
class TracingSettings:
    """Export of trace spans to an OpenTelemetry collector."""

    export: bool | None
    endpoint: Annotated[str, Shape.URL] | None


@dataclass(frozen=True, slots=True)
class Settings:
    """All settings of a process. Built by ``config.load_settings``, and immutable."""

    node: NodeSettings
    cluster: ClusterSettings
    auth: AuthSettings
    tls: TlsSettings
    raft: RaftSettings
    consensus: ConsensusSettings
    membership: MembershipSettings
    gossip: GossipSettings
    queue: QueueSettings
    campaign: CampaignSettings
    scaling: ScalingSettings
    lease: LeaseSettings
    stream: StreamSettings
    http: HttpSettings
    quota: QuotaSettings
    worker: WorkerSettings
    events: EventSettings
    notify: NotifySettings
    data: DataSettings
    archive: ArchiveSettings
    backup: BackupSettings
    relay: RelaySettings
    tracing: TracingSettings
    origins: Mapping[str, str]
    """The source of each value, by ``section.key``."""
    warnings: tuple[str, ...]

    @property
    def knows_callers(self) -> bool:
        """True if requests need a credential: this node has the secret, or is a worker that has a token."""
        return self.auth.secret is not None or (self.auth.token is not None and not self.node.is_voter)

    @property
    def election_timeout_ms(self) -> int:
        """The timeout of an election by voter priority, which the consensus modes bully and hybrid use."""
        given_s = self.consensus.election_timeout_s
        return 2 * self.raft.election_max_ms if given_s is None else round(given_s * 1000)

    def origin(self, key: str) -> str:
        """Return the source of the value of ``section.key``: ``default``, a file, a variable or the command line.

        Raises KeyError for an unknown setting.
        """
        return self.origins[key]

    def limits(self) -> Limits:
        """Return the cluster-wide limits as the log stores them."""
        stated = (key.split(".") for key in LIMIT_OF)
        values = {f"{section}.{name}": getattr(getattr(self, section), name) for section, name in stated}
        return Limits(**{LIMIT_OF[key]: to_limit(key, value) for key, value in values.items()})

    def to_public(self) -> dict[str, dict[str, Any]]:
        """Return all values as plain JSON. A secret that is set appears as ``***``."""
        public = {name: _plain(getattr(self, name)) for name in section_names()}
        for executor in public["worker"]["executors"].values():
            if "environment" in executor:  # Users put API keys here.
                given = executor["environment"]
                executor["environment"] = dict.fromkeys(given, "***") if isinstance(given, dict) else "***"
        return public


def section_names() -> list[str]:
    """Return the section names, in the order of ``config/defaults.yaml``."""
    return [f.name for f in fields(Settings) if f.name not in ("origins", "warnings")]


def _plain(value: Any) -> Any:
    match value:
        case Secret():
            return "***"
        case Path():
            return str(value)
        case StrEnum():
            return value.value
        case Mapping():
            return {str(k): _plain(v) for k, v in value.items()}
        case list() | tuple():
            return [_plain(v) for v in value]
    if hasattr(value, "__dataclass_fields__"):
        return {
            f.name: _plain(getattr(value, f.name)) for f in fields(value) if f.name not in ("token", "is_port_given")
        }
    return value
