"""Routes that take the output and metrics of attempts from workers, and pass them to other voters."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from functools import partial
from typing import Any

from aiohttp import web

from ringraft.api.server.forward import Forwarded, NoAnswer, NotSent, forward_to_node
from ringraft.api.server.route import Answer, BodyLimit, Call, Route
from ringraft.api.work.routes import archived
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.clock import wall_s
from ringraft.base.schema import ID, NODE_ID, Array, Boolean, Field, Integer, Object, String
from ringraft.consensus.base import ProposalError
from ringraft.data.output import METRICS_BYTES_MAX, STORED_SERIES_MAX, Position, Update
from ringraft.duties.copying.output import CHANGES_PER_PAGE, PEERS_S, OutputSync
from ringraft.responses.parts import Items
from ringraft.responses.work import OutputChanges, OutputCopy, OutputPosition, OutputStream, WorkItem
from ringraft.state.model import GANG_SIZE_MAX, TOKENS_PER_ENTRY
from ringraft.worker.reporting.capture import BATCH_UPDATES_MAX, UPLOAD_PATH

OUTPUT_SYNC: web.AppKey[OutputSync] = web.AppKey("output_sync", OutputSync)


async def _forward(call: Call, upload: Forwarded, node_id: str) -> bool:
    url = call.service.node_url(node_id)
    with contextlib.suppress(NotSent, NoAnswer):
        if url is not None:
            reply = await forward_to_node(call, node_id, url, upload)
            return reply.status == 200
    return False


async def upload(call: Call) -> Items[OutputPosition | None]:
    """Store the output that a worker uploads. The response has null for an attempt that this worker was not granted."""
    sync, bodies = call.request.app[OUTPUT_SYNC], call.body["updates"]
    call.body = None  # The call is freed only by a garbage collection, and an upload can be large.
    for body in bodies:
        call.principal.check_node(body["node_id"])
    granted_at = max(body["token"] for body in bodies) // TOKENS_PER_ENTRY
    if not await call.node.replica.wait_index(granted_at, timeout_s=min(PEERS_S, call.left_s())):
        # Either this voter lags, or the token was never granted. That one must not hold up the others in the upload.
        try:
            await call.node.replica.read_barrier(deadline_s=max(0.01, min(PEERS_S, call.left_s())))
        except ProposalError:
            raise Problem("starting", f"{call.service.node_id} has not applied log entry {granted_at} yet") from None
    items = [call.node.replica.machine.item(one["work_id"]) or await archived(call, one["work_id"]) for one in bodies]
    accepted = {
        number: (body, item["created_at"])
        for number, (body, item) in enumerate(zip(bodies, items, strict=True))
        if item is not None and _was_granted(item, body)
    }

    def store() -> dict[int, Position]:
        own = {
            number: (Update.from_json(body), created_at, wall_s())
            for number, (body, created_at) in accepted.items()
            if (known := sync.store.stream(body["work_id"], body["token"])) is None or known.node_id == body["node_id"]
        }
        return dict(zip(own, sync.store.apply(own.values()), strict=True)) if own else {}

    try:
        positions = await sync.on_disk(store)
    except ValueError as error:
        raise Problem("invalid_field", f"the uploaded output is malformed: {error}") from None
    if positions and not call.is_forwarded:
        await sync.forward(partial(_forward, call, Forwarded("POST", UPLOAD_PATH, {}, {"updates": bodies})))
    return {"items": [_position(positions[n]) if n in positions else None for n in range(len(bodies))]}


def _position(position: Position) -> OutputPosition:
    return {"size": position.size, "points": position.points, "is_closed": position.is_closed}


def _was_granted(item: WorkItem, update: Mapping[str, Any]) -> bool:
    """Whether the update's token and node belong to one of the item's attempts."""
    node_id, token, rank = update["node_id"].lower(), update["token"], update["rank"]
    grants = [grant for grant in (item["lease"], item.get("copy_lease"), *item["history"]) if grant is not None]
    if rank == 0:
        return any(grant["token"] == token and grant["node_id"].lower() == node_id for grant in grants)
    if item["gang"] is None or rank >= item["gang"]["size"]:
        return False
    # One log entry grants all members of a gang. The history names only rank 0.
    grant = next((one for one in grants if one["token"] // TOKENS_PER_ENTRY == token // TOKENS_PER_ENTRY), None)
    if grant is None or grant["token"] == token:
        return False
    return grant is not item["lease"] or item["gang"]["members"][rank]["node_id"].lower() == node_id


async def changes(call: Call) -> OutputChanges:
    """Return a page of the output streams that changed on this voter.

    If the cursor belongs to an earlier store of this voter, the listing starts from the beginning.
    """
    sync = call.request.app[OUTPUT_SYNC]
    store_id, seq = await sync.on_disk(sync.store.cursor)
    after = call.query.get("after", 0) if call.query.get("store_id") == store_id else 0
    # After a power cut the store may have lost its last changes, and then reuses their sequence numbers.
    found = await sync.on_disk(sync.store.changes, after if after <= seq else 0, CHANGES_PER_PAGE)
    items: list[list[str | int | bool]] = [[one.work_id, one.token, *one.position] for one in found]
    return {"store_id": store_id, "items": items, "last": found[-1].seq if found else after, "end": seq}


async def stream(call: Call) -> OutputStream:
    """Return this voter's copy of one attempt's output and metrics, from a given position on."""
    sync, query = call.request.app[OUTPUT_SYNC], call.query

    def read() -> OutputCopy | None:
        found = sync.store.read(query["work_id"], query["token"], Position(query["size"], query["points"]))
        if found is None:
            return None
        return {"created_at": found[0].created_at, "updated_s": found[0].updated_s, "update": found[1].as_json()}

    return {"stream": await sync.on_disk(read)}


def routes() -> list[Route]:
    count = Field(Integer(0), required=True)
    position = Object({"size": count, "points": count, "is_closed": Field(Boolean(), required=True)})
    update = Object(
        {
            "work_id": Field(ID, required=True),
            "token": count,
            "node_id": Field(NODE_ID, required=True),
            "rank": Field(Integer(0, GANG_SIZE_MAX), "The rank in a gang; otherwise 0.", required=True),
            "start": Field(position, "The position in the output that the voters last acknowledged.", required=True),
            "end": Field(position, "The position in the output after this upload.", required=True),
            "data": Field(String(2 << 20), "The output from `start` to `end`, in base64.", required=True),
            "points": Field(String(4 * METRICS_BYTES_MAX), "Metrics: NUMBER SERIES INDEX JSON lines.", required=True),
            "strides": Field(Array(Integer(1), STORED_SERIES_MAX), "Each series' downsampling step.", required=True),
        }
    )
    start, end = Position()._asdict(), Position(3, 0, True)._asdict()
    example = {"work_id": "train-1", "token": 8192, "node_id": "w1", "rank": 0, "start": start, "end": end}
    return [
        Route("POST", UPLOAD_PATH, upload, (Role.WORKER,), "Upload the output and metrics of attempts", "work",
              body=Object({"updates": Field(Array(update, BATCH_UPDATES_MAX, 1), required=True)}),
              body_example={"updates": [example | {"data": "b2sK", "points": "", "strides": []}]},
              body_limit=BodyLimit.BATCH, problems=("disk_full", "starting", "rate_limited"),
              answers=[Answer(200, "The amount of output stored for each attempt; null for an unknown attempt.",
                              Items[OutputPosition | None])]),
        Route("GET", "/work/output/changes", changes, (Role.PEER,), "List the output that changed on this voter",
              "work", problems=("disk_full",),
              query={"after": Field(Integer(0), "`last` of the previous page."),
                     "store_id": Field(ID, "`store_id` of the previous page.")},
              answers=[Answer(200, "One row per attempt: work id, lease token, output size, metric point count, "
                                   "is_closed.", OutputChanges)]),
        Route("GET", "/work/output/stream", stream, (Role.PEER,), "Read this voter's copy of one attempt's output",
              "work", problems=("disk_full",),
              query={"work_id": Field(ID, required=True), "token": count, "size": count, "points": count},
              answers=[Answer(200, "The output and metrics from the given position on; null if the voter has none.",
                              OutputStream)]),
    ]  # fmt: skip
