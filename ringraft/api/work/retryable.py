"""``GET /work/retryable``: the items that a retry of a group or of one error should take."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterator
from functools import partial
from itertools import islice
from typing import Any, Final

from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.work.search import SEARCH_QUERY, SLICE_MS, since_of
from ringraft.archive.failures import keys_with_error
from ringraft.archive.retired import retryable_keys
from ringraft.archive.row import item_of
from ringraft.archive.search import STEP_ITEMS, archived_item
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.timeslice import in_slices
from ringraft.client.reruns import current_items
from ringraft.responses.work import Retryable
from ringraft.state.queue.storage.item_codec import SpecHeader, unpack_header, unpack_untouched
from ringraft.state.records import ItemSpec

ITEMS_MAX: Final = 10_000

Kind = tuple[str | None, str]
"""A group and a work type. A rerun has those of its earlier item."""


async def retryable(call: Call) -> Retryable:
    if ("group" in call.query) == ("error" in call.query):
        raise Problem("conflict", "give either group or error")
    archive = call.node.archive
    await call.node.replica.wait_archived()
    if "group" in call.query:
        keys = partial(retryable_keys, group=call.query["group"])
    else:
        keys = partial(keys_with_error, signature=call.query["error"], since_wall_ms=since_of(call) or 0)

    def read_stopped(connection: sqlite3.Connection) -> tuple[list[ItemSpec], int]:
        found = keys(connection)
        return [archived_item(connection, key).spec for key in found[:ITEMS_MAX]], len(found)

    stopped, total = await archive.read(read_stopped)
    kinds = {_kind_of(spec) for spec in stopped if spec.new.origin is None and spec.minted is None}
    # The state is read first, so that a rerun that is retired meanwhile is found in the archive.
    reruns: list[ItemSpec] = []
    await in_slices(_add_recent_reruns(call, kinds, reruns), call.node.clock, SLICE_MS)
    reruns += await archive.read(partial(_archived_reruns, kinds=kinds))
    current = {item["work_id"] for item in current_items(map(_in_series, (*stopped, *reruns)))}
    work_ids = [spec.work_id for spec in sorted(stopped, key=lambda spec: spec.seq) if spec.work_id in current]
    return {"work_ids": work_ids, "replaced": len(stopped) - len(work_ids), "unlisted": total - len(stopped)}


def _kind_of(spec: ItemSpec | SpecHeader) -> Kind:
    return spec.new.group, spec.new.work_type


def _in_series(spec: ItemSpec) -> dict[str, Any]:
    earlier = {"rerun_of": {"work_id": spec.new.rerun_of}} if spec.new.rerun_of else {}
    return {"work_id": spec.work_id, "created_at": spec.created_wall_ms, **earlier}


def _add_recent_reruns(call: Call, kinds: Collection[Kind], reruns: list[ItemSpec]) -> Iterator[None]:
    seq = -1
    while kinds and (step := list(islice(call.node.replica.machine.tables.items.stored_after(seq), STEP_ITEMS))):
        seq = step[-1][0]
        for _, stored in step:
            if isinstance(stored, bytes):
                if _kind_of(unpack_header(stored)) not in kinds:
                    continue
                stored = unpack_untouched(stored)
            if stored.spec.new.rerun_of:
                reruns.append(stored.spec)
        yield


def _archived_reruns(connection: sqlite3.Connection, kinds: Collection[Kind]) -> list[ItemSpec]:
    sql = "SELECT body FROM item WHERE grp IS ? AND work_type = ?"
    specs = (item_of(body).spec for kind in kinds for (body,) in connection.execute(sql, kind))
    return [spec for spec in specs if spec.new.rerun_of]


def routes() -> list[Route]:
    return [
        Route(
            "GET",
            "/work/retryable",
            retryable,
            (Role.READER,),
            "List the items to retry in a group, or with one error",
            "work",
            doc="They are FAILED or CANCELLED, and no rerun has replaced them. `span_s` applies only to `error`.",
            answers=[Answer(200, f"Up to {ITEMS_MAX:,} ids, in the order in which they were added.", Retryable)],
            query={name: SEARCH_QUERY[name] for name in ("group", "error", "span_s")},
            problems=("conflict", "rate_limited"),
            consistency=Consistency.LINEARIZABLE,
        )
    ]
