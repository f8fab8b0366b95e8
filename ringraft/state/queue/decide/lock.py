"""Named locks with a TTL and a fencing token.

A lock that is not held has no record. Tokens are derived from the log index, so they increase without a counter. The
resource that a lock protects must reject any token below the highest that it has seen.
"""

from __future__ import annotations

from heapq import nsmallest

from ringraft.state.model import TOKENS_PER_ENTRY, Done, Rejected
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, decides
from ringraft.state.queue.records import KeyRecord, LockRecord
from ringraft.state.queue.tables import QueueTables

FLEET_LOCK = "ringraft-fleet"
"""The lock of ``ringraft fleet``. Only admins may take it, and no number of other locks keeps them from it."""
RESERVED_SINCE = 10


@decides(ops.LockRequest)
def request(tables: QueueTables, op: ops.LockRequest, at: EntryContext) -> Decision | Rejected:
    fault = _ttl_fault(tables, op.ttl_ms)
    if fault is not None:
        return fault
    held = tables.locks.get(op.name)
    if held is not None:
        return _replay_by_lease_id(tables, held, op, at)
    limit = tables.limits.locks_max
    is_reserved = op.name == FLEET_LOCK and tables.version >= RESERVED_SINCE
    if len(tables.locks) >= limit and not is_reserved:
        return Rejected(
            "queue_full", f"the limit of {limit} locks (locks_max) is reached: wait until some are released"
        )
    if at.grants >= TOKENS_PER_ENTRY:
        message = "the requests batched into this log entry used all of its fencing tokens: send this request again"
        return Rejected("queue_full", message)
    token = at.index * TOKENS_PER_ENTRY + at.grants
    lock = LockRecord(op.name, op.holder, token, op.ttl_ms, at.log_ms + op.ttl_ms, op.lease_id, at.wall_ms)
    events = (_event("LOCK_GRANTED", lock),)
    return Decision(
        _granted(lock, at),
        events=events,
        locks={op.name: lock},
        grants=1,
        key_lifetime=_key(tables, at, op.name, token),
    )


def _key(tables: QueueTables, at: EntryContext, name: str = "", token: int = 0) -> KeyRecord:
    """The idempotency record of a lock command. It lasts for the grace period, and longer while the lock is held."""
    lock = (name, token) if name else None
    return KeyRecord("", "", b"", b"", until_log_ms=at.log_ms + tables.limits.key_grace_ms, lock=lock)


def _replay_by_lease_id(
    tables: QueueTables, held: LockRecord, op: ops.LockRequest, at: EntryContext
) -> Decision | Rejected:
    """Return the existing grant if the request has its ``lease_id`` and holder; otherwise reject the request."""
    if op.lease_id is None or (op.lease_id, op.holder) != (held.lease_id, held.holder):
        return _held(held, at)
    if op.ttl_ms != held.ttl_ms:
        message = (
            f"lease_id {op.lease_id} was granted for {held.ttl_ms / 1000} s, not {op.ttl_ms / 1000} s: "
            "renew it to change its TTL"
        )
        return Rejected("idempotency_mismatch", message)
    return Decision(_granted(held, at), key_lifetime=_key(tables, at, held.name, held.token))


def replay(tables: QueueTables, name: str, token: int, at: EntryContext) -> Done | Rejected:
    """The outcome for a repeat of the request that was granted ``token``.

    A repeat never gets a new grant: a forwarded request that arrives twice must not leave an orphaned lock.
    """
    held = tables.locks.get(name)
    if held is None or held.token != token:
        message = f"the lock {name} acquired with this idempotency key is no longer held: request it with a new key"
        return Rejected("conflict", message)
    return _granted(held, at)


@decides(ops.LockRenew)
def renew(tables: QueueTables, op: ops.LockRenew, at: EntryContext) -> Decision | Rejected:
    lock = _own(tables, op, at)
    if isinstance(lock, Rejected):
        return lock
    ttl_ms = lock.ttl_ms if op.ttl_ms is None else op.ttl_ms
    fault = _ttl_fault(tables, ttl_ms)
    if fault is not None:
        return fault
    renewed = LockRecord(
        lock.name, lock.holder, lock.token, lock.ttl_ms, at.log_ms + ttl_ms, lock.lease_id, lock.granted_wall_ms
    )
    return Decision(_granted(renewed, at), locks={lock.name: renewed})


@decides(ops.LockRelease)
def release(tables: QueueTables, op: ops.LockRelease, at: EntryContext) -> Decision | Rejected:
    if op.name not in tables.locks and 0 < op.token < at.index * TOKENS_PER_ENTRY:
        # Already released or expired. A repeat whose first answer was lost must not get an error.
        return Decision(_released(op.name, op.holder, op.token), key_lifetime=_key(tables, at))
    lock = _own(tables, op, at)
    if isinstance(lock, Rejected):
        return lock
    done = _released(lock.name, lock.holder, lock.token)
    events = (_event("LOCK_RELEASED", lock),)
    return Decision(done, events=events, locks={lock.name: None}, key_lifetime=_key(tables, at))


def due(tables: QueueTables, name: str, at: EntryContext) -> Decision:
    """Expire a lock."""
    return Decision(Done({}), events=(_event("LOCK_EXPIRED", tables.locks[name]),), locks={name: None})


def page(tables: QueueTables, cursor: str | None, limit: int) -> tuple[list[LockRecord], str | None]:
    """A page of locks by name, and the next cursor. Scans all locks, which ``locks_max`` bounds."""
    names = nsmallest(limit + 1, (name for name in tables.locks if cursor is None or name > cursor))
    following = names[limit - 1] if len(names) > limit else None
    return [tables.locks[name] for name in names[:limit]], following


def _own(tables: QueueTables, op: ops.LockRenew | ops.LockRelease, at: EntryContext) -> LockRecord | Rejected:
    """The lock, if its token, holder and ``lease_id`` match those in ``op``."""
    lock = tables.locks.get(op.name)
    if lock is None or lock.token != op.token:
        by = "nobody holds it now" if lock is None else f"{lock.holder} holds it with token {lock.token}"
        return Rejected("stale_token", f"{op.name} is not held with token {op.token}; {by}")
    if op.holder not in (None, lock.holder) or op.lease_id not in (None, lock.lease_id):
        return _held(lock, at)
    return lock


def _granted(lock: LockRecord, at: EntryContext) -> Done:
    left_ms = max(0, lock.expires_log_ms - at.log_ms)
    return Done(
        {"granted": True, "name": lock.name, "holder": lock.holder, "token": lock.token, "expires_in_ms": left_ms}
    )


def _released(name: str, holder: str | None, token: int) -> Done:
    return Done({"status": "released", "name": name, "holder": holder, "token": token, "expires_in_ms": 0})


def _held(lock: LockRecord, at: EntryContext) -> Rejected:
    left_s = max(0, lock.expires_log_ms - at.log_ms) / 1000
    message = f"{lock.holder} holds {lock.name} for {left_s} s more unless it renews: try again then"
    return Rejected("lease_held", message, members={"name": lock.name, "holder": lock.holder, "expires_in_s": left_s})


def _ttl_fault(tables: QueueTables, ttl_ms: int) -> Rejected | None:
    limits = tables.limits
    if limits.lock_ttl_min_ms <= ttl_ms <= limits.lock_ttl_max_ms:
        return None
    message = f"{ttl_ms / 1000} s is not from {limits.lock_ttl_min_ms / 1000} to {limits.lock_ttl_max_ms / 1000} s"
    return Rejected("invalid_field", message, (("/ttl_s", message),))


def _event(kind: str, lock: LockRecord) -> PendingEvent:
    return kind, {"name": lock.name, "holder": lock.holder, "token": lock.token}
