"""The tables that hold the state, and the types that deciders receive and return.

A decider is a function (tables, op, at) -> Decision | Rejected that only reads. ``machine`` installs the decision, so
no command can be left half done.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple

from msgspec import Struct

from ringraft.state.indexes import Indexes
from ringraft.state.items import Items
from ringraft.state.model import Epoch, Limits, Outcome, WorkState
from ringraft.state.records import (
    SEQS_PER_ENTRY,
    AgendaRecord,
    AuditRecord,
    CampaignRecord,
    ClassKey,
    ClassRecord,
    ConditionRecord,
    ConfigKey,
    ConfigRecord,
    ConfiguredRecord,
    CostRecord,
    DatasetRecord,
    DrainedRecord,
    FactorRecord,
    FaultRecord,
    GameRecord,
    GamesPageRecord,
    GatheringRecord,
    GroupTallyRecord,
    HeldRecord,
    Item,
    ItemSpec,
    KeyId,
    KeyRecord,
    LineageRecord,
    LockRecord,
    LoopRecord,
    MachineRecord,
    MeterRecord,
    NodeLimitRecord,
    NodeRecord,
    NoticeRecord,
    PaceRecord,
    PausedRecord,
    PinRecord,
    PlaceRecord,
    PoolRecord,
    ReceiverRecord,
    RestRecord,
    ScheduleRecord,
    ShapeKey,
    ShareRecord,
    SubmitterRecord,
    TallyRecord,
    TokenRecord,
    UsageRecord,
    VoterRecord,
    VoterTable,
    WeightRecord,
    WorkerFaultRecord,
)

DISMANTLE_STEP = 1000

RecordId = tuple[str, Any]
"""(the record's tag in the codec, its key in that tag's table)."""

RECORD_IDS: dict[type[Any], Callable[[Any], RecordId]] = {
    PausedRecord: lambda one: ("paused", one.work_type),
    WeightRecord: lambda one: ("weight", (one.of, one.name)),
    DrainedRecord: lambda one: ("drained", one.node_id.lower()),
    ShareRecord: lambda one: ("share", one.submitter),
    SubmitterRecord: lambda one: ("submitter", one.name),
    NodeLimitRecord: lambda one: ("node_limit", (one.node_id, one.work_type)),
    GatheringRecord: lambda one: ("gathering", one.work_id),
    RestRecord: lambda one: ("rest", ""),
    PlaceRecord: lambda one: ("place", one.node_id),
    FaultRecord: lambda one: ("fault", (one.work_type, one.class_key)),
    WorkerFaultRecord: lambda one: ("worker_fault", (one.node_id.lower(), one.work_type)),
    CampaignRecord: lambda one: ("campaign", one.campaign_id.lower()),
    TallyRecord: lambda one: ("tally", one.campaign_id.lower()),
    PaceRecord: lambda one: ("pace", one.node_id.lower()),
    HeldRecord: lambda one: ("held", ""),
    FactorRecord: lambda one: ("factor", (one.of, one.name)),
    ConfigRecord: lambda one: ("config", one.class_key),
    ScheduleRecord: lambda one: ("schedule", one.schedule_id.lower()),
    TokenRecord: lambda one: ("token", one.token_id),
    AuditRecord: lambda one: ("audit", one.number),
    PinRecord: lambda one: ("pin", one.sha256),
    LineageRecord: lambda one: ("lineage", one.class_key),
    ConfiguredRecord: lambda one: ("configured", ""),
    GameRecord: lambda one: ("game", one.name),
    DatasetRecord: lambda one: ("dataset", one.key),
    GamesPageRecord: lambda one: ("games_page", (one.key, one.number)),
    CostRecord: lambda one: ("cost", one.key),
    MeterRecord: lambda one: ("meter", one.node_id),
    PoolRecord: lambda one: ("pool", one.name),
    MachineRecord: lambda one: ("machine", one.node_id),
    LoopRecord: lambda one: ("loop", one.loop_id),
    UsageRecord: lambda one: ("usage", one.loop_id),
    ReceiverRecord: lambda one: ("receiver", one.receiver_id),
    NoticeRecord: lambda one: ("notice", one.number),
    ConditionRecord: lambda one: ("condition", one.key),
    GroupTallyRecord: lambda one: ("group_tally", one.name),
}
"""The id of each record type that is installed through ``Decision.records`` and stored in ``Tables.by_kind``."""


class Offers(NamedTuple):
    """The work types and games that the registered workers offer, combined."""

    work_types: frozenset[str] | None
    """None if a worker accepts every type."""
    names: Mapping[str, frozenset[str] | None]
    """The offered games by work type; None if a worker accepts any game."""
    games: frozenset[str]
    """All offered games, without the OpenSpiel prefix."""


class Tables:
    """The records and their indexes. Only ``machine`` and ``snapshot`` change them."""

    __slots__ = (
        "agenda",
        "audit",
        "begun_by",
        "begun_index",
        "by_kind",
        "campaigns",
        "classes",
        "clock",
        "conditions",
        "configs",
        "configured",
        "costs",
        "datasets",
        "drained",
        "epoch",
        "factors",
        "faults",
        "formation_id",
        "game_pages",
        "games",
        "gang_cooldowns",
        "gang_reservations",
        "group_tallies",
        "held",
        "index",
        "indexes",
        "is_configured",
        "items",
        "keys",
        "limits",
        "lineages",
        "locks",
        "log_ms",
        "loop_usage",
        "loops",
        "machines",
        "membership",
        "meters",
        "mode",
        "node_limits",
        "nodes",
        "notices",
        "offers",
        "paces",
        "paused",
        "pins",
        "pools",
        "preempt_reservations",
        "receivers",
        "satisfiable",
        "schedules",
        "shares",
        "submitters",
        "tallies",
        "tokens",
        "version",
        "voters",
        "voters_index",
        "wall_ms",
        "weights",
        "worker_counts",
        "worker_faults",
    )

    def __init__(self, version: int) -> None:
        self.index = self.log_ms = self.wall_ms = 0
        self.epoch, self.limits = Epoch(0, 0), Limits()
        self.begun_index = 0
        """The index of the entry that began the newest epoch."""
        self.begun_by = ""
        """The leader of that epoch; empty if a mode change, restore or recovery began it."""
        self.mode = self.membership = ""
        """The consensus and membership modes. While they are empty, the node's settings apply."""
        self.is_configured = False
        """Whether the log has set the limits, even if only to the defaults."""
        self.clock = 0
        """The global virtual clock of fair-share scheduling: when the last grant was due. It never decreases."""
        self.items = Items()
        self.nodes: dict[str, NodeRecord] = {}
        """By lower-case id."""
        self.voters: dict[str, VoterRecord] = {}
        """Voters and learners by lower-case id; empty until the cluster is formed."""
        self.voters_index = 0
        """The index of the entry that last changed the voters."""
        self.version = version
        """The agreed command version, which selects between old and new rules. It never decreases."""
        self.formation_id = ""
        self.classes: dict[ClassKey, ClassRecord] = {}
        self.keys: dict[KeyId, KeyRecord] = {}
        self.locks: dict[str, LockRecord] = {}
        """The held locks, by name."""
        self.paused: dict[str, PausedRecord] = {}
        """By work type."""
        self.weights: dict[tuple[str, str], WeightRecord] = {}
        """By (``type`` or ``config``, name)."""
        self.drained: dict[str, DrainedRecord] = {}
        """By lower-case node id."""
        self.tokens: dict[str, TokenRecord] = {}
        self.node_limits: dict[tuple[str, str], NodeLimitRecord] = {}
        """By (node id in lower case or ``*``, work type)."""
        self.faults: dict[ConfigKey, FaultRecord] = {}
        """The variants that have fast failures or are in quarantine."""
        self.worker_faults: dict[tuple[str, str], WorkerFaultRecord] = {}
        """By (lower-case node id, work type)."""
        self.submitters: dict[str, SubmitterRecord] = {}
        self.shares: dict[str, ShareRecord] = {}
        self.gang_reservations: dict[str, GatheringRecord] = {}
        """By lower-case work id. There is at most one, so that two gangs cannot each hold half of their workers."""
        self.gang_cooldowns: dict[str, RestRecord] = {}
        """At most one record: the newest gang cooldown, even if it has ended."""
        self.campaigns: dict[str, CampaignRecord] = {}
        """By lower-case id, like ``tallies`` and ``schedules``."""
        self.tallies: dict[str, TallyRecord] = {}
        self.paces: dict[str, PaceRecord] = {}
        """By lower-case node id, like ``preempt_reservations``."""
        self.preempt_reservations: dict[str, PlaceRecord] = {}
        self.held: dict[str, HeldRecord] = {}
        """One record while campaigns are throttled."""
        self.factors: dict[tuple[str, str], FactorRecord] = {}
        """By (``type``, ``config`` or ``curriculum``, name)."""
        self.schedules: dict[str, ScheduleRecord] = {}
        self.audit: dict[int, AuditRecord] = {}
        """The audit trail by number, oldest first."""
        self.pins: dict[bytes, PinRecord] = {}
        self.configured: dict[str, ConfiguredRecord] = {}
        """One record, from version 5 on."""
        self._init_training()
        self._init_pools()
        self._init_notifications()
        self.by_kind = self._by_kind()
        self.agenda: dict[int, AgendaRecord] = {}
        """The final items whose dependents have not been re-evaluated, oldest first."""
        self.indexes = Indexes(self.items)
        self.forget_matches()

    def _init_training(self) -> None:
        self.games: dict[str, GameRecord] = {}
        self.configs: dict[str, ConfigRecord] = {}
        self.lineages: dict[str, LineageRecord] = {}
        self.datasets: dict[str, DatasetRecord] = {}
        self.game_pages: dict[tuple[str, int], GamesPageRecord] = {}
        self.costs: dict[str, CostRecord] = {}
        self.meters: dict[str, MeterRecord] = {}
        self.loops: dict[str, LoopRecord] = {}
        self.loop_usage: dict[str, UsageRecord] = {}

    def _init_notifications(self) -> None:
        self.receivers: dict[str, ReceiverRecord] = {}
        self.notices: dict[int, NoticeRecord] = {}
        """By number, oldest first."""
        self.conditions: dict[str, ConditionRecord] = {}
        self.group_tallies: dict[str, GroupTallyRecord] = {}

    def _init_pools(self) -> None:
        self.pools: dict[str, PoolRecord] = {}
        self.machines: dict[str, MachineRecord] = {}
        """The pools' machines that have not ended, by node id."""

    def forget_matches(self) -> None:
        """Clear the cached matches of items to workers, after nodes or games changed. They are not replicated."""
        self.satisfiable: dict[ShapeKey, str | None] = {}
        self.worker_counts: dict[ShapeKey, int] = {}
        self.offers: Offers | None = None

    def _by_kind(self) -> dict[str, dict[Any, Any]]:
        """The record tables, by the name of their kind of record (see ``RECORD_IDS``)."""
        return {
            "paused": self.paused,
            "weight": self.weights,
            "drained": self.drained,
            "token": self.tokens,
            "audit": self.audit,
            "pin": self.pins,
            "lineage": self.lineages,
            "node_limit": self.node_limits,
            "fault": self.faults,
            "worker_fault": self.worker_faults,
            "submitter": self.submitters,
            "share": self.shares,
            "gathering": self.gang_reservations,
            "rest": self.gang_cooldowns,
            "place": self.preempt_reservations,
            "campaign": self.campaigns,
            "tally": self.tallies,
            "pace": self.paces,
            "held": self.held,
            "factor": self.factors,
            "config": self.configs,
            "schedule": self.schedules,
            "configured": self.configured,
            "game": self.games,
            "dataset": self.datasets,
            "games_page": self.game_pages,
            "cost": self.costs,
            "meter": self.meters,
            "pool": self.pools,
            "machine": self.machines,
            "loop": self.loops,
            "usage": self.loop_usage,
            "receiver": self.receivers,
            "notice": self.notices,
            "condition": self.conditions,
            "group_tally": self.group_tallies,
        }

    def dismantle(self) -> Iterator[None]:
        """Free all records, in steps of ``DISMANTLE_STEP`` references."""
        containers: list[dict[Any, Any] | list[Any]] = [
            *self.items.containers(),
            self.keys,
            self.locks,
            self.agenda,
            *self.indexes.containers(),
        ]
        for holder in containers:
            while holder:
                if isinstance(holder, dict):
                    for _ in range(min(DISMANTLE_STEP, len(holder))):
                        holder.popitem()
                else:
                    del holder[-DISMANTLE_STEP:]
                yield

    def voter_table(self) -> VoterTable:
        """The voter configuration, for the consensus layer."""
        voters = {record.node_id: record for record in self.voters.values()}
        return VoterTable(voters, self.formation_id, self.voters_index, self.version)

    @property
    def config_version(self) -> int:
        """The index of the entry that last changed the cluster-wide settings; 0 if it is unknown."""
        return next((one.index for one in self.configured.values()), 0)

    def item(self, work_id: str) -> Item | None:
        return self.items.get(work_id.lower())

    def dependency(self, spec: ItemSpec, name: str) -> Item | None:
        """The dependency of ``spec`` with this name; None if it was removed after the retention period.

        A dependency was added no later than its dependent. A newer item with that name has reused the id of a removed
        one, and waiting for it could create a cycle.
        """
        item = self.items.get(name)
        if item is None or item.spec.seq // SEQS_PER_ENTRY > spec.seq // SEQS_PER_ENTRY:
            return None
        return item

    def dependency_state(self, spec: ItemSpec, name: str) -> WorkState | None:
        """The state of ``spec``'s dependency with this name; None if it was removed after the retention period."""
        item = self.dependency(spec, name)
        return item.state if item is not None else None


class EntryContext:
    """The entry that a command is applied in, and the counters that the entry has used so far."""

    __slots__ = ("added", "epoch", "events", "grants", "index", "log_ms", "wall_ms")

    def __init__(self, index: int, log_ms: int, wall_ms: int, epoch: Epoch) -> None:
        self.index = index
        self.log_ms = log_ms
        self.wall_ms = wall_ms
        self.epoch = epoch
        self.added = 0
        """Items added by the entry so far."""
        self.grants = 0
        """Leases and locks granted by the entry so far, which is the position of the next token."""
        self.events = 0


PendingEvent = tuple[str, dict[str, Any]]
"""(type, data) of an event that has no sequence number yet."""

NOTHING: Mapping[Any, Any] = MappingProxyType({})


class Decision(Struct, gc=False):
    """The effect of one command: its outcome, the records to install and the events to emit."""

    outcome: Outcome
    items: Mapping[str, Item | None] = NOTHING
    """By lower-case id, with new items oldest first. None removes an item."""
    events: Sequence[PendingEvent] = ()
    classes: Mapping[ClassKey, ClassRecord] = NOTHING
    keys: Mapping[KeyId, KeyRecord | None] = NOTHING
    nodes: Mapping[str, NodeRecord | None] = NOTHING
    voters: Mapping[str, VoterRecord | None] = NOTHING
    changes_voters: bool = False
    formation_id: str | None = None
    agenda: Mapping[int, AgendaRecord | None] = NOTHING
    locks: Mapping[str, LockRecord | None] = NOTHING
    records: Mapping[RecordId, Any] = NOTHING
    """Records of the types in ``RECORD_IDS``. None removes a record."""
    added: int = 0
    """Number of items added."""
    grants: int = 0
    """Number of leases and locks granted."""
    clock: int | None = None
    epoch: Epoch | None = None
    begun_by: str = ""
    mode: str | None = None
    membership: str | None = None
    limits: Limits | None = None
    key_lifetime: KeyRecord | None = None
    """The lifetime of the command's idempotency record. ``machine`` fills in the key and the answer."""
