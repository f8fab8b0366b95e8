"""Taking a worker out of service for a work type when what fails there succeeds elsewhere.

Failures alone prove nothing, because a bug fails everywhere. The proof is another worker's completion of an item that
failed on this one, or of an item of the same campaign. Any completion on the worker itself clears its record. After a
pause the worker gets one item on trial, and the pause doubles if that fails too.

Work that has changed in between is not the same work. So a proof needs the same code, parameters and opponent as the
failure, and a campaign's failures are forgotten when its owner changes or resumes it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Container, Iterable
from dataclasses import replace
from typing import Any

import msgpack

from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.decide import retries
from ringraft.state.queue.decide.item import after_failed_attempt
from ringraft.state.queue.decision import EntryContext, PendingEvent, RecordId
from ringraft.state.queue.records import Item, WorkerFaultRecord, needs_code
from ringraft.state.queue.scheduling.policy import able_workers
from ringraft.state.queue.scheduling.suspension import FAILURES_MIN, explanation, suspension_of
from ringraft.state.queue.tables import QueueTables

PROOFS_MIN = 2
"""The completions elsewhere that take a suspect worker out of service."""
ITEMS_MAX = 64
"""The failed items that a record lists. Earlier ones get their attempts back when they next fail."""
WORKER_FAULTS_MAX = 4096
"""The most (worker, work type) pairs with a record. Failures of further ones are not counted."""
PAUSE_FIRST_MS, PAUSE_MS_MAX = 300_000, 3_600_000
ERROR_CHARS_MAX = 200
REVISIONS_SINCE = 8
REVISION_BYTES = 4
SETUPS_SINCE = 10
OPPONENTS_SINCE = 11
ONE_SETUP_MS = 60_000
"""The items that cannot start on a worker within this time are one failure. All that wait for a setup fail with it."""


class Effects:
    """Collects what the end of an attempt changes in workers' records and in other items."""

    def __init__(self, tables: QueueTables, at: EntryContext) -> None:
        self._tables = tables
        self._at = at
        self.items: dict[str, Item | None] = {}
        self.records: dict[RecordId, Any] = {}
        self.events: list[PendingEvent] = []

    def fail(
        self, item: Item, node_id: str | None, outcome: str, reason: str, *, is_last: bool = False, verb: str = ""
    ) -> Item:
        """End an attempt that failed or timed out on ``node_id``, which is None if no single worker is to blame."""
        tables, at, name = self._tables, self._at, (node_id or "").lower()
        is_known = tables.version >= retries.RETRIES_SINCE and name in tables.nodes
        is_free = False
        if is_known:
            has_others = any(other != name for other in able_workers(tables, item.spec.shape))
            self._count(item, name, reason, has_others=has_others)
            if has_others:
                item = retries.given_back(item, lambda other: self._is_suspended(other, item.spec.shape.work_type))
                is_free = (
                    not is_last and self._is_suspended(name, item.spec.shape.work_type) and retries.may_get_back(item)
                )
            item = retries.with_failure(item, name, at, is_free=is_free)
        after = after_failed_attempt(
            item, at, tables.limits, outcome, reason=reason, is_last=is_last, is_delayed=True, verb=verb,
            is_free=is_free,
        )  # fmt: skip
        self.items[item.spec.id] = after = retries.avoiding(tables, after, at) if is_known else after
        return after

    def _is_suspended(self, name: str, work_type: str) -> bool:
        record = self.records.get(("worker_fault", (name, work_type))) or suspension_of(self._tables, name, work_type)
        return record is not None and record.suspensions > 0

    def _count(self, item: Item, name: str, error: str, *, has_others: bool) -> None:
        tables, at, spec = self._tables, self._at, item.spec
        before = tables.worker_faults.get((name, spec.shape.work_type))
        if before is None:
            if len(tables.worker_faults) >= WORKER_FAULTS_MAX:
                return
            before = WorkerFaultRecord(tables.nodes[name].node_id, spec.shape.work_type, at.index, at.log_ms)
        listed = [one for one in before.items if one[0] != spec.id]
        items = (*listed, (spec.id, spec.campaign.name if spec.campaign else ""))[-ITEMS_MAX:]
        excerpt = " ".join(error.split())[:ERROR_CHARS_MAX]
        record = replace(before, items=items, failures=before.failures + 1, error=excerpt, last_log_ms=at.log_ms)
        if tables.version >= REVISIONS_SINCE:
            revisions = dict(before.revisions) | {spec.id: _revision(tables, item)}
            record = replace(record, revisions=tuple((one, revisions[one]) for one, _ in items if revisions.get(one)))
        if tables.version >= SETUPS_SINCE and _failed_in_setup(item):
            if record.setup_log_ms is not None and at.log_ms - record.setup_log_ms < ONE_SETUP_MS:
                record = replace(record, shared_failures=record.shared_failures + 1)
            else:
                record = replace(record, setup_log_ms=at.log_ms)
        self._put(record)
        if has_others and _is_proven(record) and at.log_ms >= record.until_log_ms:
            self._suspend(record)

    def complete(self, done: Item) -> None:
        """Clear the records of the item's workers, and count its completion against the workers that failed at it."""
        tables, spec = self._tables, done.spec
        assert done.grant is not None
        work_type, campaign = spec.shape.work_type, spec.campaign.name if spec.campaign else None
        own = [one.node_id.lower() for one in done.members] or [done.grant.node_id.lower()]
        self.clear((name, work_type) for name in own)
        failed_at = {name: index for name, index, _ in spec.retries.failures} if spec.retries else {}
        names = failed_at if campaign is None else [key[0] for key in tables.worker_faults if key[1] == work_type]
        revision = _revision(tables, done) if names else b""
        for name in sorted(names):
            record = tables.worker_faults.get((name, work_type))
            if record is None or record.suspensions or name in own:
                continue
            changed = {one for one, failed in record.revisions if failed != revision}
            is_same = failed_at.get(name, -1) >= record.first_index and spec.id not in changed
            if not is_same and sum(of == campaign and one not in changed for one, of in record.items) < FAILURES_MIN:
                continue
            self._put(record := replace(record, proofs=min(PROOFS_MIN, record.proofs + 1)))
            # After an outage every worker has failures. One that is at work again is judged by how that work ends.
            if _is_proven(record) and (name, work_type) not in tables.indexes.held_types:
                self._suspend(record)
        self.items[spec.id] = retries.given_back(done, lambda name: self._is_suspended(name, work_type))

    def _put(self, record: WorkerFaultRecord) -> None:
        self.records["worker_fault", (record.node_id.lower(), record.work_type)] = record

    def _suspend(self, record: WorkerFaultRecord) -> None:
        at, name = self._at, record.node_id.lower()
        pause_ms = min(PAUSE_MS_MAX, PAUSE_FIRST_MS << min(record.suspensions, 16))
        record = replace(
            record,
            suspensions=record.suspensions + 1,
            since_wall_ms=record.since_wall_ms if record.suspensions else at.wall_ms,
            until_log_ms=at.log_ms + pause_ms,
            until_wall_ms=at.wall_ms + pause_ms,
        )
        self._put(record)
        for work_id, _ in record.items:
            item = self.items.get(work_id) or self._tables.items.get(work_id)
            if item is not None and not item.is_final and item.spec.shape.work_type == record.work_type:
                self.items[work_id] = retries.given_back(item, name.__eq__)
        reason = f"{explanation(record)}: {record.error}"
        data = {"node_id": record.node_id, "work_type": record.work_type, "reason": reason}
        self.events.append(("NODE_OUT_OF_SERVICE", data | {"pause_s": pause_ms // 1000}))

    def clear(self, keys: Iterable[tuple[str, str]]) -> None:
        """Forget the failures of these (lower-case node id, work type) pairs, which puts them back in service."""
        for key in keys:
            if (record := self._tables.worker_faults.get(key)) is not None:
                self.records["worker_fault", key] = None
                if record.suspensions:
                    self.events.append(("NODE_IN_SERVICE", {"node_id": record.node_id, "work_type": record.work_type}))


def _is_proven(record: WorkerFaultRecord) -> bool:
    return min(len(record.items), record.separate_failures) >= FAILURES_MIN and record.proofs >= PROOFS_MIN


def _failed_in_setup(item: Item) -> bool:
    """Whether an item with uploaded code has failed before its start."""
    new = item.spec.new
    has_code = new.game is not None or needs_code(new.requirements)
    return has_code and item.grant is not None and item.grant.started_log_ms is None


def _revision(tables: QueueTables, item: Item) -> bytes:
    """A checksum of the code, the parameters and the opponent of a registered game's item; empty for any other item."""
    new = item.spec.new
    if new.game is None:
        return b""
    config = unpacked_map(new.config)
    inputs = new.game[2] + msgpack.packb(config.get("params"))
    if tables.version >= OPPONENTS_SINCE and config.get("opponent") not in (None, config.get("model")):
        inputs += msgpack.packb(config["opponent"])
    return hashlib.sha256(inputs).digest()[:REVISION_BYTES]


def after_repair(tables: QueueTables, campaigns: Container[str]) -> dict[RecordId, None]:
    """Forget the failures at these campaigns (lower-case ids), except those that took a worker out of service."""
    records = sorted(tables.worker_faults.items()) if tables.version >= REVISIONS_SINCE else ()
    return {
        ("worker_fault", key): None
        for key, record in records
        if not record.suspensions and any(of in campaigns for _, of in record.items)
    }


def keys_of(tables: QueueTables, name: str) -> list[tuple[str, str]]:
    """The keys of the records of a worker (lower-case id)."""
    return sorted(key for key in tables.worker_faults if key[0] == name)


def after_restart(tables: QueueTables, name: str, at: EntryContext) -> dict[RecordId, WorkerFaultRecord]:
    """Begin a restarted worker's trial at once, because it may have been repaired."""
    return {
        ("worker_fault", key): replace(record, until_log_ms=at.log_ms, until_wall_ms=at.wall_ms)
        for key in keys_of(tables, name)
        if (record := tables.worker_faults[key]).until_log_ms > at.log_ms
    }
