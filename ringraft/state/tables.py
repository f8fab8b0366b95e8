"""The whole state, as deciders read it, and what a decider answers with.

A decider is a function (tables, op, at) -> Decision | Rejected. It only reads. What should change
is in the decision, and ``machine`` installs it: no command can be left half done.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from ringraft.state.indexes import Indexes
from ringraft.state.items import Items
from ringraft.state.model import Epoch, Limits, Outcome, WorkState
from ringraft.state.records import (
    BIRTHS_PER_ENTRY,
    AgendaRecord,
    AuditRecord,
    CampaignRecord,
    ClassKey,
    ClassRecord,
    ConfigKey,
    ConfigRecord,
    ConfiguredRecord,
    DrainedRecord,
    FactorRecord,
    FaultRecord,
    GameRecord,
    GatheringRecord,
    HeldRecord,
    Item,
    ItemSpec,
    KeyId,
    KeyRecord,
    LineageRecord,
    LockRecord,
    NodeLimitRecord,
    NodeRecord,
    PaceRecord,
    PausedRecord,
    PinRecord,
    PlaceRecord,
    RestRecord,
    ScheduleRecord,
    ShapeKey,
    ShareRecord,
    SubmitterRecord,
    TallyRecord,
    TokenRecord,
    VoterRecord,
    VoterTable,
    WeightRecord,
)

DISMANTLE_STEP = 1000

RecordId = tuple[str, Any]
"""The kind of a record, as the codec names it, and its name in the table of its kind."""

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
}
"""Records that a decision installs as ``records`` and an image has all of; ``Indexes.follow`` is told of each."""


class Offers(NamedTuple):
    """What the registered workers offer together."""

    work_types: frozenset[str] | None
    """None: one of them takes every type."""
    names: Mapping[str, frozenset[str] | None]
    """By work type, the games that they name; None: one of them takes any game."""
    games: frozenset[str]
    """All that they name, without the prefix of OpenSpiel's."""


class Tables:
    """The records and their indexes. Only ``machine`` assigns; everyone else reads."""

    __slots__ = (
        "agenda",
        "audit",
        "begun_by",
        "begun_index",
        "by_kind",
        "campaigns",
        "classes",
        "clock",
        "configs",
        "configured",
        "drained",
        "epoch",
        "factors",
        "faults",
        "formation_id",
        "games",
        "gatherings",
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
        "membership",
        "mode",
        "node_limits",
        "nodes",
        "offers",
        "paces",
        "paused",
        "pins",
        "places",
        "rests",
        "satisfiable",
        "schedules",
        "shares",
        "strength",
        "submitters",
        "tallies",
        "tokens",
        "version",
        "voters",
        "voters_index",
        "wall_ms",
        "weights",
    )

    def __init__(self, version: int) -> None:
        self.index = self.log_ms = self.wall_ms = 0
        self.epoch, self.limits = Epoch(0, 0), Limits()
        self.begun_index = 0
        """The entry in which the newest epoch began."""
        self.begun_by = ""
        """The leader whose epoch it is; empty for one that a change of mode or another life of the log began."""
        self.mode = self.membership = ""
        """How it is decided who leads, and who is alive; empty until the log says so, and the configuration holds."""
        self.is_configured = False
        """Whether the limits were entered into the log, be it the ones that hold without."""
        self.clock = 0
        """The virtual clock: when the newest grant was due. It never goes back. A class that comes starts here."""
        self.items = Items()
        self.nodes: dict[str, NodeRecord] = {}
        """By lower-case id."""
        self.voters: dict[str, VoterRecord] = {}
        """Who keeps the log, by lower-case id; empty until the cluster is formed."""
        self.voters_index = 0
        """The entry that changed the voters last."""
        self.version = version
        """What all voters have agreed on: a rule that changed asks whether its new form holds. It never falls."""
        self.formation_id = ""
        self.classes: dict[ClassKey, ClassRecord] = {}
        self.keys: dict[KeyId, KeyRecord] = {}
        self.locks: dict[str, LockRecord] = {}
        """Those that somebody holds, by name."""
        self.paused: dict[str, PausedRecord] = {}
        """Work types of which nothing is granted."""
        self.weights: dict[tuple[str, str], WeightRecord] = {}
        """By (``type`` or ``config``, name): shares other than the usual one."""
        self.drained: dict[str, DrainedRecord] = {}
        """Nodes that are granted nothing, by lower-case id."""
        self.tokens: dict[str, TokenRecord] = {}
        """By id; those that are over stay until room is needed."""
        self.node_limits: dict[tuple[str, str], NodeLimitRecord] = {}
        """By (node id in lower case or ``*``, work type)."""
        self.faults: dict[ConfigKey, FaultRecord] = {}
        """Configs that fail fast: suspected, or in quarantine."""
        self.submitters: dict[str, SubmitterRecord] = {}
        self.shares: dict[str, ShareRecord] = {}
        self.gatherings: dict[str, GatheringRecord] = {}
        """The gang that comes together, by lower-case id: one at a time, so that no two hold half of theirs each."""
        self.rests: dict[str, RestRecord] = {}
        """One record at most, of the newest; one that is over stays until the next."""
        self.campaigns: dict[str, CampaignRecord] = {}
        """By lower-case id, as ``tallies`` and ``schedules``."""
        self.tallies: dict[str, TallyRecord] = {}
        self.paces: dict[str, PaceRecord] = {}
        """By lower-case node id, as ``places``."""
        self.places: dict[str, PlaceRecord] = {}
        self.held: dict[str, HeldRecord] = {}
        """Not empty: campaigns mint nothing."""
        self.factors: dict[tuple[str, str], FactorRecord] = {}
        """By (``type``, ``config`` or ``curriculum``, name)."""
        self.configs: dict[str, ConfigRecord] = {}
        self.schedules: dict[str, ScheduleRecord] = {}
        self.audit: dict[int, AuditRecord] = {}
        """What administrators asked for, by number, oldest first."""
        self.pins: dict[bytes, PinRecord] = {}
        self.lineages: dict[str, LineageRecord] = {}
        self.configured: dict[str, ConfiguredRecord] = {}
        """One record, once the voters have agreed on a version that knows it."""
        self.games: dict[str, GameRecord] = {}
        self.by_kind = self._by_kind()
        self.agenda: dict[int, AgendaRecord] = {}
        """Items that became final and whose dependents wait to hear of it, first come first."""
        self.indexes = Indexes(self.items)
        self.forget_matches()

    def forget_matches(self) -> None:
        """Empty the caches of ``policy`` and ``games`` after a change of nodes or games. They are not replicated."""
        self.satisfiable: dict[ShapeKey, str | None] = {}
        self.strength: dict[ShapeKey, int] = {}
        self.offers: Offers | None = None

    def _by_kind(self) -> dict[str, dict[Any, Any]]:
        """The tables of ``RECORD_IDS``, by kind."""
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
            "submitter": self.submitters,
            "share": self.shares,
            "gathering": self.gatherings,
            "rest": self.rests,
            "place": self.places,
            "campaign": self.campaigns,
            "tally": self.tallies,
            "pace": self.paces,
            "held": self.held,
            "factor": self.factors,
            "config": self.configs,
            "schedule": self.schedules,
            "configured": self.configured,
            "game": self.games,
        }

    def dismantle(self) -> Iterator[None]:
        """Let go of everything, in steps of ``DISMANTLE_STEP`` references."""
        holders: list[dict[Any, Any] | list[Any]] = [
            *self.items.holders(),
            self.keys,
            self.locks,
            self.agenda,
            *self.indexes.holders(),
        ]
        for holder in holders:
            while holder:
                if isinstance(holder, dict):
                    for _ in range(min(DISMANTLE_STEP, len(holder))):
                        holder.popitem()
                else:
                    del holder[-DISMANTLE_STEP:]
                yield

    def voter_table(self) -> VoterTable:
        """Who keeps the log, as the consensus reads it."""
        voters = {record.node_id: record for record in self.voters.values()}
        return VoterTable(voters, self.formation_id, self.voters_index, self.version)

    @property
    def config_version(self) -> int:
        """The entry that changed the settings of the cluster last; 0 while nobody knows it."""
        return next((one.index for one in self.configured.values()), 0)

    def item(self, work_id: str) -> Item | None:
        return self.items.get(work_id.lower())

    def dependency(self, spec: ItemSpec, name: str) -> Item | None:
        """The item that ``spec`` depends on under this name; None when it has retired.

        A dependency was there when the dependent was added, or came with it. A younger item is another
        one that took the name of a retired one: waiting for it could close a circle.
        """
        item = self.items.get(name)
        if item is None or item.spec.seq // BIRTHS_PER_ENTRY > spec.seq // BIRTHS_PER_ENTRY:
            return None
        return item

    def dependency_state(self, spec: ItemSpec, name: str) -> WorkState | None:
        """The state of ``dependency``."""
        item = self.dependency(spec, name)
        return item.state if item is not None else None


class EntryContext:
    """Where a command stands: the entry it is in and what that entry has used up so far."""

    __slots__ = ("births", "epoch", "events", "grants", "index", "log_ms", "wall_ms")

    def __init__(self, index: int, log_ms: int, wall_ms: int, epoch: Epoch) -> None:
        self.index = index
        self.log_ms = log_ms
        self.wall_ms = wall_ms
        self.epoch = epoch
        """The entry's."""
        self.births = 0
        """Items added by the entry so far."""
        self.grants = 0
        """Leases and locks granted by the entry so far: the position in the next token."""
        self.events = 0


PendingEvent = tuple[str, dict[str, Any]]
"""(type, data) of an event to come."""

NOTHING: Mapping[Any, Any] = {}


class Decision:
    """What one command comes to: its answer, the records to install and the events to tell."""

    __slots__ = (
        "agenda",
        "begun_by",
        "births",
        "changes_voters",
        "classes",
        "clock",
        "epoch",
        "events",
        "formation_id",
        "grants",
        "items",
        "keys",
        "limits",
        "locks",
        "membership",
        "mode",
        "nodes",
        "outcome",
        "records",
        "remembered",
        "voters",
    )

    def __init__(
        self,
        outcome: Outcome,
        items: Mapping[str, Item | None] = NOTHING,
        events: Sequence[PendingEvent] = (),
        classes: Mapping[ClassKey, ClassRecord] = NOTHING,
        *,
        keys: Mapping[KeyId, KeyRecord | None] = NOTHING,
        nodes: Mapping[str, NodeRecord | None] = NOTHING,
        voters: Mapping[str, VoterRecord | None] = NOTHING,
        changes_voters: bool = False,
        formation_id: str | None = None,
        agenda: Mapping[int, AgendaRecord | None] = NOTHING,
        locks: Mapping[str, LockRecord | None] = NOTHING,
        records: Mapping[RecordId, Any] = NOTHING,
        births: int = 0,
        grants: int = 0,
        clock: int | None = None,
        epoch: Epoch | None = None,
        begun_by: str = "",
        mode: str | None = None,
        membership: str | None = None,
        limits: Limits | None = None,
        remembered: KeyRecord | None = None,
    ) -> None:
        self.outcome = outcome
        self.items = items
        """By lower-case id, new ones in order of age; None removes."""
        self.events = events
        self.classes = classes
        self.keys = keys
        self.nodes = nodes
        self.voters = voters
        self.changes_voters = changes_voters
        self.formation_id = formation_id
        self.agenda = agenda
        self.locks = locks
        self.records = records
        """Those of ``RECORD_IDS``; None removes."""
        self.births = births
        """Items added."""
        self.grants = grants
        """Leases and locks granted."""
        self.clock = clock
        self.epoch = epoch
        self.begun_by = begun_by
        self.mode = mode
        self.membership = membership
        self.limits = limits
        self.remembered = remembered
        """How long a repeat of the command is to find this outcome; ``machine`` adds key and answer."""
