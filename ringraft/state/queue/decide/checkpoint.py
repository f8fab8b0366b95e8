"""Recording an item's checkpoint and last progress, and delaying its next grant while a stopped program saves.

The holder of an item's newest token may save even after its lease has ended, since a cancel, a time-out or a preemption
ends the lease before the program gets SIGTERM. The next grant makes that token stale, so a worker that was replaced can
never overwrite its successor's checkpoint.
"""

from __future__ import annotations

from ringraft.bounds import CHECKPOINT_FILES_MAX
from ringraft.state.model import Done, Rejected, WorkState
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide.gang_files import with_finished_ranks
from ringraft.state.queue.decision import Decision, EntryContext, decides
from ringraft.state.queue.records import Checkpoint, Item, Save, SavedOutput
from ringraft.state.queue.scheduling.policy import backoff_ms
from ringraft.state.queue.tables import QueueTables

SAVES_SINCE = 7
"""Since this version each member of a gang saves, and the save before the newest is kept."""
OUTPUT_SINCE = 13
"""Since this version a job's output is stored with its checkpoint."""
SAVED_MEMBERS_SINCE = 13
"""Since this version a stopped gang is ready again as soon as all of its members have saved."""
RENEWALS_PER_LEASE = 3
SAVE_DELAY_MS = 5_000
"""Delay before a stopped item is granted again, in which its worker may ask for more time to save a checkpoint."""
BACKED_OFF = ("timeout", "retry")
"""The lease outcomes that are followed by a back-off."""


@decides(ops.SaveCheckpoint)
def save(tables: QueueTables, op: ops.SaveCheckpoint, at: EntryContext) -> Decision | Rejected:
    item, limits = tables.item(op.work_id), tables.limits
    if item is None:
        return Rejected("not_found", f"there is no work item {op.work_id}")
    grant = item.grant
    if item.is_leased and tables.copy_with(op.work_id, op.token) is not None:
        return Rejected("stale_token", f"this is a copy of {op.work_id}, and only the first run saves checkpoints")
    if item.state is WorkState.COMPLETED:
        return Rejected("already_final", f"{op.work_id} is COMPLETED already", members={"state": item.state.value})
    members = item.members if tables.version >= SAVES_SINCE else ()
    rank = next((rank for rank, member in enumerate(members) if member.token == op.token), 0)
    if grant is None or (grant.token != op.token and not rank):
        newest = "none" if grant is None else grant.token
        return Rejected("stale_token", f"the newest token of {op.work_id} is {newest}, not {op.token}")
    node_id = members[rank].node_id if rank else grant.node_id
    if op.holder is not None and op.holder.lower() != node_id.lower():
        return Rejected("forbidden", f"the lease of {op.work_id} is held by {node_id}, not by {op.holder}")
    size = max(len(op.progress or b""), len(op.partial_artifacts or b""))
    if size > limits.payload_bytes_max or max(len(op.files), len(op.output_files)) > CHECKPOINT_FILES_MAX:
        message = (
            f"a checkpoint may have at most {CHECKPOINT_FILES_MAX} files, "
            f"and a progress report or a list of artifacts at most {limits.payload_bytes_max} bytes"
        )
        return Rejected("too_large", message)
    output = None if item.checkpoint is None else item.checkpoint.output
    # The files of a delayed request may have been deleted since a later one was recorded.
    is_late = output is not None and output.token == op.token and op.serial <= output.serial
    if op.files and not is_late:
        new = Save(rank, op.token, op.serial, op.files, op.size_bytes, at.wall_ms, op.written_ms, op.is_last)
        item = item._replace(checkpoint=_with_save(tables, item.checkpoint, new, op.replaces_newest))
    if op.output_files and item.checkpoint is not None and not rank and not is_late:
        output = SavedOutput(op.token, op.serial, op.output_files, op.output_bytes, at.wall_ms)
        item = item._replace(checkpoint=item.checkpoint._replace(output=output))
    if op.partial_artifacts is not None and not rank:
        item = with_finished_ranks(item._replace(partial_artifacts=op.partial_artifacts), tables.version)
    if op.progress is not None and not rank:
        item = item._replace(progress=op.progress)
    if op.hold_ms == 0 and not item.is_leased:
        item = _with_saved_member(tables, item, op.token)
    if op.hold_ms is not None and op.hold_ms > 0:
        item = delayed(item, at, min(op.hold_ms, limits.lease_max_ms))
    elif op.hold_ms is not None and item.wake_log_ms is not None and not may_have_savers(tables, item):
        delay_ms = backoff_ms(limits, item.attempt, at.index, item.spec.id) if grant.verdict in BACKED_OFF else 1
        item = delayed(item._replace(wake_log_ms=None, wake_wall_ms=None), at, delay_ms)
    answer: dict[str, object] = {"status": "saved"}
    if tables.version >= OUTPUT_SINCE:
        answer["has_checkpoint"] = item.checkpoint is not None
    return Decision(Done(answer), {item.spec.id: item})


def _with_save(
    tables: QueueTables, checkpoint: Checkpoint | None, new: Save, replaces_newest: bool
) -> Checkpoint | None:
    kept = () if checkpoint is None else checkpoint.kept
    own = [one for one in kept if one.rank == new.rank]
    if own and (new.token, new.serial) <= (own[0].token, own[0].serial):
        return checkpoint
    previous = own[-1:] if replaces_newest else own[:1]
    saves = sorted((new, *previous, *(one for one in kept if one.rank != new.rank)), key=lambda one: one.rank)
    first, listed = saves[0], tuple(saves) if tables.version >= SAVES_SINCE else ()
    output = None if checkpoint is None else checkpoint.output
    return Checkpoint(first.token, first.serial, first.files, first.size_bytes, first.wall_ms, listed, output)


def may_have_savers(tables: QueueTables, item: Item) -> bool:
    """Whether the item is a gang whose other members may still be saving when one has finished."""
    if all(member.has_saved for member in item.members) or tables.version < SAVES_SINCE:
        return False
    return bool(item.spec.new.grace_ms or (item.checkpoint is not None and item.checkpoint.kept[-1].rank))


def _with_saved_member(tables: QueueTables, item: Item, token: int | None) -> Item:
    if not item.members or tables.version < SAVED_MEMBERS_SINCE:
        return item
    members = (one._replace(has_saved=True) if one.token == token else one for one in item.members)
    return item._replace(members=tuple(members))


def with_gang_delay(tables: QueueTables, item: Item, at: EntryContext, token: int | None = None) -> Item:
    """Delay the next grant of a gang that one member has ended, until the others have heard of it and can save.

    ``token`` is that member's, if it has reported the end. It has saved before that.
    """
    item = _with_saved_member(tables, item, token)
    if not may_have_savers(tables, item):
        return item
    return delayed(item, at, max(member.lease_ms for member in item.members) // RENEWALS_PER_LEASE + SAVE_DELAY_MS)


def delayed(item: Item, at: EntryContext, delay_ms: int) -> Item:
    """The item, delayed for at least ``delay_ms`` if it is PENDING."""
    if item.state is not WorkState.PENDING or (item.wake_log_ms or 0) >= at.log_ms + delay_ms:
        return item
    return item._replace(wake_log_ms=at.log_ms + delay_ms, wake_wall_ms=at.wall_ms + delay_ms)


def with_save_delay(item: Item, at: EntryContext) -> Item:
    """Delay the next grant of an item that the cluster has just stopped, if its program may still save a checkpoint."""
    return delayed(item, at, SAVE_DELAY_MS) if item.checkpoint is not None or item.spec.new.grace_ms else item
