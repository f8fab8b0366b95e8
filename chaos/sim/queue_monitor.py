"""Checks the queue's invariants against the applied log entries and their outcomes."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from chaos.sim.lock_monitor import LockMonitor
from ringraft.state.commands import Add, AddBatch, Begin, Claim, Configure, Reclaim, Renew
from ringraft.state.model import Applied, Done, Entry, Epoch, Event, Limits

ENDING_EVENTS = ("WORK_RELEASED", "WORK_RETRY", "WORK_FAILED", "WORK_TIMEOUT", "WORK_CANCELLED")
LEASE_EVENTS = (*ENDING_EVENTS, "WORK_CLAIMED", "WORK_RECLAIMED", "WORK_EXPIRED", "WORK_COMPLETED")


@dataclass(slots=True)
class TrackedItem:
    """One item's state, reconstructed from its events."""

    token: int = 0
    lease_ms: int = 0
    until_ms: int | None = None
    """The log time at which the lease expires; None without a lease."""
    has_expired: bool = False
    """Whether the last thing that happened to the item was the expiry of its lease."""
    is_completed: bool = False
    copy: TrackedItem | None = None
    """The lease of its copy, while that may still complete it."""


class QueueMonitor:
    """Checks the queue's invariants, entry by entry."""

    def __init__(self, violate: Callable[[str, str], None]) -> None:
        self._violate = violate
        self._items: dict[str, TrackedItem] = {}
        self._epoch: Epoch | None = None
        self._begun: dict[Epoch, str] = {}
        self._log_ms = 0
        self._keys: dict[tuple[str, str], dict[str, TrackedItem]] = {}
        """The items that each idempotency key added, in order.

        They are compared by identity, because ids can be reused.
        """
        self._limits = Limits()
        self._locks = LockMonitor(violate)
        self.completed = 0
        self.added = 0
        self.elected = 0

    def check_entry(self, entry: Entry, applied: Applied, log_ms: int) -> None:
        """Check an entry when the first node applies it."""
        self._check_epoch(entry, applied, log_ms)
        lease_ms: dict[str, int] = {}
        reclaimed: set[str] = set()
        for command, outcome in zip(entry.commands, applied.outcomes, strict=True):
            if not isinstance(outcome, Done):
                continue
            op = command.op
            if isinstance(op, Claim):
                wanted_ms = op.lease_ms if op.lease_ms is not None else self._limits.lease_default_ms
                lease_ms.update((work_id.lower(), wanted_ms) for work_id in outcome.value["claimed"])
            elif isinstance(op, Renew):
                self._renewed(outcome, log_ms, reclaimed)
            elif isinstance(op, Reclaim):
                reclaimed.add(op.work_id.lower())
            elif isinstance(op, Configure):
                self._limits = op.limits
        for event in applied.events:
            self._check_event(event, lease_ms, log_ms)
        for work_id in reclaimed:
            if (item := self._items.get(work_id)) is not None and item.until_ms is not None:
                item.until_ms = log_ms + item.lease_ms
        for command, outcome in zip(entry.commands, applied.outcomes, strict=True):
            if isinstance(outcome, Done):
                self._locks.answered(command, outcome, log_ms)
        for command, outcome in zip(entry.commands, applied.outcomes, strict=True):
            if command.key is not None and isinstance(outcome, Done) and isinstance(command.op, Add | AddBatch):
                answers = outcome.value["items"] if isinstance(command.op, AddBatch) else [outcome.value]
                added = tuple(one["work_id"].lower() for one in answers if one["status"] == "added")
                # An add that only finds existing items does not store its key.
                if added:
                    self._check_key((command.key.principal, command.key.key), added)

    def _check_epoch(self, entry: Entry, applied: Applied, log_ms: int) -> None:
        """Check that each epoch has one leader, and that entries of old epochs change neither state nor log time."""
        if self._epoch is not None and entry.epoch < self._epoch:
            if log_ms != self._log_ms or any(isinstance(outcome, Done) for outcome in applied.outcomes):
                self._violate(
                    "old_epoch", f"an entry of epoch {entry.epoch} was accepted after {self._epoch} had begun"
                )
        else:
            self._epoch = entry.epoch
            for command, outcome in zip(entry.commands, applied.outcomes, strict=True):
                if isinstance(command.op, Begin) and isinstance(outcome, Done):
                    leader_id = command.op.leader_id
                    known = self._begun.setdefault(entry.epoch, leader_id)
                    if known != leader_id:
                        self._violate("two_begin", f"{leader_id} began epoch {entry.epoch}, which {known} leads")
        self._log_ms = log_ms

    def _check_key(self, key: tuple[str, str], work_ids: tuple[str, ...]) -> None:
        """Check that a retry with an idempotency key returns the same items.

        A key is valid while one of its items is retained. A later retry is a new add.
        """
        known = self._keys.get(key, {})
        if any(self._items.get(work_id) is item for work_id, item in known.items()):
            if tuple(known) != work_ids:
                self._violate(
                    "key_twice", f"idempotency key {key[1]} of {key[0]} added {tuple(known)} and later {work_ids}"
                )
            return
        retired = [work_id for work_id in work_ids if work_id not in self._items]
        if retired:
            self._violate(
                "key_outlived",
                f"idempotency key {key[1]} of {key[0]} still returns {retired[0]}, although its items are retired",
            )
        self._keys[key] = {work_id: self._items[work_id] for work_id in work_ids}

    def _renewed(self, outcome: Done, log_ms: int, reclaimed: set[str]) -> None:
        """The leases that earlier commands of the entry have ``reclaimed`` are checked with its events."""
        for lease in outcome.value["leases"]:
            if lease["work_id"].lower() in reclaimed:
                continue
            item = self._items.get(lease["work_id"].lower())
            if lease["ok"] and not lease["cancel"]:
                if item is None or item.until_ms is None:
                    self._violate(
                        "renewed_without_lease", f"item {lease['work_id']} was renewed although it has no lease"
                    )
                    return
                item.until_ms = log_ms + item.lease_ms

    def _check_event(self, event: Event, lease_ms: dict[str, int], log_ms: int) -> None:
        kind = event.type
        if kind == "LEADER_ELECTED":
            self.elected += 1
            return
        if kind == "LOCK_EXPIRED":
            self._locks.expired(event, log_ms)
        name = event.data.get("work_id")
        if name is None:
            return
        work_id = str(name).lower()
        if kind == "WORK_ADDED":
            self.added += 1
            if work_id in self._items:
                self._violate("added_twice", f"item {name} was added in entry {event.index} but already existed")
            self._items[work_id] = TrackedItem()
            return
        item = self._items.get(work_id)
        if kind == "WORK_COPY_ENDED":
            if item is not None:  # A beaten run may outlive its item.
                item.copy = None
            return
        if item is None:
            self._violate("ghost", f"entry {event.index} reports {kind} for item {name}, which does not exist")
            return
        self._check_change(item, event, lease_ms.get(work_id, self._limits.lease_default_ms), log_ms)
        if kind in LEASE_EVENTS:
            item.has_expired = kind == "WORK_EXPIRED"

    def _check_change(self, item: TrackedItem, event: Event, lease_ms: int, log_ms: int) -> None:
        kind, name = event.type, event.data["work_id"]
        if kind == "WORK_CLAIMED":
            self._claimed(item, event, lease_ms, log_ms)
        elif kind == "WORK_RECLAIMED":
            self._reclaimed(item, event, log_ms)
        elif kind == "WORK_COPIED":
            self._copied(item, event, lease_ms, log_ms)
        elif kind == "WORK_COMPLETED":
            self._completed(item, event)
        elif kind == "WORK_EXPIRED":
            if item.until_ms is not None and log_ms < item.until_ms:
                self._violate(
                    "expired_early",
                    f"the lease on {name} expired at log time {log_ms} but was valid until {item.until_ms}",
                )
            item.until_ms = None
        elif kind in ENDING_EVENTS:
            item.until_ms = None
        elif kind == "WORK_RETRIED":
            if item.is_completed:
                self._violate("completed_undone", f"item {name} was completed and then retried in entry {event.index}")
        elif kind == "WORK_RETIRED":
            del self._items[name.lower()]

    def _claimed(self, item: TrackedItem, event: Event, lease_ms: int, log_ms: int) -> None:
        name, token = event.data["work_id"], event.data["token"]
        if token <= item.token:
            self._violate(
                "token_fell", f"the fencing token of {name} did not increase: {token} was granted after {item.token}"
            )
        if item.until_ms is not None and item.until_ms > log_ms:
            self._violate(
                "lease_overlap",
                f"{name} was granted with token {token} at log time {log_ms}, but the lease with token "
                f"{item.token} was valid until {item.until_ms}",
            )
        if item.is_completed:
            self._violate("claimed_after_end", f"{name} was granted with token {token} after it was completed")
        item.token, item.lease_ms, item.until_ms = token, lease_ms, log_ms + lease_ms
        if item.copy is not None:
            if item.copy.token != token:
                self._violate("lease_overlap", f"{name} was granted with token {token} while its copy was running")
            item.lease_ms = item.copy.lease_ms
            item.until_ms = item.copy.until_ms
            item.copy = None

    def _reclaimed(self, item: TrackedItem, event: Event, log_ms: int) -> None:
        name, token = event.data["work_id"], event.data["token"]
        if token != item.token or not item.has_expired or item.copy is not None:
            self._violate("stale_reclaim", f"{name} was reclaimed with token {token}, whose lease has not just expired")
        item.until_ms = log_ms + item.lease_ms

    def _copied(self, item: TrackedItem, event: Event, lease_ms: int, log_ms: int) -> None:
        name, token = event.data["work_id"], event.data["token"]
        if item.until_ms is None or item.copy is not None or token <= item.token:
            self._violate("stray_copy", f"{name} got a copy with token {token}, but has not exactly one older lease")
        item.copy = TrackedItem(token, lease_ms, log_ms + lease_ms)

    def _completed(self, item: TrackedItem, event: Event) -> None:
        # An item that was recorded as completed outside the queue was never claimed, so it has no token.
        name, token = event.data["work_id"], event.data.get("token", 0)
        self.completed += 1
        if item.is_completed:
            self._violate("completed_twice", f"{name} was completed again in entry {event.index} with token {token}")
        is_by_copy = item.copy is not None and item.copy.token == token and item.until_ms is not None
        if token != item.token and not is_by_copy:
            self._violate(
                "stale_completion", f"{name} was completed with token {token}, but its newest token is {item.token}"
            )
        item.is_completed, item.until_ms = True, None
