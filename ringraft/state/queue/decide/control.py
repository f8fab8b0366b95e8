"""Queue controls: priorities, weights and paused work types.

Pausing a type only stops new grants. Revoking its leases would discard hours of running work.
"""

from __future__ import annotations

from ringraft.bounds import WEIGHT_DEFAULT, WEIGHT_MAX, WEIGHTS_MAX
from ringraft.state.model import Done, Rejected, WorkState
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide.cancel import already_final, chosen_items, key_lifetime_if_changed
from ringraft.state.queue.decide.item import item_event_data
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, decides
from ringraft.state.queue.records import Item, KeyRecord, PausedRecord, WeightRecord
from ringraft.state.queue.tables import QueueTables

PRIORITY_MAX = 100


PAUSED_TYPES_MAX = 1024
"""The most work types that can be paused at once."""


@decides(ops.SetPriority)
def set_priority(tables: QueueTables, op: ops.SetPriority, at: EntryContext) -> Decision | Rejected:
    if not 0 <= op.priority <= PRIORITY_MAX:
        message = f"{op.priority} is not from 0 to {PRIORITY_MAX}"
        return Rejected("invalid_field", f"priority {message}", (("/priority", message),))
    chosen = chosen_items(tables, op)
    if isinstance(chosen, Rejected):
        return chosen
    if op.work_id is not None:
        if chosen[0].is_final:
            return already_final(chosen[0])
        if chosen[0].is_leased:
            message = f"{op.work_id} is {chosen[0].state.value}; only a PENDING or BLOCKED item can change priority"
            return Rejected("wrong_state", message, members={"state": chosen[0].state.value})
    items: dict[str, Item | None] = {}
    events: list[PendingEvent] = []
    for item in chosen:
        if item.state in (WorkState.PENDING, WorkState.BLOCKED) and item.priority != op.priority:
            override = None if op.priority == item.spec.new.priority else op.priority
            items[item.spec.id] = item._replace(set_priority=override)
            events.append(("WORK_PRIORITY_CHANGED", item_event_data(item.spec) | {"priority": op.priority}))
    count = len(items)
    return Decision(
        Done({"status": "set", "count": count}), items, events, key_lifetime=key_lifetime_if_changed(tables, at, count)
    )


@decides(ops.PauseType)
def pause_type(tables: QueueTables, op: ops.PauseType, at: EntryContext) -> Decision | Rejected:
    answer = Done({"status": "paused", "work_type": op.work_type})
    known = tables.paused.get(op.work_type)
    if known is not None and (op.why or not known.why):
        return Decision(answer, key_lifetime=key_lifetime(tables, at))
    if known is None and len(tables.paused) >= PAUSED_TYPES_MAX:
        message = f"{PAUSED_TYPES_MAX} work types are paused, which is the limit: resume one first"
        return Rejected("conflict", message)
    record = PausedRecord(op.work_type, at.wall_ms, op.why)
    events = (("WORK_TYPE_PAUSED", {"work_type": op.work_type} | ({"why": op.why} if op.why else {})),)
    return Decision(
        answer, events=events, records={("paused", op.work_type): record}, key_lifetime=key_lifetime(tables, at)
    )


@decides(ops.ResumeType)
def resume_type(tables: QueueTables, op: ops.ResumeType, at: EntryContext) -> Decision | Rejected:
    answer = Done({"status": "resumed", "work_type": op.work_type})
    known = tables.paused.get(op.work_type)
    if known is None or (op.is_automatic and not known.why):
        return Decision(answer, key_lifetime=key_lifetime(tables, at))
    if known.why and not op.is_automatic:
        return Rejected("conflict", f"{op.work_type} is paused because {known.why}; it resumes once that has ended")
    events = (("WORK_TYPE_RESUMED", {"work_type": op.work_type}),)
    return Decision(
        answer, events=events, records={("paused", op.work_type): None}, key_lifetime=key_lifetime(tables, at)
    )


@decides(ops.SetWeights)
def set_weights(tables: QueueTables, op: ops.SetWeights, at: EntryContext) -> Decision | Rejected:
    faults = []
    given: dict[tuple[str, str], WeightRecord | None] = {}
    for of, field, pairs in (("type", "types", op.types), ("config", "configs", op.configs)):
        for name, weight in pairs:
            if weight is not None and not 1 <= weight <= WEIGHT_MAX:
                faults.append((f"/{field}/{name}", f"{weight} is not from 1 to {WEIGHT_MAX}"))
            is_usual = weight is None or weight == WEIGHT_DEFAULT
            given[of, name] = None if is_usual or weight is None else WeightRecord(of, name, weight)
    if faults:
        return Rejected("invalid_field", f"the weight {faults[0][1]}", tuple(faults))
    changed = {key: record for key, record in given.items() if tables.weights.get(key) != record}
    if (
        len((tables.weights.keys() | changed.keys()) - {key for key, one in changed.items() if one is None})
        > WEIGHTS_MAX
    ):
        return Rejected("conflict", f"there would be more than {WEIGHTS_MAX} weights: set some to null first")
    weights = [(key, WEIGHT_DEFAULT if one is None else one.weight) for key, one in changed.items()]
    data = {"weights": [{"of": of, "name": name, "weight": weight} for (of, name), weight in weights]}
    events = (("WORK_WEIGHTS_CHANGED", data),) if changed else ()
    answer = Done({"status": "set", "count": len(changed)})
    records = {("weight", key): one for key, one in changed.items()}
    return Decision(answer, events=events, records=records, key_lifetime=key_lifetime(tables, at))


def key_lifetime(tables: QueueTables, at: EntryContext) -> KeyRecord:
    """The idempotency record of a control command. It stops a late repeat from undoing a newer command."""
    return KeyRecord("", "", b"", b"", until_log_ms=at.log_ms + tables.limits.retention_ms)
