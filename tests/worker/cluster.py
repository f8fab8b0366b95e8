"""An in-memory fake cluster with the ``/work/…`` routes that a worker uses, and fault injection."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from typing import Any

from aiohttp import web

from ringraft.client import ApiError, ClientError, Unreachable
from ringraft.worker.item import LeasedItem, read_leased

POLL_S = 0.3


def refusal(status: int, code: str, *, retryable: bool = False) -> ApiError:
    return ApiError(status, {"code": code, "detail": code, "retryable": retryable, "outcome": "not_applied"})


def api_item(**fields: Any) -> dict[str, Any]:
    """Return an item in the API's format, with every field that a worker needs."""
    if "game" in fields:
        fields["game"] = {"version": 1, **fields["game"]}
    if "checkpoint" in fields:
        fields["checkpoint"] = {"token": 0, "serial": 1, "bytes": 0, "saved_at": "earlier", **fields["checkpoint"]}
    empty = {"config": {}, "requirements": {}, "history": [], "depends_on": []}
    absent = dict.fromkeys(("lease", "timeout_s", "progress", "gang", "parent", "result"))
    return {"work_id": "a", "work_type": "t", "attempt": 0, "max_attempts": 3, **empty, **absent, **fields}


def leased(**fields: Any) -> LeasedItem:
    lease = {"node_id": "w1", "token": 1, **fields.pop("lease", {})}
    return read_leased(api_item(lease=lease, **fields))


class FakeCluster:
    """Replaces ``ringraft.client.Client``. ``calls`` records every request in order."""

    def __init__(self) -> None:
        self.items: dict[str, dict[str, Any]] = {}
        self.calls: list[tuple[str, dict[str, Any]]] = []
        self.keys: list[str | None] = []
        self.faults: dict[str, list[ClientError]] = {}
        """Errors that the next calls of a path raise."""
        self.refuses_progress = False
        """If True, the next renewal that carries progress is refused."""
        self.is_unreachable = False
        self.is_draining = False
        """If True, claims get no items and the reason ``node_draining``."""
        self.server_errors_for: set[str] = set()
        """Items whose reports are answered with status 500."""
        self.drops_connection_for: set[str] = set()
        """Items whose reports break the connection."""
        self.preempted: set[str] = set()
        """Items that are preempted at their next renewal."""
        self.reports: dict[str, list[dict[str, Any]]] = {"complete": [], "fail": [], "release": []}
        """Accepted reports by verb."""
        self.capable: list[dict[str, Any]] = []
        """The workers that could run any item."""
        self.models: list[dict[str, Any]] = []
        """The rows of ``GET /models``."""
        self.loop_state = "running"
        self.progress: dict[str, Any] = {}
        self.streamed: list[tuple[str, dict[str, Any]]] = []
        """The calls that came over the WebSocket stream. They are in ``calls`` too."""
        self.has_stream = True
        self.stores_output = True
        """If False, it is like voters of release 0.8."""
        self._tokens = itertools.count(4096)
        self._granted: dict[str, list[dict[str, Any]]] = {}
        self._changed = asyncio.Event()

    def add(self, work_id: str, work_type: str, config: dict[str, Any] | None = None, **fields: Any) -> None:
        fields = {"state": "PENDING", "newest": 0, **fields}
        self.items[work_id] = api_item(work_id=work_id, work_type=work_type, config=config or {}, **fields)
        self._changed.set()

    def grant(self, work_id: str, node_id: str) -> int:
        """Lease an item to a node, and return the fencing token."""
        item, token = self.items[work_id], next(self._tokens)
        item.update(state="ASSIGNED", newest=token, lease={"node_id": node_id, "token": token, "expires_at": "later"})
        return token

    def expire(self, work_id: str) -> None:
        self.items[work_id].update(state="PENDING", lease=None)

    def cancel(self, work_id: str) -> None:
        self.items[work_id].update(state="CANCELLED", lease=None)

    def state(self, work_id: str) -> str:
        return str(self.items[work_id]["state"])

    def paths(self) -> list[str]:
        return [path for path, _ in self.calls]

    async def get(self, path: str, **options: Any) -> Any:
        self.calls.append((path, {}))
        if self.is_unreachable:
            raise Unreachable("nobody there", "not_applied")
        if path == "/models":
            return {"items": [{"trained": [], **row} for row in self.models]}
        if path.startswith("/datasets/"):
            raise refusal(404, "not_found")
        if path.startswith("/loop/status"):
            return {"state": self.loop_state}
        if path == "/peers":
            return [{"node_id": "w1", "addresses": ["127.0.0.1:1"]}]
        if path.startswith("/work/capable/"):
            return {"items": self.capable}
        if path.startswith("/work/item/"):
            return self._item(path.removeprefix("/work/item/"))
        node_id = path.removeprefix("/work/for-node/")
        held = [item for item in self.items.values() if item["lease"] and item["lease"]["node_id"] == node_id]
        return {"node_id": node_id, "work_items": held, "count": len(held)}

    def _item(self, work_id: str) -> dict[str, Any]:
        if work_id not in self.items:
            raise refusal(404, "not_found")
        return self.items[work_id]

    async def post(self, path: str, body: Any = None, **options: Any) -> Any:
        self.calls.append((path, body))
        self.keys.append(options.get("key"))
        if self.faults.get(path):
            raise self.faults[path].pop(0)
        if self.is_unreachable:
            raise Unreachable("nobody there", "not_applied")
        match path:
            case "/nodes/register":
                return {"status": "registered", "freed": 0, "allow_secrets": body.get("allow_secrets", [])}
            case "/work/claim":
                return await self._claim(body, options.get("key"))
            case "/work/complete_batch":
                return {"items": [self._complete_one(one) for one in body["items"]]}
            case "/work/start":
                self._held(body)["state"] = "RUNNING"
                return {"status": "running"}
            case "/work/reclaim":
                raise refusal(404, "not_found")
            case "/work/output":
                return {"items": [update["end"] for update in body["updates"]]}
            case "/work/checkpoint":
                return self._save(body)
            case "/work/renew":
                if self.refuses_progress and any("progress" in lease for lease in body["leases"]):
                    self.refuses_progress = False
                    raise refusal(413, "too_large")
                return {"leases": [self._renew(lease) for lease in body["leases"]]}
        return self._report(path.removeprefix("/work/"), body)

    def _complete_one(self, body: dict[str, Any]) -> dict[str, Any]:
        try:
            self._report("complete", body)
        except ApiError as error:
            return {"status": "refused", "code": error.code}
        return {"status": "completed"}

    def call(self, verb: str, body: Any, *, deadline_s: float | None = None) -> asyncio.Future[Any]:
        """Like ``ringraft.client.Stream.call``."""

        async def answer() -> Any:
            if not self.has_stream:
                raise Unreachable("no WebSockets", "not_applied")
            self.streamed.append((verb, body))
            return await self.post(f"/work/{verb}", body)

        return asyncio.ensure_future(answer())

    async def close(self) -> None:
        pass

    async def _claim(self, body: dict[str, Any], key: str | None) -> dict[str, Any]:
        if key is not None and key in self._granted:
            return {"items": self._granted[key], "reasons": {}}
        if self.is_draining:
            return {"items": [], "work": None, "reasons": {"node_draining": 0}}
        end_s = asyncio.get_running_loop().time() + min(POLL_S, body["wait_s"])
        while True:
            found = [i for i in self.items.values() if i["state"] == "PENDING" and i["work_type"] in body["work_types"]]
            left_s = end_s - asyncio.get_running_loop().time()
            if found or left_s <= 0:
                break
            self._changed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(left_s):
                    await self._changed.wait()
        granted = found[: body["max_items"]]
        for item in granted:
            self.grant(item["work_id"], body["node_id"])
        items = [{**item, "lease": dict(item["lease"])} for item in granted]
        if key is not None and items:
            self._granted[key] = items
        return {"items": items, "work": items[0] if items else None, "reasons": {}}

    def _save(self, body: dict[str, Any]) -> dict[str, Any]:
        item = self.items[body["work_id"]]
        if body["token"] != item["newest"]:
            raise refusal(409, "stale_token")
        if "checkpoint" in body:
            defaults = {"rank": 0, "written_ms": 0, "is_last": False, "saved_at": "earlier"}
            new = {**defaults, **body["checkpoint"], "token": body["token"]}
            saves = item.get("checkpoint", {}).get("saves", [])
            previous = saves[-1:] if new.get("replaces_newest") else saves[:1]
            item["checkpoint"] = item.get("checkpoint", {}) | new | {"saves": [new, *previous]}
        if "output" in body:
            assert self.stores_output
            item["checkpoint"] = item["checkpoint"] | {"output": body["output"] | {"token": body["token"]}}
        if "partial_artifacts" in body:
            item["partial_artifacts"] = body["partial_artifacts"]
        if "progress" in body:
            self.progress[body["work_id"]] = body["progress"]
        return {"status": "saved", **({"has_checkpoint": "checkpoint" in item} if self.stores_output else {})}

    def _held(self, body: dict[str, Any]) -> dict[str, Any]:
        item = self.items.get(body["work_id"])
        if item is None:
            raise refusal(404, "not_found")
        if body["token"] < item["newest"]:
            raise refusal(409, "stale_token")
        if item["state"] in ("COMPLETED", "FAILED", "CANCELLED"):
            raise refusal(409, "already_final")
        if item["lease"] is None and item["state"] != "PENDING":
            raise refusal(409, "wrong_state")
        return item

    def _renew(self, lease: dict[str, Any]) -> dict[str, Any]:
        item = self.items[lease["work_id"]]
        if "progress" in lease:
            self.progress[lease["work_id"]] = lease["progress"]
        if item["state"] == "CANCELLED":
            return {"work_id": lease["work_id"], "ok": True, "expires_at": None, "cancel": True}
        if item["state"] == "FAILED":
            return {"work_id": lease["work_id"], "ok": False, "code": "already_final"}
        if lease["work_id"] in self.preempted:
            self.preempted.remove(lease["work_id"])
            item.update(state="PENDING", lease=None)
            return {"work_id": lease["work_id"], "ok": False, "code": "preempted"}
        if item["lease"] is None and item["newest"] == lease["token"]:
            return {"work_id": lease["work_id"], "ok": False, "code": "wrong_state"}
        if item["lease"] is None or item["lease"]["token"] != lease["token"]:
            return {"work_id": lease["work_id"], "ok": False, "code": "stale_token"}
        return {"work_id": lease["work_id"], "ok": True, "expires_at": "later", "cancel": False}

    def _report(self, verb: str, body: dict[str, Any]) -> dict[str, Any]:
        if body["work_id"] in self.server_errors_for:
            raise refusal(500, "internal")
        if body["work_id"] in self.drops_connection_for:
            raise Unreachable("cut", "unknown")
        item = self._held(body)
        final = {"complete": "COMPLETED", "fail": "FAILED", "release": "PENDING"}[verb]
        item.update(state=final, lease=None)
        self.reports[verb].append(body)
        return {"status": verb}

    def application(self) -> web.Application:
        """Return an HTTP application that serves this cluster, for workers in separate processes."""

        async def handle(request: web.Request) -> web.Response:
            body = await request.json() if request.can_read_body else None
            try:
                if request.method == "GET":
                    return web.json_response(await self.get(request.path))
                return web.json_response(
                    await self.post(request.path, body, key=request.headers.get("Idempotency-Key"))
                )
            except ApiError as error:
                return web.json_response(error.problem, status=error.status)

        app = web.Application()
        app.router.add_route("*", "/{path:.*}", handle)
        return app
