"""The part of the state that the queue sees. ``state.tables`` joins it with that of the other subjects."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from ringraft.state.model import Epoch, Limits, WorkState
from ringraft.state.queue.questions import Questions
from ringraft.state.queue.records import (
    SCHEDULER_SINCE,
    SEQS_PER_ENTRY,
    AgendaRecord,
    ClassKey,
    ClassRecord,
    ConfigKey,
    CopyRecord,
    DistrustRecord,
    DrainedRecord,
    FactorRecord,
    FaultRecord,
    GatheringRecord,
    Item,
    ItemSpec,
    KeyId,
    KeyRecord,
    LedgerRecord,
    LengthRecord,
    LockRecord,
    NodeLimitRecord,
    NodeRecord,
    PausedRecord,
    PlaceRecord,
    Reservation,
    ReservationRecord,
    ReservationsRecord,
    RestRecord,
    ShapeKey,
    ShareRecord,
    SubmitterRecord,
    WeightRecord,
    WorkerFaultRecord,
)
from ringraft.state.queue.storage.indexes import Indexes
from ringraft.state.queue.storage.items import Items

DISMANTLE_STEP = 1000


class QueueTables(Questions):
    """The queue's records and their indexes. A table's key is declared with its record."""

    __slots__ = ("clock", "epoch", "index", "indexes", "items", "limits", "log_ms", "satisfiable", "version", "wall_ms")

    nodes: dict[str, NodeRecord]
    classes: dict[ClassKey, ClassRecord]
    keys: dict[KeyId, KeyRecord]
    locks: dict[str, LockRecord]
    agenda: dict[int, AgendaRecord]
    """The final items whose dependents have not been re-evaluated, oldest first."""
    paused: dict[str, PausedRecord]
    weights: dict[tuple[str, str], WeightRecord]
    factors: dict[tuple[str, str], FactorRecord]
    drained: dict[str, DrainedRecord]
    distrusts: dict[str, DistrustRecord]
    node_limits: dict[tuple[str, str], NodeLimitRecord]
    faults: dict[ConfigKey, FaultRecord]
    """The variants that have fast failures or are in quarantine."""
    worker_faults: dict[tuple[str, str], WorkerFaultRecord]
    submitters: dict[str, SubmitterRecord]
    shares: dict[str, ShareRecord]
    gang_reservations: dict[str, GatheringRecord]
    """There is at most one, so that two gangs cannot each hold half of their workers."""
    gang_cooldowns: dict[str, RestRecord]
    """At most one record: the newest gang cooldown, even if it has ended."""
    preempt_reservations: dict[str, PlaceRecord]
    reservations: dict[str, ReservationRecord]
    copies: dict[str, CopyRecord]
    lengths: dict[tuple[str, str], LengthRecord]
    reservation_lists: dict[str, ReservationsRecord]
    ledgers: dict[str, LedgerRecord]
    """Each of these two has at most one record."""
    by_kind: dict[str, dict[Any, Any]]
    """Every table by the tag of its records."""

    def __init__(self, version: int) -> None:
        self.index = self.log_ms = self.wall_ms = 0
        self.epoch, self.limits = Epoch(0, 0), Limits()
        self.version = version
        """The agreed command version, which selects between old and new rules. It never decreases."""
        self.clock = 0
        """The global virtual clock of fair-share scheduling: when the last grant was due. It never decreases."""
        self.items = Items()
        self.indexes = Indexes(self.items)
        self.forget_matches()

    def forget_matches(self) -> None:
        """Clear the cached matches of items to workers, after either changed. They are not replicated."""
        self.satisfiable: dict[ShapeKey, str | None] = {}
        self.worker_counts: dict[ShapeKey, int] = {}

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

    @property
    def logged_reservations(self) -> tuple[Reservation, ...]:
        return self.reservation_lists[""].reservations if self.reservation_lists else ()

    def item(self, work_id: str) -> Item | None:
        return self.items.get(work_id.lower())

    def copy_with(self, work_id: str, token: int, holder: str | None = None) -> CopyRecord | None:
        """The item's copy or beaten run, if it has this token and this holder."""
        copy = self.copies.get(work_id.lower())
        if copy is None or copy.grant.token != token:
            return None
        return copy if holder is None or holder.lower() == copy.holder else None

    def is_busy(self, node_id: str) -> bool:
        """Whether a node (lower-case id) runs an item or a copy."""
        return node_id in self.indexes.leases or node_id in self.indexes.copies

    def dependency(self, spec: ItemSpec, name: str) -> Item | None:
        """The dependency of ``spec`` with this name; None if it was removed after the retention period.

        A dependency was added no later than its dependent, or as its child (``ExtendRound``). Another newer item with
        that name has reused the id of a removed one, and waiting for it could create a cycle.
        """
        item = self.items.get(name)
        if item is None or item.spec.seq // SEQS_PER_ENTRY <= spec.seq // SEQS_PER_ENTRY:
            return item
        return item if item.spec.parent == spec.work_id and self.version >= SCHEDULER_SINCE else None

    def dependency_state(self, spec: ItemSpec, name: str) -> WorkState | None:
        """The state of ``spec``'s dependency with this name; None if it was removed after the retention period."""
        item = self.dependency(spec, name)
        return item.state if item is not None else None
