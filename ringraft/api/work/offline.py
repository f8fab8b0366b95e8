"""Offline adds (``?local=1``): stored on this node while it has no quorum, and submitted when there is a leader.

An offline add is not acknowledged as applied. It uses one idempotency key for the first attempt and for all later ones,
so it has at most one effect.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Mapping

from aiohttp import web

from ringraft.api.server import strictjson
from ringraft.api.server.leader import submit_verb
from ringraft.api.server.partition import is_cut_off
from ringraft.api.server.permissions import gate
from ringraft.api.server.route import Answer, Call, Consistency, Reply, Route
from ringraft.api.server.service import Service
from ringraft.api.server.verbs import Body, Verb
from ringraft.api.work.dispatch import Dispatcher, StreamCall
from ringraft.auth.principals import ADMIN, Principal, Role
from ringraft.auth.problems import Problem
from ringraft.base.request_error import RequestError
from ringraft.client.fields import fields_of
from ringraft.replica.offline_adds import KeyTaken, LocalAdd, LocalAdds, LocalFull, LocalState
from ringraft.requests.work import NewWorkItem, NewWorkItems, OfflineAddsQuery, RefusedOfflineAdd
from ringraft.responses.parts import Page
from ringraft.responses.work import HeldOffline, OfflineAdd
from ringraft.state.commands import Op
from ringraft.state.model import Command
from ringraft.state.view import rfc3339

log = logging.getLogger(__name__)

STORE_AFTER_ERRORS = frozenset({"no_leader", "no_quorum", "commit_unknown"})
"""Error codes after which an add is stored on this node: it was not applied, or its key makes a retry safe."""
SUBMIT_S = 5.0
"""The timeout of one attempt to submit a stored add."""
POLL_S = 0.2
"""The interval for checking for a leader while adds are stored."""
PAUSE_S = 0.5
"""The pause after a retryable failure, such as an overloaded cluster or an election."""
BUSY_STATUS = frozenset({429, 500, 503, 504})
"""HTTP statuses after which a stored add is submitted again."""


class OfflineAdds:
    """Stores requests to add items while there is no quorum, and submits them later."""

    def __init__(self, service: Service, dispatcher: Dispatcher, adds: LocalAdds) -> None:
        self._dispatcher = dispatcher
        self._service = service
        self._adds = adds

    async def ask(self, call: Call, verb: Verb, op: Op) -> Reply:
        """Submit a request to add items. Without a quorum, store it on this node and return 202. Raises Problem."""
        service = self._service
        call.key = call.key or _key_by_ids(verb.name, call.body)
        if call.key is None:
            message = (
                "local=1 needs an Idempotency-Key, or a work_id in each item; otherwise items could be added twice"
            )
            raise Problem("invalid_field", message)
        if not is_cut_off(service.status(), service.node.membership.members()):
            try:
                return await submit_verb(call, verb, call.command(verb, op))
            except Problem as problem:
                if problem.code not in STORE_AFTER_ERRORS:
                    raise
        gate.check(service.node.replica.machine.tables, call.principal, op)
        return await self._store(call, verb)

    async def _store(self, call: Call, verb: Verb) -> Reply:
        assert call.key is not None
        caller = call.principal
        size_bytes = len(strictjson.canonical(call.body))
        now_ms = self._service.node.clock.wall_ms()
        add = LocalAdd(
            0, verb.name, call.body, call.key, caller.name, str(caller.role), caller.node_id, now_ms, size_bytes
        )
        try:
            taken = await self._adds.take(add)
        except LocalFull as error:
            raise Problem("queue_full", str(error)) from None
        except KeyTaken as error:
            raise Problem("idempotency_mismatch", str(error)) from None
        except OSError as error:
            raise Problem("disk_full", f"the request could not be stored on this node: {error.strerror}") from None
        log.info(
            "no quorum; stored new work on this node to submit it later action=local_taken key=%s verb=%s by=%s",
            taken.key,
            taken.verb,
            taken.principal,
        )
        held: HeldOffline = {**self._view(taken), "status": "queued_locally", "outcome": "unknown"}
        return Reply(held, 202)

    def _retention_ms(self) -> int:
        limits = self._service.node.replica.machine.limits
        return int(limits.retention_ms)

    def _view(self, add: LocalAdd) -> OfflineAdd:
        items = _items_of(add.verb, add.body)
        return {
            "key": add.key,
            "node_id": self._service.node_id,
            "verb": "add_batch" if add.verb == "add_batch" else "add",
            "state": add.state.value,
            "count": len(items),
            "work_ids": [item.work_id for item in items if item.work_id],
            "taken_at": rfc3339(add.taken_wall_ms),
            "hand_in_by": rfc3339(add.taken_wall_ms + self._retention_ms() // 2),
            "code": add.code or None,
            "detail": add.detail or None,
            "ended_at": rfc3339(add.ended_wall_ms),
        }

    def page(self, after: int, limit: int) -> Page[OfflineAdd]:
        """The stored requests to add items after number ``after``, oldest first, and the cursor of the next page."""
        found = [add for add in self._adds.listed() if add.number > after]
        next_cursor = str(found[limit - 1].number) if len(found) > limit else None
        return {"items": [self._view(add) for add in found[:limit]], "next_cursor": next_cursor}

    async def run(self) -> None:
        """Submit the stored adds in order, until cancelled."""
        while True:
            self._adds.changed.clear()
            add = self._adds.next()
            if add is None:
                await self._adds.changed.wait()
                continue
            try:
                await self._advance(add)
            except OSError as error:
                # The add is still queued on disk, so it is submitted again with the same key.
                log.error(
                    "cannot update the file of work accepted while offline action=local_disk key=%s error=%s",
                    add.key,
                    error,
                )
                await asyncio.sleep(PAUSE_S)

    async def _advance(self, add: LocalAdd) -> None:
        """Submit a stored request to add items, expire it, or report its rejection. Raises OSError."""
        if add.state is not LocalState.QUEUED:
            await self._report_end(add)
        elif self._adds.is_too_old(add, self._retention_ms()):
            message = "no quorum accepted the add within half of queue.retention_s; add it again if you still need it"
            await self._end(add, LocalState.EXPIRED, "expired", message)
        elif self._service.brief_status().acting_leader_id is None or self._service.why_not_live() is not None:
            await asyncio.sleep(POLL_S)
        else:
            await self._submit(add)

    async def _submit(self, add: LocalAdd) -> None:
        principal = Principal(add.principal, Role(add.role), add.node_id)
        verb = self._service.submission.verbs[add.verb]
        try:
            op = verb.build(verb.check(add.body), principal)
        except RequestError as error:
            await self._end(add, LocalState.REFUSED, error.code, error.detail)
            return
        status, body = await self._send(verb, add.body, op, principal, add.key)
        if status == 200:
            log.info(
                "submitted work that this node accepted while offline action=local_handed_in key=%s verb=%s",
                add.key,
                add.verb,
            )
            await self._adds.remove(add)
        elif status in BUSY_STATUS:
            log.info(
                "the cluster is busy; will resubmit work that this node accepted while offline "
                "action=local_later key=%s code=%s",
                add.key,
                body.get("code"),
            )
            await asyncio.sleep(PAUSE_S)
        else:
            await self._end(add, LocalState.REFUSED, str(body.get("code")), str(body.get("detail")))

    async def _end(self, add: LocalAdd, state: LocalState, code: str, detail: str) -> None:
        log.warning(
            "gave up submitting work accepted while offline action=local_%s key=%s code=%s detail=%s",
            state,
            add.key,
            code,
            detail,
        )
        await self._adds.end(add, state, code, detail)

    async def _report_end(self, add: LocalAdd) -> None:
        """Publish an event for a stored request to add items that was rejected or has expired."""
        body = fields_of(lambda: RefusedOfflineAdd)(
            code=add.code, detail=add.detail, key=add.key, node_id=self._service.node_id, verb=add.verb
        )
        verb = self._service.submission.verbs["local_refused"]
        status, _ = await self._send(verb, body, verb.build(body, ADMIN), ADMIN, None)
        if status in BUSY_STATUS:
            await asyncio.sleep(PAUSE_S)
        else:
            await self._adds.mark_published(add)

    async def _send(
        self, verb: Verb, body: Body, op: Op, principal: Principal, key: str | None
    ) -> tuple[int, Mapping[str, object]]:
        """Submit a command through the stream dispatcher and return the status and body."""
        answer = _Answer()
        command = Command(op, verb.key(principal, key, body))
        end_s = asyncio.get_running_loop().time() + SUBMIT_S
        self._dispatcher.dispatch(StreamCall(answer, 0, verb, body, command, principal, key, 0.0, end_s, False))
        return await answer.arrived


OFFLINE_ADDS = web.AppKey("offline_adds", OfflineAdds)
"""The application key of the node's ``OfflineAdds``. Only a voter has one."""


class _Answer:
    """Receives the dispatcher's response to a single call."""

    def __init__(self) -> None:
        self.claims: set[StreamCall] = set()
        self.arrived: asyncio.Future[tuple[int, Mapping[str, object]]] = asyncio.get_running_loop().create_future()

    def put(self, seq: int, status: int, body: Mapping[str, object]) -> None:
        if not self.arrived.done():
            self.arrived.set_result((status, body))


def _items_of(verb: str, body: Body) -> list[NewWorkItem]:
    return [NewWorkItem.of(item) for item in (NewWorkItems.of(body).items if verb == "add_batch" else [body])]


def _key_by_ids(verb: str, body: Body) -> str | None:
    """An idempotency key derived from the body; None unless every item has an id."""
    if not all(item.work_id for item in _items_of(verb, body)):
        return None
    return f"local-{hashlib.sha256(strictjson.canonical(body).encode()).hexdigest()[:32]}"


async def local(call: Call) -> Page[OfflineAdd]:
    """Return a page of the requests to add items that this node stored while it had no quorum."""
    adds, query = call.request.app.get(OFFLINE_ADDS), call.query_as(OfflineAddsQuery)
    if adds is None:
        return {"items": [], "next_cursor": None}
    return adds.page(int(query.cursor or 0), query.limit)


QUEUED = Answer(
    202,
    "With `local=1` and no quorum: the request is stored durably on this node only. It is not acknowledged yet.",
    HeldOffline,
)


def routes() -> list[Route]:
    return [
        Route("GET", "/work/local", local, (Role.READER,),
              "List the add requests stored on this node while it had no quorum", "work",
              answers=[Answer(200, "A page, oldest first.", Page[OfflineAdd])],
              query=OfflineAddsQuery.schema(), consistency=Consistency.STALE),
    ]  # fmt: skip
