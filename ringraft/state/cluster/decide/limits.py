"""The cluster's limits: set by the first leader, and changed later by administrators."""

from __future__ import annotations

from dataclasses import fields, replace

from ringraft.state.cluster import commands as ops
from ringraft.state.cluster.decide.voter import try_again
from ringraft.state.cluster.records import ClusterTables, ConfiguredRecord
from ringraft.state.model import Done, Limits, Rejected, later_fields
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decision import Decision, EntryContext, RecordId, decides

LIMIT_MAX = 1 << 50
"""Upper bound of every limit, so that sums of a few stay below 2**53."""

ZERO_DISABLES = frozenset(
    {
        "archive_fold_after_ms",
        "archive_fold_earlier_after_ms",
        "archive_retention_ms",
        "opens_jobs_to_readers",
        "opens_model_imports",
        "preempt_margin",
        "reserves_model_imports",
    }
)
"""Limits for which 0 means disabled."""

CONFIGURED_SINCE = 5
"""The version that introduced ``ConfiguredRecord``."""


def changed_settings(tables: ClusterTables, at: EntryContext) -> dict[RecordId, ConfiguredRecord]:
    """The record that notes the index at which the limits or a mode changed."""
    return {("configured", ""): ConfiguredRecord(at.index)} if tables.version >= CONFIGURED_SINCE else {}


@decides(ops.Configure)
def configure(tables: ClusterTables, op: ops.Configure, at: EntryContext) -> Decision | Rejected:
    return _refused(op.limits) or Decision(Done({}), limits=op.limits, records=changed_settings(tables, at))


@decides(ops.ChangeLimits)
def change_limits(tables: ClusterTables, op: ops.ChangeLimits, at: EntryContext) -> Decision | Rejected:
    if not tables.is_configured:
        return try_again("the first leader has not set the limits yet")
    later = later_fields(Limits)
    known = {one.name for one in fields(Limits) if one.name not in later or later[one.name].version <= tables.version}
    if faults := [(f"/limits/{name}", "is not a known limit") for name, _ in op.changes if name not in known]:
        return Rejected("invalid_field", f"{faults[0][0][8:]} {faults[0][1]}", tuple(faults))
    changes = {name: value for name, value in op.changes if getattr(tables.limits, name) != value}
    limits = replace(tables.limits, **changes)
    if refused := _refused(limits):
        return refused
    events = (("LIMITS_CHANGED", {"limits": changes}),)
    answer = Done({"status": "set", "count": len(changes)})
    if not changes:
        return Decision(answer, key_lifetime=key_lifetime(tables, at))
    records = changed_settings(tables, at)
    return Decision(answer, events=events, limits=limits, records=records, key_lifetime=key_lifetime(tables, at))


def _refused(limits: Limits) -> Rejected | None:
    faults = []
    for one in fields(limits):
        value = getattr(limits, one.name)
        least = 0 if one.name in ZERO_DISABLES else 1
        if not least <= value <= LIMIT_MAX:
            faults.append((f"/limits/{one.name}", f"{value} is not from {least} to {LIMIT_MAX}"))
    if not limits.lease_min_ms <= limits.lease_default_ms <= limits.lease_max_ms:
        faults.append(("/limits/lease_default_ms", "must be between lease_min_ms and lease_max_ms"))
    if limits.lock_ttl_min_ms > limits.lock_ttl_max_ms:
        faults.append(("/limits/lock_ttl_min_ms", "must not exceed lock_ttl_max_ms"))
    return Rejected("invalid_field", f"{faults[0][0][8:]}: {faults[0][1]}", tuple(faults)) if faults else None
