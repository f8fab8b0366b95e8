"""Bringing finished items back from the archive, for a command that names them.

The items return exactly as they left, so every other command treats them as recent ones and nothing is counted again.
"""

from __future__ import annotations

from dataclasses import replace

from ringraft.state.fields import CodecError
from ringraft.state.model import TOKENS_PER_ENTRY, Done, Rejected
from ringraft.state.queue import commands as ops
from ringraft.state.queue.decide.add import full
from ringraft.state.queue.decision import Decision, EntryContext, decides
from ringraft.state.queue.records import SEQS_PER_ENTRY, Item
from ringraft.state.queue.storage.item_codec import unpack_one
from ringraft.state.queue.tables import QueueTables

STAY_MS_MIN = 60_000
"""The items stay at least this long, so that the command that needs them finds them."""


@decides(ops.Unarchive)
def unarchive(tables: QueueTables, op: ops.Unarchive, at: EntryContext) -> Decision | Rejected:
    limits = tables.limits
    if at.log_ms - op.read_log_ms >= limits.retention_ms:
        # An item may have been retried, completed and retired since, and must not come back as FAILED.
        return Rejected("conflict", "the archive was read too long ago: send the request again")
    try:
        archived = [unpack_one(body) for body in op.bodies]
    except CodecError as error:
        return Rejected("invalid_field", str(error))
    items: dict[str, Item | None] = {}
    seqs: set[int] = set()
    added = 0
    for item in archived:
        if item.end is None or item.spec.id in tables.items or item.spec.id in items:
            continue
        end = item.end._replace(retire_log_ms=at.log_ms + max(STAY_MS_MIN, limits.retention_ms))
        item = item._replace(end=end, history=item.history[-limits.history_max :])
        if item.spec.seq in seqs or _is_from_lost_entries(tables, item, at):
            item = _renumbered(item, at.index * SEQS_PER_ENTRY + at.added + added)
            added += 1
        items[item.spec.id] = item
        seqs.add(item.spec.seq)
    if items and len(tables.items) + len(items) > limits.items_max:
        return full("items_max", limits.items_max, f"{len(tables.items)} items are held")
    return Decision(Done({"count": len(items)}), items, added=added)


def _is_from_lost_entries(tables: QueueTables, item: Item, at: EntryContext) -> bool:
    """Whether the item's numbers come from entries that this log lacks, as after the restore of an older backup."""
    seq, token = item.spec.seq, 0 if item.grant is None else item.grant.token
    is_taken = next(tables.items.stored_after(seq - 1), (None,))[0] == seq
    return is_taken or max(seq // SEQS_PER_ENTRY, token // TOKENS_PER_ENTRY) >= at.index


def _renumbered(item: Item, seq: int) -> Item:
    saved = item.checkpoint and item.checkpoint._replace(token=0)
    spec = replace(item.spec, seq=seq, minted=None)
    return item._replace(spec=spec, grant=None, members=(), history=(), checkpoint=saved)
