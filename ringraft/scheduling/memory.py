"""What the leader keeps between passes. Node ids are in lower case.

The debts, the waits and the reservations also go into the log. A new leader hears the rest again from the workers,
within a long poll or a report.
"""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass, field
from heapq import nlargest
from typing import Final, NamedTuple

from ringraft.scheduling.census import AbleWorkers
from ringraft.scheduling.ledger import Ledger
from ringraft.scheduling.work import Work
from ringraft.state.commands import Claim
from ringraft.state.records import Item, LedgerRecord, QueueKey, QueueWait, Reservation
from ringraft.state.tables import Tables

RECORDED_WAITS_MAX: Final = 64
EXITS_MAX: Final = 256


class OpenClaim(NamedTuple):
    claim: Claim
    log_ms: int
    entry_index: int


class EngineReport(NamedTuple):
    worker: str
    warm_up_ms: int
    log_ms: int


class Exit(NamedTuple):
    work_id: str
    worker: str
    log_ms: int


class LeftPlace(NamedTuple):
    """Where a program of a loop has last ended."""

    item: Item
    worker: str
    log_ms: int


class Proposal(NamedTuple):
    """The choice in a claim that is on its way through the log."""

    worker: str
    counts: Counter[QueueKey]
    starts: list[Work]
    """On all workers of a gang."""
    log_ms: int


@dataclass(slots=True)
class Memory:
    since_log_ms: int = 0
    """When this leader began."""
    rounds: int = 0
    ledger: Ledger = field(default_factory=Ledger)
    able: AbleWorkers = field(default_factory=AbleWorkers)

    waiting_since_ms: dict[QueueKey, int] = field(default_factory=dict)
    """Since when each queue has waited with nothing like it running."""
    ran_log_ms: dict[QueueKey, int] = field(default_factory=dict)
    """When an item of each shape and source last ran, if that was within a turn."""
    begun: list[Reservation] = field(default_factory=list)
    """The items for which a stop has begun, with their workers."""
    reservations: tuple[Reservation, ...] = ()
    """Those of the last pass over the whole fleet. No pass reads them."""
    proposals: list[Proposal] = field(default_factory=list)
    hung: list[str] = field(default_factory=list)
    """The ids of the items that need a copy."""
    exits: deque[Exit] = field(default_factory=lambda: deque(maxlen=EXITS_MAX))
    """The programs that may be a loop's, and have ended since the last pass."""
    left_places: dict[str, LeftPlace] = field(default_factory=dict)
    """By loop."""

    claims: dict[str, OpenClaim] = field(default_factory=dict)
    """Those that have got nothing yet."""
    unlisted: set[str] = field(default_factory=set)
    """The workers that claim although they are not registered, or seem to be down."""
    slots: dict[str, int] = field(default_factory=dict)
    """Of the workers that have registered none: by their first claim, or by the report of an engine."""
    offered_since_ms: dict[str, int] = field(default_factory=dict)
    """Since when each worker has had an item to start, and has not asked for it."""
    absent: set[str] = field(default_factory=set)
    """The workers that have left such an item for too long, until their next claim."""
    closed: set[str] = field(default_factory=set)
    """The workers whose heartbeats say that they claim nothing, because they are unhealthy or shut down."""
    engines: dict[int, EngineReport] = field(default_factory=dict)
    """By the token of the item that each one fills."""
    ending: dict[int, Item] = field(default_factory=dict)
    """The items of the engines that were told to stop, by token."""
    takers: dict[int, str] = field(default_factory=dict)
    """For which items those stop, for the answer to a repeated report."""

    @classmethod
    def from_log(cls, tables: Tables, log_ms: int) -> Memory:
        recorded = tables.ledgers.get("") or LedgerRecord(())
        reservations = tables.logged_reservations
        return cls(
            since_log_ms=log_ms,
            ledger=Ledger(recorded.accounts, log_ms),
            waiting_since_ms={wait.queue: log_ms - wait.waited_ms for wait in recorded.waits},
            ran_log_ms={
                QueueKey(*wait.queue[:2]): log_ms - wait.queued_ms
                for wait in recorded.waits
                if wait.queued_ms > wait.waited_ms
            },
            begun=[reservation for reservation in reservations if reservation.is_stopping],
            reservations=reservations,
            hung=[reservation.queue.copy_of for reservation in reservations if reservation.queue.copy_of],
        )

    def waits_to_record(self, log_ms: int) -> tuple[QueueWait, ...]:
        waits = []
        for key, since_ms in self.waiting_since_ms.items():
            ran_log_ms = self.ran_log_ms.get(QueueKey(*key[:2]))
            from_ms = since_ms if ran_log_ms is None else min(since_ms - 1, ran_log_ms)
            waits.append(QueueWait(key, log_ms - since_ms, log_ms - from_ms))
        return tuple(nlargest(RECORDED_WAITS_MAX, waits, key=lambda wait: wait.waited_ms))
