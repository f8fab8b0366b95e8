"""Replicates the output and metrics of attempts between voters, outside the Raft log.

A worker uploads to any voter. That voter stores the upload, forwards it to the others, and answers once a majority has
it or ``PEERS_S`` have passed. Each voter also polls the others for changes, so one that was down or is new catches up.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import sqlite3
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final, TypeVar

import aiohttp
from aiohttp import web

from ringraft.api.server.forward import Forwarded, NoAnswer, NotSent, forward_to_node
from ringraft.api.server.peer_call import PeerError, ask_voter
from ringraft.api.server.route import Answer, BodyLimit, Call, Route
from ringraft.api.server.service import Service
from ringraft.api.work.routes import archived
from ringraft.archive.store import HistoryIncomplete
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.clock import wall_s
from ringraft.base.schema import ID, NODE_ID, Array, Boolean, Field, Integer, Object, String
from ringraft.consensus.base import ProposalError
from ringraft.data.output import METRICS_BYTES_MAX, STORED_SERIES_MAX, Position, Update
from ringraft.data.output_store import OUTPUT_FILE, OutputStore
from ringraft.responses.parts import Items
from ringraft.responses.work import OutputChanges, OutputCopy, OutputPosition, OutputStream, WorkItem
from ringraft.state.model import GANG_SIZE_MAX, TOKENS_PER_ENTRY
from ringraft.worker.reporting.capture import BATCH_UPDATES_MAX, UPLOAD_PATH

log = logging.getLogger(__name__)

OUTPUT_SYNC_S: Final = 5.0
OUTPUT_SYNC_DEADLINE_S: Final = 3600.0
PEERS_S: Final = 1.0
"""The time that an upload or a read of output waits for other voters."""
CHANGES_PER_PAGE: Final = 500
PEER_FAULTS: Final = (PeerError, TimeoutError, aiohttp.ClientError, OSError, Problem, ValueError, KeyError, TypeError)
T = TypeVar("T")


class OutputSync:
    """Runs a voter's store of item output in a separate thread, and replicates it to the other voters."""

    def __init__(self, service: Service) -> None:
        settings = service.node.settings
        self._service = service
        self.store = OutputStore(
            settings.node.data_dir.absolute() / OUTPUT_FILE,
            bytes_max=settings.data.output_bytes_max,
            retention_s=settings.data.retention_s,
            free_bytes_min=settings.data.free_bytes_min,
        )
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="output")
        self._forwards: set[asyncio.Task[bool]] = set()
        self._behind: set[str] = set()
        """The voters that have had output which this one lacked."""
        self._caught_up: set[str] = set()
        """The voters whose changes have been read to their end at least once."""
        self.share = 0.0
        """How far the last page was into its voter's changes."""

    async def on_disk(self, function: Callable[..., T], *arguments: object) -> T:
        """Call a method of the database of item output in that database's thread. Raises Problem."""
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._guarded, function, *arguments)

    def _guarded(self, function: Callable[..., T], *arguments: object) -> T:
        try:
            return function(*arguments)
        except (sqlite3.Error, OSError) as error:
            if getattr(error, "sqlite_errorcode", 0) & 0xFF in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
                log.error(
                    "the item output database is damaged; will refill it from peers action=output_damaged error=%s",
                    error,
                )
                with contextlib.suppress(OSError):
                    self.store.discard()
            raise Problem("disk_full", f"{self._service.node_id} cannot use {OUTPUT_FILE}: {error}") from None

    async def close(self) -> None:
        for task in self._forwards:
            task.cancel()
        await asyncio.get_running_loop().run_in_executor(self._thread, self.store.close)

    def _peers(self) -> list[str]:
        service = self._service
        return [one.node_id for one in service.status().voters if one.node_id != service.node_id and one.connected]

    async def forward(self, call: Call, upload: Forwarded) -> None:
        """Send an upload to the other voters and wait for a majority. The remaining sends finish in the background."""
        tasks = {asyncio.create_task(_forward(call, node_id, upload)) for node_id in self._peers()}
        self._forwards |= tasks
        for task in tasks:
            task.add_done_callback(self._forwards.discard)
        needed = len(self._service.status().voters) // 2
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PEERS_S):
                while tasks and needed > 0:
                    done, tasks = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                    needed -= sum(not task.cancelled() and task.result() for task in done)

    async def run(self) -> None:
        """One periodic round: catch up with the other voters, and delete expired output."""
        await asyncio.gather(*map(self._pull, self._peers()))
        with contextlib.suppress(Problem):
            await self.on_disk(self.store.evict)

    async def refresh(self) -> None:
        """Catch up with the other voters for at most ``PEERS_S``, before a read.

        Raises HistoryIncomplete if this voter has not yet caught up since its start, and knows of missing output.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PEERS_S):
                await asyncio.gather(*map(self._pull, self._peers()))
        if self._behind.intersection(self._peers()) - self._caught_up:
            raise HistoryIncomplete

    async def copy_from(self, node_id: str) -> None:
        """Fetch all output that one voter has and this one lacks. Raises one of ``PEER_FAULTS``."""
        while await self._pull_page(partial(ask_voter, self._service, node_id), node_id):
            pass
        self._caught_up.add(node_id)

    async def _pull(self, node_id: str) -> None:
        try:
            await self.copy_from(node_id)
        except PEER_FAULTS as error:
            log.debug(
                "cannot fetch item output from another voter action=output_unread from=%s error=%r", node_id, error
            )

    async def _pull_page(self, ask: Callable[..., Coroutine[Any, Any, dict[str, Any]]], node_id: str) -> bool:
        """Read a voter's next page of changes and fetch the output missing here. Returns whether more pages follow."""
        store_id, after = await self.on_disk(self.store.cursor, node_id)
        page = await ask("/work/output/changes", {"after": after, "store_id": store_id or "none"})
        if not page["items"]:
            return False
        for work_id, token, have in await self.on_disk(self._find_missing, page["items"]):
            self._behind.add(node_id)
            query = {"work_id": work_id, "token": token, "size": have.size, "points": have.points}
            if (found := (await ask("/work/output/stream", query))["stream"]) is not None:
                update = await self.on_disk(Update.from_json, found["update"])
                await self.on_disk(self.store.apply, [(update, found["created_at"], found["updated_s"])])
        await self.on_disk(self.store.set_cursor, node_id, page["store_id"], page["last"])
        self.share = page["last"] / max(1, page["last"], page.get("end", 0))
        return len(page["items"]) == CHANGES_PER_PAGE

    def _find_missing(self, changes: list[Any]) -> list[tuple[str, int, Position]]:
        found = []
        for work_id, token, *position in changes:
            stream = self.store.stream(work_id, token)
            have = Position() if stream is None else stream.position
            if have.lacks(Position(*position)):
                found.append((work_id, token, have))
        return found


OUTPUT_SYNC: web.AppKey[OutputSync] = web.AppKey("output_sync", OutputSync)


async def _forward(call: Call, node_id: str, upload: Forwarded) -> bool:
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
        await sync.forward(call, Forwarded("POST", UPLOAD_PATH, {}, {"updates": bodies}))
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
