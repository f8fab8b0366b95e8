"""Completing and failing an attempt, and recording work that was done elsewhere."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from msgspec import structs

from ringraft.state.model import COMPLETED, PENDING, Done, Limits, Rejected, WorkState
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide import copies, gang_files
from ringraft.state.queue.decide.add import Fault, NewItems, refusal
from ringraft.state.queue.decide.checkpoint import SAVED_MEMBERS_SINCE, with_gang_delay
from ringraft.state.queue.decide.failing_workers import Effects
from ringraft.state.queue.decide.gang import renewed
from ringraft.state.queue.decide.item import (
    check_token,
    failed_event,
    history_with,
    item_event_data,
    lease_event_data,
    wrong_state,
)
from ringraft.state.queue.decide.quarantine import after_failure, after_success
from ringraft.state.queue.decide.reservations import PREEMPTED
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, RecordId, decides
from ringraft.state.queue.questions import CompletionChanges, CompletionHook
from ringraft.state.queue.records import End, Grant, Item, member_with
from ringraft.state.queue.tables import QueueTables

ADDED_BY_SINCE = 8
_NO_CHANGES = CompletionChanges({}, (), ())


@decides(ops.Complete)
def complete(tables: QueueTables, op: ops.Complete, at: EntryContext) -> Decision | Rejected:
    if tables.copies and (copy := tables.copy_with(op.work_id, op.token, op.holder)) is not None and copy.is_beaten:
        return copies.finish_beaten(tables, copy, at)
    item = check_token(tables, op.work_id, op.token, op.holder, "complete")
    if isinstance(item, Rejected):
        return item
    grant, end = item.grant, item.end
    assert grant is not None
    if end is not None:
        return Decision(_completed(end))
    if not may_finish(item) and not (item.state is PENDING and grant.verdict == PREEMPTED):
        return wrong_state(item, "the result is no longer wanted: claim again")
    if tables.distrusts and grant.node_id.lower() in tables.distrusts:
        return wrong_state(item, f"{grant.node_id} is banned, so its late result is not wanted")
    if item.members and op.token != grant.token:
        return _complete_member(tables, item, op, at)
    if item.members and (ranks := gang_files.awaited_ranks(item, tables.version)):
        return wrong_state(item, f"rank {ranks[0]} has not completed, so the job lacks its files")
    faults = payload_faults(op, tables.limits)
    hook = tables.completion_hook(item, op)
    if hook is not None and hook.then is not None:
        op = replace(op, then=hook.then)
    if hook is not None and hook.is_planned:
        op = hook.with_origins(op)
    planned: NewItems | None = None
    if op.spawn or op.then is not None:
        planned = NewItems(tables, at, item.spec.work_id, item, added_by=_authors(tables, grant, hook))
        fault = plan_follow_ups(tables, op, planned, faults)
        if fault is not None:
            return fault
    elif faults:
        return refusal(faults)
    names = [answer["work_id"] for answer in planned.answers] if planned else []
    then = names.pop() if op.then is not None else None
    retire_log_ms = at.log_ms + tables.limits.retention_ms
    artifacts, members = op.artifacts, item.members
    if members:
        artifacts = gang_files.merged(artifacts, members, tables.version)
        members = tuple(member._replace(artifacts=None) for member in members)
    end = End(at.wall_ms, retire_log_ms, "complete", op.token, op.result, artifacts, tuple(names), then)
    grant = structs.replace(grant, verdict="completed", verdict_wall_ms=None)
    history = history_with(item, at, tables.limits, "completed")
    done = Item(
        item.spec, COMPLETED, item.attempt, None, None, grant, item.progress, None, history, end, item.set_priority,
        members,
    )  # fmt: skip
    events: list[PendingEvent] = [("WORK_COMPLETED", lease_event_data(item.spec, grant))]
    items: dict[str, Item | None] = {item.spec.id: done}
    if planned is None and hook is None and not (tables.faults or tables.worker_faults):
        return Decision(_completed(end), items, events)
    changes = _NO_CHANGES if hook is None else hook.decide(end, at)
    if isinstance(changes, Rejected):
        return changes
    records: dict[RecordId, Any] = {**after_success(tables, item), **changes.records}
    events += changes.first_events
    if tables.worker_faults:
        effects = Effects(tables, at)
        effects.complete(done)
        items, records, events = effects.items, records | effects.records, events + effects.events
    events += changes.last_events
    if planned is None:
        return Decision(_completed(end), items, events, records=records)
    items |= planned.items
    return Decision(_completed(end), items, events + planned.events, added=len(planned.items), records=records)


def _authors(tables: QueueTables, grant: Grant, hook: CompletionHook | None) -> tuple[str, str]:
    """The worker that chose a completion's ``spawn``, and its ``then``. Each is empty if the cluster chose."""
    if tables.version < ADDED_BY_SINCE or (hook is not None and hook.is_planned):
        return "", ""
    name = grant.node_id.lower()
    return name, name if hook is None or hook.then is None else ""


def _complete_member(tables: QueueTables, item: Item, op: ops.Complete, at: EntryContext) -> Decision | Rejected:
    """Handle the completion of a gang member other than rank 0. The member's lease ends and the item continues."""
    if op.spawn or op.then is not None:
        message = f"only rank 0 of the gang of {op.work_id} can add items when it completes"
        return Rejected("conflict", message)
    answer = Done({"status": "completed", "spawned": [], "then": None})
    if not item.is_leased:
        return Decision(answer)
    done, _ = renewed(item, op.token, at, is_done=True)
    if tables.version >= gang_files.GANG_FILES_SINCE:
        if faults := payload_faults(op, tables.limits):
            return refusal(faults)
        done = gang_files.with_exit(done, op.token, op.artifacts)
    return Decision(answer, {item.spec.id: done})


def _completed(end: End) -> Done:
    return Done({"status": "completed", "spawned": list(end.spawned), "then": end.then})


@decides(ops.Record)
def record(tables: QueueTables, op: ops.Record, at: EntryContext) -> Decision | Rejected:
    """Validate an item whose work was done elsewhere, and add it as COMPLETED."""
    planned = NewItems(tables, at, parent=None, author=op.by)
    fault = planned.plan((op.item,), ("",))
    if fault is not None:
        return fault
    [answer] = planned.answers
    items: dict[str, Item | None] = {}
    events: list[PendingEvent] = []
    end = End(at.wall_ms, at.log_ms + tables.limits.retention_ms, "record")
    for item in planned.items.values():
        assert item is not None
        items[item.spec.id] = Item(item.spec, COMPLETED, end=end)
        events += [("WORK_ADDED", item_event_data(item.spec)), ("WORK_COMPLETED", item_event_data(item.spec))]
        answer |= {"state": str(COMPLETED), "warnings": []}
    return Decision(Done(answer), items, events, added=len(items), key_lifetime=planned.key_lifetime())


def may_finish(item: Item) -> bool:
    """Whether a result is accepted: the item is leased, or its lease expired and it has not been granted since."""
    if item.is_leased:
        return True
    return item.state is PENDING and item.grant is not None and item.grant.verdict == "expired"


def payload_faults(op: ops.Complete, limits: Limits) -> list[Fault]:
    """The size errors of a completion's result and artifacts."""
    limit = limits.payload_bytes_max
    if len(op.result or b"") <= limit and len(op.artifacts or b"") <= limit:
        return []
    return [
        ("too_large", f"/{name}", f"{name} has {len(payload)} bytes; at most {limit} (payload_bytes_max)")
        for name, payload in (("result", op.result), ("artifacts", op.artifacts))
        if payload is not None and len(payload) > limit
    ]


def plan_follow_ups(tables: QueueTables, op: ops.Complete, planned: NewItems, faults: list[Fault]) -> Rejected | None:
    """Prepare the items in ``spawn`` and ``then``. ``then`` also depends on all spawned items.

    ``faults`` are the errors in the rest of the request.
    """
    limit = tables.limits.batch_items_max
    if len(op.spawn) > limit:
        message = f"spawn has {len(op.spawn)} items; at most {limit} (batch_items_max)"
        return refusal([*faults, ("invalid_field", "/spawn", message)])
    return planned.plan(op.spawn, [f"/spawn/{number}" for number in range(len(op.spawn))], op.then, faults)


@decides(ops.Fail)
def fail(tables: QueueTables, op: ops.Fail, at: EntryContext) -> Decision | Rejected:
    if tables.copies and (copy := tables.copy_with(op.work_id, op.token, op.holder)) is not None:
        return copies.fail(tables, copy, op.error, at)
    item = check_token(tables, op.work_id, op.token, op.holder, "fail")
    if isinstance(item, Rejected):
        return item
    grant, limits = item.grant, tables.limits
    assert grant is not None
    if grant.verdict == "failed":
        return Decision(_FAILED)
    if grant.verdict == "retry":
        return Decision(_retried(grant.verdict_wall_ms))
    if not may_finish(item):
        return wrong_state(item, "no attempt is in progress: claim again")
    # A long error is truncated, not rejected: recording the failure matters more than the end of its text.
    error = _error_text(item, op)[: limits.error_chars_max]
    effects, node_id = Effects(tables, at), (member_with(item, op.token) or grant).node_id
    after = effects.fail(item, node_id, "failed", error, is_last=not op.retryable, verb="fail")
    after = gang_files.with_finished_ranks(with_gang_delay(tables, after, at, op.token), tables.version)
    if tables.version >= SAVED_MEMBERS_SINCE:  # Earlier versions only reported that delay.
        effects.items[item.spec.id] = after
    data = lease_event_data(item.spec, grant)
    data["attempt"] = after.attempt
    faults, events = after_failure(tables, item, error, at)
    is_over = after.state is WorkState.FAILED
    events.insert(0, failed_event(tables, after, data) if is_over else ("WORK_RETRY", data))
    answer = _FAILED if is_over else _retried(after.wake_wall_ms)
    records = {**effects.records, **faults, **tables.after_failure(item, error, op.cause, at)}
    return Decision(answer, effects.items, events + effects.events, records=records)


def _error_text(item: Item, op: ops.Fail) -> str:
    """The error text, prefixed with the rank and node if it comes from a gang member."""
    for rank, member in enumerate(item.members):
        if member.token == op.token:
            return f"rank {rank} on {member.node_id}: {op.error}"
    return op.error


_FAILED = Done({"status": "failed", "state": "FAILED", "not_before_wall_ms": None})


def _retried(not_before_wall_ms: int | None) -> Done:
    return Done({"status": "retry", "state": "PENDING", "not_before_wall_ms": not_before_wall_ms})
