"""Routes that read the attempts of an item, with their output and metrics.

Attempts are numbered in the order in which their leases were granted. An item's field ``attempt`` counts only failures.
This numbering also includes released and preempted attempts, and continues after a retry.
"""

from __future__ import annotations

import asyncio
import codecs
import time
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from itertools import pairwise
from typing import Final

from aiohttp import web

from ringraft.api.server.forward import Forwarded
from ringraft.api.server.route import Answer, Call, Reply, Route
from ringraft.api.server.stream_proxy import from_cluster
from ringraft.api.work.output_sync import OUTPUT_SYNC
from ringraft.api.work.routes import ITEM_ID, find_item, no_item
from ringraft.api.work.worker_log import FOLLOW_S_MAX, TEXT_TYPE, local_log, worker_log
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.clock import wall_s
from ringraft.base.schema import String
from ringraft.data import curve, resource_use
from ringraft.data.output import POINT_BYTES_MAX, Position, with_gap_marked
from ringraft.data.output_store import Stream
from ringraft.requests.output import AttemptQuery, LogQuery, MetricsQuery, OutputQuery
from ringraft.responses import work
from ringraft.responses.parts import Items
from ringraft.responses.work import AttemptRow, Metrics, Output, ResourceAmounts, Resources, WorkItem
from ringraft.state.matching import gpu_count
from ringraft.state.model import TOKENS_PER_ENTRY

POLL_S: Final = 0.2
LATE_OUTPUT_S: Final = 15.0
"""The time without new output after which a stopped attempt's output counts as complete.

A worker learns that the attempt was stopped at its next lease renewal, by default within 10 s.
"""


@dataclass(slots=True)
class Attempt:
    """One run of an item under one lease."""

    number: int
    token: int
    node_id: str
    is_leased: bool = False
    end: work.Attempt | None = None
    """The attempt's entry in the item's history. None while it is leased, and after the history has dropped it."""
    streams: dict[int, Stream] = field(default_factory=dict)
    """The stored output, by the rank of the gang member (0 without a gang)."""

    def is_complete(self, rank: int) -> bool:
        """Whether no further output is expected."""
        stream = self.streams.get(rank)
        if stream is not None and stream.position.is_closed:
            return True
        if self.is_leased or stream is None or self.end is None or self.end["outcome"] == "expired":
            return not self.is_leased
        ended_s = datetime.fromisoformat(self.end["at"]).timestamp()
        return wall_s() - max(ended_s, stream.updated_s) > LATE_OUTPUT_S


async def _attempts(call: Call) -> tuple[WorkItem, list[Attempt]]:
    """The item and its attempts, oldest first, as this voter knows them now."""
    sync, item = call.request.app[OUTPUT_SYNC], await find_item(call, call.params["id"])
    if item is None:
        raise await no_item(call, call.params["id"])
    by_entry: dict[int, Attempt] = {}

    def attempt(token: int, node_id: str) -> Attempt:
        return by_entry.setdefault(token // TOKENS_PER_ENTRY, Attempt(0, token, node_id))

    for entry in item["history"]:
        attempt(entry["token"], entry["node_id"]).end = entry
    for lease in (item["lease"], item.get("copy_lease")):
        if lease is not None:
            attempt(lease["token"], lease["node_id"]).is_leased = True
    for stream in await sync.on_disk(sync.store.streams, item["work_id"], item["created_at"]):
        attempt(stream.token, stream.node_id).streams[stream.rank] = stream
    found = [by_entry[entry] for entry in sorted(by_entry)]
    for number, one in enumerate(found, 1):
        one.number = number
    return item, found


async def _fresh_attempts(call: Call, rank: int) -> tuple[WorkItem, list[Attempt]]:
    """Return the item and its attempts, after fetching from the other voters any output that may be missing here."""
    item, found = await _attempts(call)
    if all(rank in one.streams and one.streams[rank].position.is_closed for one in found):
        return item, found
    await call.request.app[OUTPUT_SYNC].refresh()
    return await _attempts(call)


def _chosen(query: AttemptQuery, item: WorkItem, tries: list[Attempt]) -> Attempt | None:
    """The attempt that the query names, by default the newest. None if there has been none."""
    number, size = query.attempt, item["gang"]["size"] if item["gang"] else 1
    if query.rank >= size:
        raise Problem("not_found", f"{item['work_id']} has no rank {query.rank}; its highest is {size - 1}")
    if number is not None and number > len(tries):
        raise Problem("not_found", f"{item['work_id']} has no attempt {number}; it has had {len(tries)}")
    if number is None and item["state"] == "COMPLETED":
        # A copy that lost is newer than the attempt whose result counts.
        tries = [one for one in tries if one.end and one.end["outcome"] == "completed"] or tries
    return tries[(number or 0) - 1] if tries else None


async def _read(call: Call, attempt: Attempt, rank: int, offset: int) -> tuple[bytes, int]:
    """The stored output from ``offset`` on, and the offset of its end."""
    sync, stream = call.request.app[OUTPUT_SYNC], attempt.streams.get(rank)
    if stream is None or stream.position.size <= offset:
        return b"", offset
    read = partial(sync.store.read, stream.work_id, stream.token, Position(offset), with_points=False)
    if (found := await sync.on_disk(read)) is None:
        return b"", offset
    return with_gap_marked(found[1].data, offset, found[1].end.size), found[1].end.size


async def attempts(call: Call) -> Items[AttemptRow]:
    _, tries = await _fresh_attempts(call, rank=0)
    rows: list[AttemptRow] = [
        {
            "attempt": one.number,
            "token": one.token,
            "node_id": one.node_id,
            "outcome": one.end["outcome"] if one.end else None,
            "reason": one.end["reason"] if one.end else None,
            "ended_at": one.end["at"] if one.end else None,
            "output_bytes": one.streams[0].position.size if 0 in one.streams else 0,
        }
        for one in tries
    ]
    return {"items": rows}


async def output(call: Call) -> Output:
    """Return an attempt's output from an offset on. With ``wait_s``, wait for new output or the attempt's end."""
    query = call.query_as(OutputQuery)
    offset, until_s = query.offset, time.monotonic() + call.wait_s
    item, tries = await (_attempts(call) if offset and call.wait_s else _fresh_attempts(call, query.rank))
    while True:
        attempt, text, end = _chosen(query, item, tries), "", offset
        is_complete = item["finished_at"] is not None
        if attempt is not None:
            is_complete = attempt.is_complete(query.rank)
            data, end = await _read(call, attempt, query.rank, offset)
            # A UTF-8 character that is split at the end is left for the next request.
            text, used = codecs.utf_8_decode(data, "replace", is_complete)
            end -= len(data) - used
        if text or is_complete or time.monotonic() >= until_s or call.service.stopping.is_set():
            break
        await asyncio.sleep(POLL_S)
        item, tries = await _attempts(call)
    return {
        "attempt": attempt.number if attempt else 0,
        "attempts": len(tries),
        "token": attempt.token if attempt else None,
        "node_id": attempt.node_id if attempt else None,
        "state": item["state"],
        "text": text,
        "next_offset": end,
        "is_complete": is_complete,
    }


async def log(call: Call) -> Reply | web.StreamResponse:
    """Return an attempt's output as plain text. If the voters have no output of the newest attempt, ask its worker."""
    if call.is_forwarded:
        return await local_log(call)
    if not call.service.has_log:
        return await from_cluster(call, Forwarded.of(call))
    query = call.query_as(LogQuery)
    item, found = await _fresh_attempts(call, query.rank)
    if (attempt := _chosen(query, item, found)) is None:
        raise Problem("not_found", f"{item['work_id']} has not been tried yet, so it has no output")
    has_uploaded = any(one.streams for one in found if one.node_id == attempt.node_id)
    if not has_uploaded and attempt is found[-1] and not query.rank:
        # The attempt has only just started.
        try:
            return await worker_log(call, attempt.node_id)
        except Problem as problem:
            if problem.code not in ("not_found", "unreachable"):
                raise
    if not query.follow:
        return Reply((await _read(call, attempt, query.rank, 0))[0], content_type=TEXT_TYPE)
    return await _follow(call, attempt, query.rank)


async def _follow(call: Call, attempt: Attempt | None, rank: int) -> web.StreamResponse:
    response = web.StreamResponse(headers={"Content-Type": TEXT_TYPE})
    await response.prepare(call.request)
    offset, until_s = 0, time.monotonic() + FOLLOW_S_MAX
    while attempt is not None and time.monotonic() < until_s and not call.service.stopping.is_set():
        data, offset = await _read(call, attempt, rank, offset)
        await response.write(data)
        if attempt.is_complete(rank):
            break
        await asyncio.sleep(POLL_S)
        token = attempt.token
        attempt = next((one for one in (await _attempts(call))[1] if one.token == token), None)
    await response.write_eof()
    return response


async def metrics(call: Call) -> Metrics:
    """Return the metric points of one attempt, or one curve over all attempts."""
    sync, query = call.request.app[OUTPUT_SYNC], call.query_as(MetricsQuery)
    item, found = await _fresh_attempts(call, query.rank)
    if (attempt := _chosen(query, item, found)) is not None and query.attempt:
        found = [attempt]
    streams = [attempt.streams[query.rank] for attempt in found if query.rank in attempt.streams]

    def read() -> Metrics:
        points = (curve.written if query.attempt else curve.join)(sync.store.points(streams))
        if query.name:
            points = curve.only(points, query.name)
        x = next(filter(None, map(curve.x_field, points)), None)
        total = sum(map(sync.store.metrics_written, streams))
        return {"items": points, "x": x, "total": total, "diverged": curve.divergences(points)}

    return await sync.on_disk(read)


async def resources(call: Call) -> Resources:
    """Return what one attempt has used over time, and what that shows."""
    sync, query = call.request.app[OUTPUT_SYNC], call.query_as(AttemptQuery)
    item, all_attempts = await _fresh_attempts(call, query.rank)
    attempt, needs = _chosen(query, item, all_attempts), item["requirements"]
    stream = None if attempt is None else attempt.streams.get(query.rank)
    gpus = gpu_count(needs.get("gpu")) or None
    asked: ResourceAmounts = {"cpus": needs.get("cpus"), "memory_gb": needs.get("memory_gb"), "gpus": gpus}

    def read() -> Resources:
        counters = resource_use.parse(point.text for point in sync.store.resources(stream)) if stream else []
        start, overall = resource_use.Counters(), None
        if counters:
            gpu_memory_gb = max(sample.gpu_memory_gb for sample in counters)
            peaks = counters[-1]._replace(memory_gb=counters[-1].peak_memory_gb, gpu_memory_gb=gpu_memory_gb)
            overall = resource_use.use_between(start, peaks)
        return {
            "attempt": attempt.number if attempt else 0,
            "asked": asked,
            "items": [resource_use.use_between(*pair) for pair in pairwise([start, *counters])],
            "overall": overall,
            "findings": list(resource_use.findings(counters, asked, is_running=bool(attempt and attempt.is_leased))),
        }

    return await sync.on_disk(read)


def routes() -> list[Route]:
    route = partial(Route, roles=(Role.READER,), tag="work", path_fields=ITEM_ID)
    problems = ("not_found", "rate_limited", "disk_full", "no_leader")
    return [
        route("GET", "/work/item/{id}/attempts", attempts, summary="List an item's attempts", problems=problems,
              answers=[Answer(200, "All attempts, oldest first. A running attempt has no `outcome`.",
                              Items[AttemptRow])]),
        route("GET", "/work/item/{id}/log", log, summary="Get the output of an attempt as text", is_local=True,
              answers=[Answer(200, "The beginning and the end of the output.", str, "text/plain")],
              problems=(*problems, "unreachable"),
              query=LogQuery.schema()),
        route("GET", "/work/item/{id}/output", output, summary="Read the output of an attempt from an offset",
              doc="To follow an attempt, repeat the request with its `attempt` and `next_offset` until `is_complete`.",
              problems=problems,
              query=OutputQuery.schema(),
              answers=[Answer(200, "The new output. `attempt` is 0 before the first attempt.", Output)]),
        route("GET", "/work/item/{id}/resources", resources, summary="Get an attempt's CPU, memory and GPU use",
              problems=problems, query=AttemptQuery.schema(),
              answers=[Answer(200, "The samples, oldest first. A short attempt has none.", Resources)]),
        route("GET", "/work/item/{id}/metrics", metrics, summary="Get an item's metrics", problems=problems,
              query=MetricsQuery.schema(name=String(POINT_BYTES_MAX, 1)),
              doc="In the curve, a value whose step goes back replaces the same metric's values from that step on. "
                  "`diverged` has an entry for each metric whose last value is NaN or infinite: the first such "
                  "`value` after the last finite one, and its step `at` in the field `x`.",
              answers=[Answer(200, "The points, their step field `x`, and their number before downsampling.",
                              Metrics)]),
    ]  # fmt: skip
