"""Serves the cluster's events as pages, long polls and server-sent events."""

from __future__ import annotations

import asyncio
import json

from aiohttp import web

from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.visibility.gate import shown_to
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base.schema import Fault
from ringraft.replica.events import EventPage
from ringraft.requests.base import PAGE_MAX
from ringraft.requests.cluster import EventsQuery
from ringraft.responses import cluster
from ringraft.responses.cluster import Events
from ringraft.state.model import Event
from ringraft.state.view import rfc3339

SSE_TYPE = "text/event-stream"
KEEPALIVE_S = 15.0
POLL_S = 1.0
"""The interval at which an idle event stream checks whether this node is shutting down."""

READERS_MAX = 1024
"""The maximum number of event streams per node."""


async def events(call: Call) -> Events | web.StreamResponse:
    """Return a page of events, or stream them with ``Accept: text/event-stream``."""
    if SSE_TYPE in call.request.headers.get("Accept", ""):
        return await _stream(call)
    ring, query = call.node.replica.events, call.query_as(EventsQuery)
    since = query.since or 0
    if call.wait_s > 0:
        await ring.wait(since, min(call.wait_s, call.left_s()))
    found = ring.since(since, query.limit, newest=query.newest)
    shown = [event_view(event) for event in _wanted(call, found)]
    return {"items": shown, "next": found.next, "lost": found.lost}


def _wanted(call: Call, found: EventPage) -> list[Event]:
    left_out = tuple(f"{word}_" for word in call.query_as(EventsQuery).without)
    return [event for event in found.events if not f"{event.type}_".startswith(left_out)]


def event_view(event: Event) -> cluster.Event:
    """An event as the API shows it."""
    return {
        "seq": event.seq,
        "index": event.index,
        "type": str(event.type),
        "at": rfc3339(event.at_wall_ms),
        "data": event.data,
    }


async def _stream(call: Call) -> web.StreamResponse:
    service, ring, loop = call.service, call.node.replica.events, asyncio.get_running_loop()
    seq = _resumed_at(call)
    if service.event_readers >= READERS_MAX:
        raise Problem("rate_limited", f"this node already has {READERS_MAX} event streams; use another node")
    response = web.StreamResponse(headers={"Content-Type": SSE_TYPE, "Cache-Control": "no-store"})
    await response.prepare(call.request)
    service.event_readers += 1
    try:
        written_s = loop.time()
        while not service.stopping.is_set() and not call.is_revoked():
            page = ring.since(seq, PAGE_MAX)
            if page.lost:
                lost = json.dumps({"after": seq, "next": page.events[0].seq if page.events else page.next})
                await response.write(f"event: lost\ndata: {lost}\n\n".encode())
            seq = page.next
            if wanted := _wanted(call, page):
                written_s = loop.time()
                await response.write(b"".join(_as_sse(call, event) for event in wanted))
            elif loop.time() - written_s >= KEEPALIVE_S:
                # Also sent while all events are filtered out, because clients treat a silent stream as dead.
                written_s = loop.time()
                await response.write(b": still here\n\n")
            if not page.events:
                await ring.wait(seq, POLL_S)
    finally:
        service.event_readers -= 1
    await response.write_eof()
    return response


def _resumed_at(call: Call) -> int:
    text = call.request.headers.get("Last-Event-ID")
    if text is not None:
        if not text.isascii() or not text.isdigit() or len(text) > 16:
            raise problem_from_faults([Fault("Last-Event-ID", "must be the id of an event")])
        return int(text)
    since, newest_seq = call.query_as(EventsQuery).since, int(call.node.replica.events.newest_seq)
    return newest_seq if since is None else since


def _as_sse(call: Call, event: Event) -> bytes:
    shown = shown_to(call, cluster.Event, event_view(event))
    data = json.dumps(shown, separators=(",", ":"))
    return f"id: {event.seq}\nevent: {event.type}\ndata: {data}\n\n".encode()


def routes() -> list[Route]:
    return [
        Route(
            "GET", "/events", events, (Role.READER,), "List or stream events", "events",
            answers=[
                Answer(200, "A page. Pass `next` as `since` to continue.", Events),
                Answer(200, "A stream of new events.", str, SSE_TYPE),
            ],
            problems=("rate_limited",),
            query=EventsQuery.schema(),
            consistency=Consistency.STALE,
        )
    ]  # fmt: skip
