"""Limits how often an item is released and starts again from the same point.

A release uses no attempt, so an item that outlasts each of its machines would otherwise run for ever. A stopped program
may store its checkpoint after its release, so each release compares the checkpoint with that of the one before.
"""

from __future__ import annotations

import hashlib
from dataclasses import replace

from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.decide.item import after_failed_attempt, requeued
from ringraft.state.queue.decide.retries import with_retries
from ringraft.state.queue.decision import EntryContext
from ringraft.state.queue.records import Item, Retries
from ringraft.state.queue.tables import QueueTables

RESTARTS_SINCE = 8
RESTARTS_MAX, LOST_MS_MIN = 10, 600_000
"""An item fails at this many releases in a row without progress, once their runs have taken this long in all."""
SHORT_RESTARTS_MAX = 100
"""The limit however short the runs were. A worker that cannot read its inputs releases an item within seconds."""
ADVICE = "let it save checkpoints, or give it machines that last longer, such as by slurm.time"


def resume_point(item: Item) -> bytes:
    """A hash of what the item's next attempt would resume from; empty if it would start from nothing."""
    stored = () if item.checkpoint is None else item.checkpoint.state_files
    named = item.progress if unpacked_map(item.progress).get("files") else None
    return hashlib.sha256(b"".join(stored) + (named or b"")).digest()[:8] if stored or named else b""


def restarts_of(item: Item) -> int:
    """The releases of the running item since it last made progress."""
    known = item.spec.retries
    return known.restarts if known is not None and known.restarts and known.resume_point == resume_point(item) else 0


def _counted(item: Item, log_ms: int) -> Retries:
    """The item's record after a release of its running attempt."""
    known, point = item.spec.retries or Retries(), resume_point(item)
    assert item.grant is not None and item.grant.started_log_ms is not None
    if point != known.resume_point:
        return replace(known, restarts=0, lost_ms=0, resume_point=point)
    return replace(known, restarts=known.restarts + 1, lost_ms=known.lost_ms + log_ms - item.grant.started_log_ms)


def limit_of(item: Item) -> int:
    """The number of releases without progress at which the item fails, if its runs stay as long as they were."""
    known = item.spec.retries or Retries()
    needed = -(-LOST_MS_MIN * known.restarts // known.lost_ms) if known.lost_ms else SHORT_RESTARTS_MAX
    return min(SHORT_RESTARTS_MAX, max(RESTARTS_MAX, needed))


def has_restarts_left(item: Item) -> bool:
    """Whether a release cannot be the running item's last."""
    return restarts_of(item) + 1 < RESTARTS_MAX


def may_restart(item: Item) -> bool:
    """Whether the leader may stop the item for other work. ``max_attempts`` 1 means at most once."""
    return item.spec.new.max_attempts > 1 and has_restarts_left(item)


def released(tables: QueueTables, item: Item, at: EntryContext, outcome: str, reason: str | None = None) -> Item:
    """End a lease without using an attempt. The item is PENDING again, or FAILED at the limit."""
    grant = item.grant
    assert grant is not None
    if tables.version < RESTARTS_SINCE or grant.started_log_ms is None:
        return requeued(item, at, tables.limits, outcome, reason)
    item = with_retries(item, count := _counted(item, at.log_ms))
    if count.restarts < limit_of(item):
        return requeued(item, at, tables.limits, outcome, reason)
    why = f"it was released {count.restarts} times in a row without a new checkpoint, which is the limit; {ADVICE}"
    failed = after_failed_attempt(item, at, tables.limits, outcome, reason=why, is_last=True, is_free=True)
    assert failed.end is not None
    # A repeat of the release gets the first answer.
    return failed._replace(end=failed.end._replace(verb="release", token=grant.token))
