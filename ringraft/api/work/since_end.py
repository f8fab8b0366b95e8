"""``GET /work/item/{id}/since_end``: what has become of a finished item, which its own record does not say."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterator
from functools import partial
from itertools import islice

from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.work.routes import ITEM_ID
from ringraft.api.work.search import SLICE_MS
from ringraft.archive.reruns import STOPPED, Kind, archived_reruns, replaced_items
from ringraft.archive.row import item_of
from ringraft.archive.search import STEP_ITEMS
from ringraft.auth.principals import Role
from ringraft.base.timeslice import in_slices
from ringraft.responses.work import SinceEnd
from ringraft.state.queue.storage.item_codec import unpack_header, unpack_untouched
from ringraft.state.records import Item, ItemSpec
from ringraft.state.times import rfc3339
from ringraft.state.training import deletions


async def since_end(call: Call) -> SinceEnd:
    answer: SinceEnd = {"replaced_by": None, "files_deleted_at": None}
    await call.node.replica.wait_archived()
    item = await call.node.archive.read(partial(_finished_item, key=call.params["id"].lower()))
    if item is None:
        return answer
    tables, new = call.node.replica.machine.tables, item.spec.new
    if not deletions.run_of(item) and deletions.has_deleted_outputs(tables, item):
        submitter = deletions.submitter_of(item)
        deleted_ms = deletions.outputs_deleted_wall_ms(tables, item.spec.id, new.group or "", submitter)
        answer["files_deleted_at"] = rfc3339(deleted_ms)
    if item.state in STOPPED:
        reruns = await find_reruns(call, {Kind(new.group, new.work_type)})
        replaced = await call.node.archive.read(partial(replaced_items, reruns=reruns))
        if item.spec.id in replaced:
            answer["replaced_by"] = replaced[item.spec.id].by
    return answer


def _finished_item(connection: sqlite3.Connection, key: str) -> Item | None:
    row = connection.execute("SELECT body FROM item WHERE key = ?", (key,)).fetchone()
    return None if row is None else item_of(row[0])


async def find_reruns(call: Call, kinds: Collection[Kind]) -> list[ItemSpec]:
    """Return the finished and the unfinished reruns of these kinds. One may be listed twice."""
    # The state is read first, so that a rerun that is retired meanwhile is found in the archive.
    reruns: list[ItemSpec] = []
    await in_slices(_add_recent_reruns(call, kinds, reruns), call.node.clock, SLICE_MS)
    reruns += await call.node.archive.read(partial(archived_reruns, kinds=kinds))
    return reruns


def _add_recent_reruns(call: Call, kinds: Collection[Kind], reruns: list[ItemSpec]) -> Iterator[None]:
    seq = -1
    while kinds and (step := list(islice(call.node.replica.machine.tables.items.stored_after(seq), STEP_ITEMS))):
        seq = step[-1][0]
        for _, stored in step:
            if isinstance(stored, bytes):
                new = unpack_header(stored).new
                if Kind(new.group, new.work_type) not in kinds:
                    continue
                stored = unpack_untouched(stored)
            if stored.spec.new.rerun_of:
                reruns.append(stored.spec)
        yield


def routes() -> list[Route]:
    return [
        Route(
            "GET",
            "/work/item/{id}/since_end",
            since_end,
            (Role.READER,),
            "Tell whether a rerun has replaced a finished item, and whether its files were deleted",
            "work",
            answers=[Answer(200, "Both are null for an item that is unfinished or unknown.", SinceEnd)],
            path_fields=ITEM_ID,
            consistency=Consistency.STALE,
        )
    ]
