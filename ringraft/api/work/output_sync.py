"""Routes that take the output and metrics of attempts from workers, and pass them to other voters."""

from __future__ import annotations

import contextlib
from functools import partial

from aiohttp import web

from ringraft.api.server.forward import Forwarded, NoAnswer, NotSent, forward_to_node
from ringraft.api.server.route import Answer, BodyLimit, Call, Route
from ringraft.api.work.routes import archived
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.clock import wall_s
from ringraft.base.schema import Array, Integer, String
from ringraft.consensus.base import ProposalError
from ringraft.data.output import METRICS_BYTES_MAX, STORED_SERIES_MAX, Position, Update
from ringraft.duties.copying.output import CHANGES_PER_PAGE, PEERS_S, OutputSync
from ringraft.requests.output import OutputChangesQuery, OutputStreamQuery, OutputUpdate, OutputUpload
from ringraft.responses.parts import Items
from ringraft.responses.work import OutputChanges, OutputCopy, OutputPosition, OutputStream, WorkItem
from ringraft.state.model import TOKENS_PER_ENTRY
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
    sync, body, updates = call.request.app[OUTPUT_SYNC], call.body, call.body_as(OutputUpload).updates
    call.body = None  # The call is freed only by a garbage collection, and an upload can be large.
    for update in updates:
        call.principal.check_node(update.node_id)
    granted_at = max(update.token for update in updates) // TOKENS_PER_ENTRY
    if not await call.node.replica.wait_index(granted_at, timeout_s=min(PEERS_S, call.left_s())):
        # Either this voter lags, or the token was never granted. That one must not hold up the others in the upload.
        try:
            await call.node.replica.read_barrier(deadline_s=max(0.01, min(PEERS_S, call.left_s())))
        except ProposalError:
            raise Problem("starting", f"{call.service.node_id} has not applied log entry {granted_at} yet") from None
    accepted: dict[int, tuple[OutputUpdate, str]] = {}
    for number, update in enumerate(updates):
        item: WorkItem | None = call.node.replica.machine.item(update.work_id) or await archived(call, update.work_id)
        if item is not None and _was_granted(item, update):
            accepted[number] = (update, item["created_at"])

    def store() -> dict[int, Position]:
        decoded = {
            number: (Update.from_request(update), created_at, wall_s())
            for number, (update, created_at) in accepted.items()
            if (stored := sync.store.stream(update.work_id, update.token)) is None or stored.node_id == update.node_id
        }
        return dict(zip(decoded, sync.store.apply(decoded.values()), strict=True)) if decoded else {}

    try:
        positions = await sync.on_disk(store)
    except ValueError as error:
        raise Problem("invalid_field", f"the uploaded output is malformed: {error}") from None
    if positions and not call.is_forwarded:
        await sync.forward(partial(_forward, call, Forwarded("POST", UPLOAD_PATH, {}, body)))
    return {"items": [_position(positions[n]) if n in positions else None for n in range(len(updates))]}


def _position(position: Position) -> OutputPosition:
    return {"size": position.size, "points": position.points, "is_closed": position.is_closed}


def _was_granted(item: WorkItem, update: OutputUpdate) -> bool:
    """Whether the update's token and node belong to one of the item's attempts."""
    node_id, token, rank = update.node_id.lower(), update.token, update.rank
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
    sync, query = call.request.app[OUTPUT_SYNC], call.query_as(OutputChangesQuery)
    store_id, seq = await sync.on_disk(sync.store.cursor)
    after = query.after if query.store_id == store_id else 0
    # After a power cut the store may have lost its last changes, and then reuses their sequence numbers.
    found = await sync.on_disk(sync.store.changes, after if after <= seq else 0, CHANGES_PER_PAGE)
    items: list[list[str | int | bool]] = [[one.work_id, one.token, *one.position] for one in found]
    return {"store_id": store_id, "items": items, "last": found[-1].seq if found else after, "end": seq}


async def stream(call: Call) -> OutputStream:
    """Return this voter's copy of one attempt's output and metrics, from a given position on."""
    sync, query = call.request.app[OUTPUT_SYNC], call.query_as(OutputStreamQuery)

    def read() -> OutputCopy | None:
        found = sync.store.read(query.work_id, query.token, Position(query.size, query.points))
        if found is None:
            return None
        return {"created_at": found[0].created_at, "updated_s": found[0].updated_s, "update": found[1].as_json()}

    return {"stream": await sync.on_disk(read)}


def routes() -> list[Route]:
    update = OutputUpdate.schema(points=String(4 * METRICS_BYTES_MAX), strides=Array(Integer(1), STORED_SERIES_MAX))
    start, end = Position()._asdict(), Position(3, 0, True)._asdict()
    example = {"work_id": "train-1", "token": 8192, "node_id": "w1", "rank": 0, "start": start, "end": end}
    return [
        Route("POST", UPLOAD_PATH, upload, (Role.WORKER,), "Upload the output and metrics of attempts", "work",
              body=OutputUpload.schema(updates=Array(update, BATCH_UPDATES_MAX, 1)),
              body_example={"updates": [example | {"data": "b2sK", "points": "", "strides": []}]},
              body_limit=BodyLimit.BATCH, problems=("disk_full", "starting", "rate_limited"),
              answers=[Answer(200, "The amount of output stored for each attempt; null for an unknown attempt.",
                              Items[OutputPosition | None])]),
        Route("GET", "/work/output/changes", changes, (Role.PEER,), "List the output that changed on this voter",
              "work", problems=("disk_full",),
              query=OutputChangesQuery.schema(),
              answers=[Answer(200, "One row per attempt: work id, lease token, output size, metric point count, "
                                   "is_closed.", OutputChanges)]),
        Route("GET", "/work/output/stream", stream, (Role.PEER,), "Read this voter's copy of one attempt's output",
              "work", problems=("disk_full",),
              query=OutputStreamQuery.schema(),
              answers=[Answer(200, "The output and metrics from the given position on; null if the voter has none.",
                              OutputStream)]),
    ]  # fmt: skip
