"""Idempotency keys: storing a command's outcome and replaying it for a repeat."""

from __future__ import annotations

from ringraft.state.fields import pack_value, unpack
from ringraft.state.model import Done, Key, Outcome, Rejected
from ringraft.state.queue.decide import lock, time
from ringraft.state.queue.decision import Decision, EntryContext
from ringraft.state.queue.records import KeyRecord
from ringraft.state.queue.tables import QueueTables


def replay(tables: QueueTables, record: KeyRecord, key: Key, at: EntryContext) -> Outcome:
    """The outcome for a repeated command. A claim or lock request returns only the grants that are still held."""
    if record.body != key.body:
        message = f"the idempotency key {key.key} was used for another request: use a new one"
        return Rejected("idempotency_mismatch", message)
    if record.lock is not None:
        return lock.replay(tables, *record.lock, at)
    if not record.leases:
        return Done(unpack(record.answer, "the stored outcome"))
    held = [(name, token) for name, token in record.leases if time.is_leased_as(tables, name, token)]
    claimed = [tables.items[name].spec.work_id for name, _ in held]
    return Done({"claimed": claimed, "tokens": [token for _, token in held], "reasons": {}})


def key_record(decision: Decision, key: Key) -> KeyRecord:
    """The record to store under a command's idempotency key."""
    lifetime = decision.key_lifetime
    assert lifetime is not None
    assert isinstance(decision.outcome, Done)
    # A repeated claim or lock request is answered from the current grants, so its answer is not stored.
    answer = b"" if lifetime.leases or lifetime.lock else pack_value(decision.outcome.value)
    return KeyRecord(
        key.principal, key.key, key.body, answer, lifetime.until_log_ms, lifetime.births, lifetime.leases, lifetime.lock
    )
