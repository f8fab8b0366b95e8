"""Receivers of notifications, and the notices that wait for them.

What is due and what was delivered follows from the log, so a new leader continues where the old one stopped. The end of
a loop becomes a notice in the entry that ends it, and the ends of a group's items are counted in theirs. The leader
turns those counts and lasting conditions into notices (``duties/notify``). Without a receiver nothing is recorded.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from ringraft.state.error_text import split_quote, up_to_exception
from ringraft.state.model import COMPLETED, RUN_TYPE, Done, Rejected, WorkState
from ringraft.state.notices import commands as ops
from ringraft.state.notices.records import (
    ConditionRecord,
    GroupTallyRecord,
    NoticeRecord,
    NoticeTables,
    ProblemStartRecord,
    ReceiverRecord,
)
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decide.item import EXCEPTION_KEPT_SINCE, kept_error
from ringraft.state.queue.decision import Change, Decision, EntryContext, PendingEvent, RecordId, decides
from ringraft.state.queue.records import Item
from ringraft.state.training.decide.promotion import PLAN_TYPE
from ringraft.state.training.loops import loop_of
from ringraft.state.training.privacy import PRIVATE_TYPES

RECEIVERS_MAX = 16
NOTICES_MAX = 256
"""The newest notices that are kept. A receiver that is further behind is told how many it has missed."""
CONDITIONS_MAX = 8192
PROBLEM_STARTS_MAX = 2000
GROUPS_MAX = 512
"""The most groups with a tally of their own. The items of further ones are counted together, as ``OTHER_GROUPS``."""
ERRORS_MAX = 6
"""The kinds of error that a tally tells apart. A further kind replaces the rarest."""
EARLIER_ERRORS_MAX = 100
"""The most errors that are read of the items that failed before there was a receiver."""
TEXT_CHARS_MAX = 2000
ERROR_CHARS_MAX = 600
PRIVATE_JOBS_SINCE = 15
"""From this version on, a notice does not quote a job's error, which is for developers."""
PRIVATE_STAGES_SINCE = 16
"""The same for a stage's error."""
TRAINING_SINCE = 8
"""The command version that added the topic ``training``."""
DEFAULT_TOPICS_7 = (
    "loop_failed", "loop_finished", "group_failed", "group_finished", "out_of_service", "idle_gpus", "budget", "disk",
    "voter_down",
)  # fmt: skip
NO_GROUP, OTHER_GROUPS = "", "*"
_NUMBER = re.compile(r"[0-9a-f]*[0-9][0-9a-f]*")

Records = dict[RecordId, Any]


@decides(ops.SetReceiver)
def set_receiver(tables: NoticeTables, op: ops.SetReceiver, at: EntryContext) -> Decision | Rejected:
    before = tables.receivers.get(op.receiver_id)
    if before is not None:
        record = replace(before, sealed=op.sealed, topics=op.topics, is_paused=False)
    elif len(tables.receivers) >= RECEIVERS_MAX:
        return Rejected("conflict", f"there are {RECEIVERS_MAX} receivers, which is the limit: remove one first")
    else:
        record = ReceiverRecord(op.receiver_id, at.index, op.sealed, op.topics, op.by, at.wall_ms, _newest(tables))
    answer = Done({"status": "added" if before is None else "updated", "id": op.receiver_id, "topics": list(op.topics)})
    return Decision(answer, records={("receiver", op.receiver_id): record}, key_lifetime=key_lifetime(tables, at))


@decides(ops.RemoveReceiver)
def remove_receiver(tables: NoticeTables, op: ops.RemoveReceiver, at: EntryContext) -> Decision | Rejected:
    if op.receiver_id not in tables.receivers:
        return Rejected("not_found", "there is no such receiver: see ringraft notify list")
    records: Records = {("receiver", op.receiver_id): None}
    if len(tables.receivers) == 1:
        kinds = ("notice", "condition", "group_tally")
        records |= {(kind, name): None for kind in kinds for name in tables.by_kind[kind]}
    answer = Done({"status": "removed", "id": op.receiver_id})
    return Decision(answer, records=records, key_lifetime=key_lifetime(tables, at))


def of_copy(tables: NoticeTables) -> Records:
    """The receivers of a cluster that is restored from a backup. The original may be alive, and speaks for itself."""
    return {
        ("receiver", name): replace(one, is_paused=True, delivered_wall_ms=None, error="", failing_wall_ms=None)
        for name, one in sorted(tables.receivers.items())
    }


def with_training(tables: NoticeTables, at: EntryContext) -> Decision:
    """Give the topic ``training`` to the receivers that took every default topic before there was one."""
    count = len(DEFAULT_TOPICS_7)
    records: Records = {
        ("receiver", name): replace(one, topics=(*DEFAULT_TOPICS_7, "training", *one.topics[count:]))
        for name, one in sorted(tables.receivers.items())
        if one.topics[:count] == DEFAULT_TOPICS_7 and "training" not in one.topics
    }
    return Decision(Done({}), records=records)


@decides(ops.ResealReceiver)
def reseal(tables: NoticeTables, op: ops.ResealReceiver, at: EntryContext) -> Decision | Rejected:
    known = tables.receivers.get(op.receiver_id)
    if known is None or known.sealed != op.basis:
        return Rejected("conflict", f"the receiver {op.receiver_id} was changed meanwhile")
    return Decision(Done({}), records={("receiver", op.receiver_id): replace(known, sealed=op.sealed)})


@decides(ops.RecordDelivery)
def record_delivery(tables: NoticeTables, op: ops.RecordDelivery, at: EntryContext) -> Decision | Rejected:
    receiver = tables.receivers.get(op.receiver_id)
    if receiver is None or receiver.born != op.born:
        return Rejected("not_found", f"the receiver {op.receiver_id} was removed")
    if op.error:
        since_ms = receiver.failing_wall_ms or at.wall_ms
        record = replace(receiver, error=op.error[:ERROR_CHARS_MAX], failing_wall_ms=since_ms)
    else:
        record = replace(receiver, error="", failing_wall_ms=None, delivered_wall_ms=at.wall_ms)
        if receiver.delivered < op.through <= _newest(tables):
            record = replace(record, delivered=op.through, missed=0)
    return Decision(Done({}), records={("receiver", op.receiver_id): record})


@decides(ops.AddNotice)
def add(tables: NoticeTables, op: ops.AddNotice, at: EntryContext) -> Decision | Rejected:
    """Add a notice, unless another leader's has already covered its conditions or groups."""
    new = [key for key in op.conditions if key not in tables.conditions]
    if not tables.receivers or (op.conditions and not new):
        return Rejected("conflict", "nobody waits for this notice")
    if len(tables.conditions) + len(new) > CONDITIONS_MAX:
        return Rejected("queue_full", f"{CONDITIONS_MAX} conditions are recorded, which is the limit")
    records: Records = {("condition", key): ConditionRecord(key, at.wall_ms) for key in new}
    for name, basis, completed, failed, cancelled in op.groups:
        tally = tables.group_tallies.get(name)
        if tally is None or tally.notices != basis:
            return Rejected("conflict", f"another notice has covered the group {name}")
        left = max(0, tally.failed - failed)
        records["group_tally", name] = replace(
            tally,
            completed=max(0, tally.completed - completed),
            failed=left,
            cancelled=max(0, tally.cancelled - cancelled),
            errors=tally.errors if left else (),
            failing_log_ms=at.log_ms if failed and left else None,
            notices=basis + 1,
            failure_notices=tally.failure_notices + (op.topic != "group_finished"),
            noticed_log_ms=at.log_ms,
        )
    return Decision(Done({}), records=records | _appended(tables, at, op.topic, op.title, op.text, op.page))


@decides(ops.ForgetNoticed)
def forget(tables: NoticeTables, op: ops.ForgetNoticed, at: EntryContext) -> Decision | Rejected:
    records: Records = {("condition", key): None for key in op.conditions if key in tables.conditions}
    for name, changed_log_ms in op.groups:
        if name in tables.group_tallies and tables.group_tallies[name].changed_log_ms == changed_log_ms:
            records["group_tally", name] = None
    return Decision(Done({}), records=records)


@decides(ops.NoteProblems)
def note_problems(tables: NoticeTables, op: ops.NoteProblems, at: EntryContext) -> Decision | Rejected:
    records: Records = {("problem_start", key): None for key in op.ended if key in tables.problem_starts}
    for key, wall_ms in op.begun[: max(0, PROBLEM_STARTS_MAX - len(tables.problem_starts))]:
        records["problem_start", key] = ProblemStartRecord(key, wall_ms)
    return Decision(Done({}), records=records)


def waiting_for(tables: NoticeTables, receiver: ReceiverRecord) -> list[NoticeRecord]:
    """The notices that a receiver has not got yet, oldest first."""
    return [one for one in tables.notices.values() if one.number > receiver.delivered and one.topic in receiver.topics]


def _newest(tables: NoticeTables) -> int:
    return next(reversed(tables.notices), 0)


def _appended(tables: NoticeTables, at: EntryContext, topic: str, title: str, text: str, page: str) -> Records:
    if not any(topic in one.topics for one in tables.receivers.values()):
        return {}
    number = _newest(tables) + 1
    records: Records = {("notice", number): NoticeRecord(number, at.wall_ms, topic, title, text[:TEXT_CHARS_MAX], page)}
    if (oldest := tables.notices.get(number - NOTICES_MAX)) is not None:
        records["notice", oldest.number] = None
        for name, one in tables.receivers.items():
            if oldest.number > one.delivered and oldest.topic in one.topics:
                records["receiver", name] = replace(one, missed=one.missed + 1)
    return records


def ends_of_loops(tables: NoticeTables, _: list[Change], events: Sequence[PendingEvent]) -> list[PendingEvent]:
    return [event for event in events if event[0] in ("LOOP_FAILED", "LOOP_FINISHED")]


def follow_loop(tables: NoticeTables, event: PendingEvent, at: EntryContext) -> Decision | None:
    """Add the notice of a loop that has failed or finished. Whoever cancels a loop knows of it."""
    kind, data = event
    loop = tables.loops[data["id"]]
    if kind == "LOOP_FAILED":
        topic, word = "loop_failed", "failed"
        text = loop.why if data["error"][:ERROR_CHARS_MAX] in loop.why else f"{loop.why}\n{data['error']}"
        if _is_private(tables, "training"):
            text = f"{split_quote(loop.why)[0]}: see ringraft loop status {loop.loop_id}"
    elif data["state"] == "done":
        best = tables.configs.get(loop.key)
        topic, word, text = "loop_finished", "finished", f"It played {tables.loop_usage[loop.loop_id].games} games."
        text += f" The best model is {best.model.hex()[:12]}." if best is not None and best.model else ""
    else:
        return None
    title, page = f"Loop {loop.loop_id} ({loop.key}) {word}", f"plan/loop/{loop.loop_id}"
    return Decision(Done({}), records=_appended(tables, at, topic, title, text, page))


def _is_private(tables: NoticeTables, work_type: str) -> bool:
    """Return whether notices leave out the errors of a work type."""
    since = PRIVATE_JOBS_SINCE if work_type == RUN_TYPE else PRIVATE_STAGES_SINCE
    return work_type in PRIVATE_TYPES and tables.version >= since and not tables.limits.opens_jobs_to_readers


def follow_items(tables: NoticeTables, changes: Sequence[tuple[Item, Item]], at: EntryContext) -> Decision | None:
    """Count the items that have ended, and take back the count of those that are retried."""
    tallies: dict[str, GroupTallyRecord] = {}
    for old, new in changes:
        ended, step = (new, 1) if new.end is not None else (old, -1)
        name = _tally_name(tables, ended, tallies)
        known = None if name is None else tallies.get(name) or tables.group_tallies.get(name)
        if name is not None and (known is not None or step > 0):
            tallies[name] = _counted(tables, known or _new_tally(tables, name, at), ended, step, at)
    records: Records = {("group_tally", name): one for name, one in tallies.items()}
    return Decision(Done({}), records=records) if records else None


def _tally_name(tables: NoticeTables, item: Item, changed: dict[str, GroupTallyRecord]) -> str | None:
    """The tally that counts an item. None for the items of loops and campaigns, and for their gauntlets."""
    spec, group = item.spec, item.spec.new.group
    if spec.minted is not None or loop_of(tables, item) is not None:
        return None
    if group is None:
        return NO_GROUP if item.state is WorkState.FAILED else None
    if group in tables.group_tallies or group in changed:
        return group
    if spec.parent is not None and spec.new.work_type in (PLAN_TYPE, "evaluation"):
        return None
    return group if len(tables.group_tallies) + len(changed) < GROUPS_MAX else OTHER_GROUPS


def _new_tally(tables: NoticeTables, name: str, at: EntryContext) -> GroupTallyRecord:
    """A tally begins with the items that ended before there was a receiver."""
    since_ms = min(one.created_wall_ms for one in tables.receivers.values())
    items = (tables.items[work_id] for work_id in tables.indexes.groups.get(name, ()))
    earlier = [item for item in items if item.end is not None and item.end.wall_ms < since_ms]
    failed = sorted((item for item in earlier if item.state is WorkState.FAILED), key=lambda item: item.spec.seq)
    tally, completed = GroupTallyRecord(name), sum(item.state is COMPLETED for item in earlier)
    for item in failed[:EARLIER_ERRORS_MAX]:
        tally = _counted(tables, tally, item, 1, at)
    return replace(tally, completed=completed, failed=len(failed), cancelled=len(earlier) - completed - len(failed))


def _counted(
    tables: NoticeTables, tally: GroupTallyRecord, item: Item, step: int, at: EntryContext
) -> GroupTallyRecord:
    if item.state is COMPLETED:
        return replace(tally, completed=max(0, tally.completed + step), changed_log_ms=at.log_ms)
    if item.state is WorkState.CANCELLED:
        return replace(tally, cancelled=max(0, tally.cancelled + step), changed_log_ms=at.log_ms)
    failed, error = max(0, tally.failed + step), kept_error(tables, item.error or "", ERROR_CHARS_MAX)
    # Errors that differ only in numbers, in the item's id or in the line after the exception are of one kind.
    # The notice quotes that line too, because the program may have caught the exception.
    cause = up_to_exception(error) if tables.version >= EXCEPTION_KEPT_SINCE else error
    kind = _NUMBER.sub("", cause.replace(item.spec.work_id, "") if len(item.spec.work_id) > 3 else cause)[-120:]
    if _is_private(tables, item.spec.new.work_type):
        error = f"see ringraft work show {item.spec.work_id}"
    same = next((one for one in tally.errors if one[0] == kind), (kind, 0, item.spec.work_id, error))
    errors = [one for one in tally.errors if one[0] != kind]
    if same[1] + step > 0:
        errors = [*errors[: ERRORS_MAX - 1], (kind, same[1] + step, same[2], same[3])]
    errors.sort(key=lambda one: -one[1])
    since_ms = at.log_ms if tally.failing_log_ms is None and step > 0 else tally.failing_log_ms
    kept = tuple(errors) if failed else ()
    return replace(
        tally, failed=failed, errors=kept, failing_log_ms=since_ms if failed else None, changed_log_ms=at.log_ms
    )
