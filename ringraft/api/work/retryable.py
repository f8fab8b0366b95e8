"""``GET /work/retryable``: the items that a retry of a group or of one error should take."""

from __future__ import annotations

import sqlite3
from functools import partial
from typing import Final

from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.work.search import since_of
from ringraft.api.work.since_end import find_reruns
from ringraft.archive.failures import keys_with_error
from ringraft.archive.reruns import Kind, replaced_items
from ringraft.archive.retired import retryable_keys
from ringraft.archive.search import archived_item
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.requests.search import RetryableQuery
from ringraft.responses.work import Retryable
from ringraft.state.records import ItemSpec

ITEMS_MAX: Final = 10_000


async def retryable(call: Call) -> Retryable:
    query, archive = call.query_as(RetryableQuery), call.node.archive
    if query.group is not None and query.error is None:
        keys = partial(retryable_keys, group=query.group)
    elif query.error is not None and query.group is None:
        keys = partial(keys_with_error, signature=query.error, since_wall_ms=since_of(call, query.span_s) or 0)
    else:
        raise Problem("conflict", "give either group or error")
    await call.node.replica.wait_archived()

    def read_stopped(connection: sqlite3.Connection) -> tuple[list[ItemSpec], int]:
        found = keys(connection)
        return [archived_item(connection, key).spec for key in found[:ITEMS_MAX]], len(found)

    stopped, total = await archive.read(read_stopped)
    jobs = (spec.new for spec in stopped if spec.new.origin is None and spec.minted is None)
    reruns = await find_reruns(call, {Kind(new.group, new.work_type) for new in jobs})
    replaced = await archive.read(partial(replaced_items, reruns=reruns))
    work_ids = [spec.work_id for spec in sorted(stopped, key=lambda spec: spec.seq) if spec.id not in replaced]
    return {"work_ids": work_ids, "replaced": len(stopped) - len(work_ids), "unlisted": total - len(stopped)}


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
            query=RetryableQuery.schema(),
            problems=("conflict", "rate_limited"),
            consistency=Consistency.LINEARIZABLE,
        )
    ]
