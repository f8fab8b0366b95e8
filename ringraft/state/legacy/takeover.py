"""Version 8: a worker with a free slot starts a loop's item again, because its holder is slower.

A takeover is a preemption and a grant in one entry. The item gets a higher fencing token, so only the second run can
complete it, and the first is stopped at its next renewal. It uses no attempt. No item is ever withheld from a slow
worker, so nothing waits for a fast one that does not claim. ``races`` decides who is slower.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from ringraft.state.legacy import races
from ringraft.state.legacy.gangs import withdraw
from ringraft.state.model import ASSIGNED, TOKENS_PER_ENTRY, Done
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide.item import lease_event_data, requeued
from ringraft.state.queue.decide.reservations import PREEMPTED
from ringraft.state.queue.decide.retries import with_retries
from ringraft.state.queue.decide.workers import postpone_expiry
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, RecordId
from ringraft.state.queue.records import Grant, Item, KeyRecord, Retries, ShapeKey
from ringraft.state.queue.scheduling.policy import FreeCapacity, has_room, is_quarantined, limit_of
from ringraft.state.training.campaign_workers import is_awaited
from ringraft.state.training.records import TrainingTables

TAKEOVERS_SINCE = 8
TAKEOVERS_MAX = 8
"""How often one item may be taken over, so that it ends even if the measured speeds are wrong."""


def candidates(tables: TrainingTables, op: ops.Claim, spare: FreeCapacity, log_ms: int) -> list[Item]:
    """The items that the claiming node may take over at this time, the most urgent first."""
    ranked: list[tuple[int, int, Item]] = []
    name = spare.node_id
    for (shape, group, _), held in tables.indexes.loop_leases.items() if tables.version >= TAKEOVERS_SINCE else ():
        if op.work_types is not None and shape.work_type not in op.work_types:
            continue
        waiting = tables.indexes.shapes[shape].ready.top()
        if waiting is not None and tables.items[waiting[-1]].spec.new.group == group:
            continue  # These are not the last items of their round.
        if _may_run(tables, shape, spare) and is_awaited(tables, tables.items[next(iter(held))], op.work_types, spare):
            outrun = races.outrun(tables, (tables.items[work_id] for work_id in held), name, log_ms)
            ranked += [(-urgency, item.spec.seq, item) for urgency, item in outrun if _may_move(item, name)]
    return [item for _, _, item in sorted(ranked, key=lambda one: one[:2])]


def _may_run(tables: TrainingTables, shape: ShapeKey, spare: FreeCapacity) -> bool:
    """Whether the node can start such an item now. One whose last such item failed must not take it from another."""
    work_type, name = shape.work_type, spare.node_id
    if work_type in tables.paused or is_quarantined(tables, shape) or (name, work_type) in tables.worker_faults:
        return False
    return spare.refuses(shape) is None and has_room(tables, name, work_type) and spare.has_resources(shape)


def _may_move(item: Item, name: str) -> bool:
    """``max_attempts`` 1 means at most once."""
    new = item.spec.new
    if new.max_attempts < 2 or (item.spec.retries or Retries()).takeovers >= TAKEOVERS_MAX:
        return False
    has_failed = item.spec.retries is not None and any(one[0] == name for one in item.spec.retries.failures)
    return not has_failed and name not in new.avoided_nodes


def take_over(
    tables: TrainingTables, op: ops.Claim, spare: FreeCapacity, count: int, lease_ms: int, at: EntryContext
) -> Decision | None:
    """Grant up to ``count`` items that slower nodes hold; None if there are none."""
    items: dict[str, Item | None] = {}
    events: list[PendingEvent] = []
    records: dict[RecordId, object] = {}
    claimed: list[str] = []
    tokens: list[int] = []
    name, taken = spare.node_id, Counter[str]()
    for item in candidates(tables, op, spare, at.log_ms):
        shape, limit = item.spec.shape, limit_of(tables, name, item.spec.shape.work_type)
        is_full = (
            limit is not None
            and tables.indexes.held_types.get((name, shape.work_type), 0) + taken[shape.work_type] >= limit
        )
        if len(items) >= count or is_full or not spare.has_resources(shape):
            continue
        assert item.grant is not None
        token = at.index * TOKENS_PER_ENTRY + at.grants + len(items)
        grant = Grant(op.node_id, token, lease_ms, at.log_ms + lease_ms, at.wall_ms + lease_ms)
        items[item.spec.id] = _moved(tables, item, grant, spare.take(shape, token), at)
        lost = lease_event_data(item.spec, item.grant) | {"reason": PREEMPTED, "taken_over_by": op.node_id}
        events += [("WORK_RELEASED", lost), ("WORK_CLAIMED", lease_event_data(item.spec, grant))]
        records |= races.after_takeover(tables, item, name, at)
        taken[shape.work_type] += 1
        claimed.append(item.spec.work_id)
        tokens.append(token)
    if not items:
        return None
    leases = tuple(zip(items, tokens, strict=True))
    return Decision(
        Done({"claimed": claimed, "tokens": tokens, "reasons": {}}),
        items,
        events,
        nodes=postpone_expiry(tables, name, at),
        grants=len(items),
        records={**records, **withdraw(tables, name)},
        key_lifetime=KeyRecord("", "", b"", b"", until_log_ms=at.log_ms + tables.limits.key_grace_ms, leases=leases),
    )


def _moved(tables: TrainingTables, item: Item, grant: Grant, shared_gpus: tuple[int, ...], at: EntryContext) -> Item:
    """The item with its new lease. Its spec changes too, so the indexes drop the old lease and add the new one."""
    back = requeued(item, at, tables.limits, PREEMPTED, f"taken over by {grant.node_id}, which should finish it sooner")
    known = back.spec.retries or Retries()
    back = tables.bound_late(with_retries(back, replace(known, takeovers=known.takeovers + 1)))
    lease = {"grant": grant, "shared_gpus": shared_gpus, "exited_token": None, "wait": None, "wake_wall_ms": None}
    return back._replace(state=ASSIGNED, **lease)
