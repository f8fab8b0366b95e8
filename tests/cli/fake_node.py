"""A fake node that serves scripted responses and records the requests, for tests of the command line."""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import Callable
from typing import Any

from aiohttp import web

from ringraft.responses.work import WorkItem
from tests.cli.responses import whole
from tests.waiting import HANG_S

Answer = tuple[int, Any]


class FakeNode:
    """Serves ``answers[(method, path)]``: a (status, body), or a function of the request's query and body."""

    def __init__(self) -> None:
        self.answers: dict[tuple[str, str], Answer | Callable[[dict[str, str], Any], Answer]] = {
            ("GET", "/work/groups"): (200, {"items": [], "next_cursor": None})
        }
        self.shapes: dict[str, type] = {}
        """By path, the type whose required fields are added to an answer that lacks them."""
        self.requests: list[tuple[str, str, Any]] = []
        self.credentials: set[str | None] = set()
        """The ``Authorization`` headers received; None for a request without one."""
        self.address = ""
        self._loop = asyncio.new_event_loop()
        self._ready = threading.Event()
        self._thread = threading.Thread(target=self._serve, name="fake-node")

    def __enter__(self) -> FakeNode:
        self._thread.start()
        assert self._ready.wait(HANG_S)
        return self

    def __exit__(self, *exception: object) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(HANG_S)

    def _serve(self) -> None:
        runner = self._loop.run_until_complete(self._start())
        self._ready.set()
        self._loop.run_forever()
        self._loop.run_until_complete(runner.cleanup())
        self._loop.close()

    async def _start(self) -> web.AppRunner:
        app = web.Application()
        app.router.add_route("*", "/{path:.*}", self._answer)
        runner = web.AppRunner(app)
        await runner.setup()
        site = web.TCPSite(runner, "127.0.0.1", 0)
        await site.start()
        self.address = f"127.0.0.1:{runner.addresses[0][1]}"
        return runner

    async def _answer(self, request: web.Request) -> web.Response:
        self.credentials.add(request.headers.get("Authorization"))
        text = await request.text()
        body = json.loads(text) if text else None
        self.requests.append((request.method, request.path, body if body is not None else dict(request.query)))
        found = self.answers.get((request.method, request.path))
        if found is None:
            return problem(404, "not_found", f"nothing at {request.path}")
        status, value = found(dict(request.query), body) if callable(found) else found
        if status >= 400:
            return problem(status, value, f"refused with {value}")
        if isinstance(value, str):
            return web.Response(text=value)
        if request.path in self.shapes:
            value = whole(self.shapes[request.path], **value)
        return web.json_response(value, status=status)


def problem(status: int, code: str, detail: str) -> web.Response:
    outcome = "unknown" if status == 504 else "not_applied"
    body = {"status": status, "code": code, "detail": detail, "retryable": False, "outcome": outcome}
    return web.json_response(body, status=status, content_type="application/problem+json")


def item(work_id: str, state: str = "PENDING", **more: Any) -> dict[str, Any]:
    """A work item as the API shows it."""
    fields = {
        "work_id": work_id,
        "work_type": "selfplay",
        "config": {"num_games": 10},
        "priority": 50,
        "state": state,
        "attempt": 0,
        "max_attempts": 3,
        "created_at": "2026-01-01T00:00:00.000Z",
        "artifacts": [],
    }
    return whole(WorkItem, **fields | more)


def voter(node_id: str, **more: Any) -> dict[str, Any]:
    return {
        "node_id": node_id, "url": f"http://{node_id}:8770", "role": "follower", "applied_index": 123_456_789,
        "behind": 123_456, "last_contact_s": 0.123, "priority": 0, "alive": True, **more,
    }  # fmt: skip


def queue(**more: Any) -> dict[str, Any]:
    return {"ready": 0, "leased": 0, "delayed": 0, "blocked": 0, "failed": 0, "oldest_age_s": None, **more}


def status_data(**more: Any) -> dict[str, Any]:
    rows = [voter("n1"), voter("n2"), voter("n3")]
    cluster = {
        "node_id": "n1", "cluster_id": "c-1", "leader_id": "n1", "term": 7, "mode": {"consensus": "raft"},
        "voters": rows, "voters_alive": 3, "quorum_size": 2, "has_quorum": True, "alive_peers": 4,
        "background_loops": {"load": {"fault": None}}, "out_of_service": [],
    }  # fmt: skip
    work = {
        "total_items": 0, "queues": {}, "demands": [], "leases_by_node": {}, "paused_types": [],
        "backpressure": {"active": False, "items_max": 10},
    }  # fmt: skip
    cluster |= more.pop("status", {})
    more = {"pools": [], "failed_checks": [], "problems": [], "problems_total": len(more.get("problems", ()))} | more
    return {"status": cluster, "voters": {}, "work": work | more.pop("work", {}), "peers": [], "events": [], **more}
