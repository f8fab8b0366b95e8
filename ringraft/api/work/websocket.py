"""``/work/stream``: many calls in flight over one WebSocket.

The calls of a frame are validated and proposed in one iteration of the event loop, unless there are very many, and
without a task per call. They therefore share one log entry. Each result goes into the connection's outbox, and the
writer packs all waiting responses into one frame. ``dispatch`` proposes the calls, or forwards them if another node
leads.

Submitters' calls go through the fair queue, a few at a time. Workers' calls bypass it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Mapping
from itertools import groupby, islice
from typing import Any

from aiohttp import WSMsgType, web

from ringraft.api.server import strictjson
from ringraft.api.server.fair_queue import OWN_SLOTS, SLOT_BYTES, Ticket
from ringraft.api.server.read_your_writes import STREAM_INDEX_HEADER
from ringraft.api.server.route import Call
from ringraft.api.work.dispatch import DISPATCHER, FORGET, FRAME_BYTES_MAX, PROTOCOL, StreamCall, problem_answer
from ringraft.api.work.websocket_proxy import proxy_to_cluster
from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import Problem
from ringraft.base.request_error import RequestError
from ringraft.base.schema import INTEGER_MAX, NAME, Fault, shown
from ringraft.base.timeslice import yield_to_others
from ringraft.state.model import Command
from ringraft.telemetry import trace

log = logging.getLogger(__name__)

PING_S = 20.0
CALLS_PER_FRAME_MAX = 65_536
LONG_BYTES = 64 * 1024
"""After decoding a frame above this size, other tasks get to run. Decoding it takes 5 ms or more."""
GROUP_BYTES = OWN_SLOTS * SLOT_BYTES
"""Calls of a frame are started in groups of this size, which is a submitter's own share of the fair queue."""
SLICE_S = 0.02
"""After this long, processing a frame yields to the event loop."""
VERBS = frozenset(
    {"add", "add_batch", "claim", "start", "renew", "complete", "complete_batch", "fail", "release", "cancel"}
    | {"local_refused"}
)
PEER_WINDOW_FACTOR = 64
"""The factor by which another node's stream may exceed ``stream.window``. It carries the calls of all its clients."""
CLOSE_PROTOCOL = 1002
CLOSE_GOING_AWAY = 1001
_NAME_FITS = NAME.predicate()


async def work_stream(call: Call) -> web.StreamResponse:
    """Serve one WebSocket connection until it closes."""
    request = call.request
    if request.headers.get("Upgrade", "").lower() != "websocket":
        raise Problem(
            "bad_json", f"this route is a WebSocket: connect with Upgrade: websocket and the subprotocol {PROTOCOL}"
        )
    offered = [p.strip() for p in request.headers.get("Sec-WebSocket-Protocol", "").split(",")]
    if PROTOCOL not in offered:
        raise Problem("bad_json", f"the WebSocket handshake must offer the subprotocol {PROTOCOL}")
    if not call.service.has_log:
        return await proxy_to_cluster(call, PROTOCOL, FRAME_BYTES_MAX)
    await call.service.wait_limits(call.end_s)
    await call.service.wait_live(call.end_s)
    socket = web.WebSocketResponse(
        protocols=(PROTOCOL,),
        heartbeat=PING_S,
        max_msg_size=FRAME_BYTES_MAX,
        compress=False,
        writer_limit=FRAME_BYTES_MAX,
    )
    await socket.prepare(request)
    # In this task, every frame would resume all the coroutines of the HTTP server and its middleware.
    await asyncio.create_task(Connection(call, socket).serve(), name="stream-reader")
    return socket


class Connection:
    """Serves one client's ``/work/stream`` WebSocket: reads its calls and writes the responses."""

    def __init__(self, call: Call, socket: web.WebSocketResponse) -> None:
        self._call = call
        self._service = call.service
        self._dispatcher = call.request.app[DISPATCHER]
        self._socket = socket
        self._window: int = call.node.settings.stream.window
        self._window *= PEER_WINDOW_FACTOR if call.is_forwarded else 1
        self._depth_max: int = call.node.settings.http.json_depth_max
        self._timeout_s: float = call.left_s()
        self._trace_context = trace.span_context_of(call.request.headers.get(trace.TRACE_HEADER))
        self._is_forwarded = call.is_forwarded
        self._account_name = call.principal.account
        self._loop = asyncio.get_running_loop()
        self._in_flight = 0
        self._outbox: list[tuple[int, int, Mapping[str, object]]] = []
        self._filled = asyncio.Event()
        self.claims: set[StreamCall] = set()
        """The unanswered claims that may wait for an item."""
        self._tickets: set[Ticket] = set()
        """The fair queue tickets of this connection that are not granted yet."""

    async def serve(self) -> None:
        """Read calls until the client or this node closes the connection."""
        writer = asyncio.create_task(self._write(), name="stream-writer")
        stopper = asyncio.create_task(self._close_when_stopping(), name="stream-stopper")
        try:
            async for message in self._socket:
                if message.type is not WSMsgType.BINARY or not await self._take(message.data):
                    await self._socket.close(
                        code=CLOSE_PROTOCOL, message=b"a frame must be an array of [seq, verb, body]"
                    )
                    break
        finally:
            for ticket in self._tickets:
                ticket.cancel()
            for claim in self.claims:
                claim.forget()
            self._dispatcher.forget(self.claims)
            waiting = [claim.waiting for claim in self.claims if claim.waiting is not None]
            for task in (writer, stopper):
                task.cancel()
            await asyncio.gather(writer, stopper, *waiting, return_exceptions=True)

    async def _close_when_stopping(self) -> None:
        await self._service.stopping.wait()
        await self._socket.close(code=CLOSE_GOING_AWAY, message=b"shutting down")

    async def _write(self) -> None:
        sends_index = STREAM_INDEX_HEADER in self._call.request.headers
        try:
            while True:
                await self._filled.wait()
                self._filled.clear()
                batch, self._outbox = self._outbox, []
                self._in_flight -= len(batch)
                if sends_index:
                    index = max(self._call.node.replica.machine.index, self._service.acknowledged.index)
                    await self._socket.send_str(str(index))
                await self._socket.send_bytes(strictjson.pack(batch))
        except ConnectionResetError:
            log.debug("stream connection was reset action=stream_reset")

    async def _take(self, data: bytes) -> bool:
        """Start all calls of a frame. Returns False if the frame is malformed or the credential was revoked."""
        if self._service.admission.waiting or len(data) > GROUP_BYTES:
            await self._service.admission.resume()
        if self._call.is_revoked():
            return False
        try:
            calls, is_strict = strictjson.unpack_frame(data, depth_max=self._depth_max)
        except strictjson.NotStrict:
            return False
        if type(calls) is not list or len(calls) > CALLS_PER_FRAME_MAX or not all(map(_is_call, calls)):
            return False
        if len(data) > LONG_BYTES:
            await yield_to_others()
        if not self._service.has_limits.is_set():
            await self._service.has_limits.wait()
        clock = self._call.node.clock
        until_s = clock.monotonic_s() + SLICE_S
        call_bytes = 1 + len(data) // max(1, len(calls))
        group_size = max(1, GROUP_BYTES // call_bytes)
        for account, theirs in groupby(calls, self._account):
            while some := list(islice(theirs, group_size)):
                if account is None:
                    self._start_unqueued(some, is_strict)
                else:
                    self._submit(account, some, is_strict, call_bytes * len(some))
                if clock.monotonic_s() >= until_s:
                    await yield_to_others()
                    until_s = clock.monotonic_s() + SLICE_S
        return True

    def _account(self, one: list[Any]) -> str | None:
        """The account whose fair share the call uses; None if the call bypasses the fair queue."""
        verb = self._service.submission.verbs.get(one[1]) if type(one[1]) is str else None
        if verb is None or verb.role is not Role.SUBMITTER:
            return None
        return _principal(one[3]).account if self._is_forwarded and len(one) == 5 else self._account_name

    def _start_unqueued(self, calls: list[list[Any]], is_strict: bool) -> None:
        arrived_s = self._loop.time()
        for one in calls:
            if self._is_forwarded and one[1] == FORGET:
                self._forget(one[0])
            elif self._is_admitted(one[0]):
                self._begin((one,), is_strict, arrived_s)

    def _submit(self, account: str, calls: list[list[Any]], is_strict: bool, size_bytes: int) -> None:
        """Start a submitter's calls when the fair queue admits them, or reject them at the timeout."""
        calls = [one for one in calls if self._is_admitted(one[0])]
        if not calls:
            return
        arrived_s = self._loop.time()
        ticket = self._service.fair_queue.ask(account, size_bytes, len(calls))
        if ticket.granted.done() and not self._tickets:
            self._begin(calls, is_strict, arrived_s, ticket)
            return
        # Even a granted ticket waits behind earlier ones, because a call may refer to an item that an earlier call
        # adds.
        self._tickets.add(ticket)
        late = self._loop.call_at(arrived_s + self._timeout_s, ticket.cancel)

        def decided(granted: asyncio.Future[None]) -> None:
            late.cancel()
            self._tickets.discard(ticket)
            if not granted.cancelled():
                self._begin(calls, is_strict, arrived_s, ticket)
                return
            for one in calls:
                self._answer(one[0], ticket.refusal())

        ticket.granted.add_done_callback(decided)

    def _is_admitted(self, seq: int) -> bool:
        """Whether the call is within the stream's limit of calls in flight. If not, an error response is queued."""
        # A rejected call counts too, because its response uses memory until it is written.
        self._in_flight += 1
        if self._in_flight <= self._window:
            return True
        self._answer(seq, Problem("window_full", f"{self._window} calls are already in flight (stream.window)"))
        return False

    def _begin(
        self, calls: Iterable[list[Any]], is_strict: bool, arrived_s: float, ticket: Ticket | None = None
    ) -> None:
        for one in calls:
            try:
                begun = self._read(one, is_strict, arrived_s)
            except RequestError as error:
                self._answer(one[0], Problem.of(error))
                if ticket is not None:
                    ticket.answered()
                continue
            begun.ticket = ticket
            if begun.wait_s > 0:
                self.claims.add(begun)
            self._dispatcher.dispatch(begun)

    def _forget(self, seq: int) -> None:
        for claim in [claim for claim in self.claims if claim.seq == seq]:
            claim.forget()

    def _read(self, frame: list[Any], is_strict: bool, arrived_s: float) -> StreamCall:
        """Authorise and validate a call, and build its command. Raises Problem."""
        seq, name, body = frame[:3]
        principal, timeout_s, within = self._call.principal, self._timeout_s, self._trace_context
        if type(body) is dict and type(traceparent := body.pop(trace.TRACE_HEADER, None)) is str:
            within = trace.span_context_of(traceparent)
        if len(frame) == 5:
            if not self._is_forwarded:
                raise Problem("forbidden", "only a node of the cluster may call on behalf of another principal")
            principal, timeout_s = _principal(frame[3]), float(frame[4])
            within = str(frame[3][3]) if len(frame[3]) > 3 else ""
        if not self._is_forwarded:
            self._service.rate_limiter.take(principal)
        verb = self._service.submission.verbs.get(name) if type(name) is str and name in VERBS else None
        if verb is None:
            raise Problem(
                "invalid_field", f"{shown(name)} is not a stream verb; expected one of {', '.join(sorted(VERBS))}"
            )
        if not principal.may((verb.role,)):
            raise Problem("forbidden", f"{name} needs the role {verb.role}; this credential has {principal.role}")
        key = None
        if type(body) is dict and "idempotency_key" in body:
            key = body.pop("idempotency_key")
            if key is not None and not _NAME_FITS(key):
                raise Problem("invalid_field", "idempotency_key must be 1 to 128 printable characters",
                              faults=[Fault("/idempotency_key", "must be 1 to 128 printable characters")])  # fmt: skip
        verb.check(body)
        if not is_strict:
            try:
                body = strictjson.ordered(body, depth_max=self._depth_max)
            except strictjson.NotStrict as error:
                raise Problem("bad_json", str(error)) from None
        span = trace.NO_SPAN
        if within:
            span = trace.tracer.begin(trace.STREAM_SPAN.format(call=name), "SERVER", {}, within=within, context=within)
        if span.context:
            with trace.serving(span.context):
                op = verb.build(body, principal)
        else:
            op = verb.build(body, principal)
        wait_s = float(body.get("wait_s") or 0) if name == "claim" else 0.0
        command, end_s = Command(op, verb.key(principal, key, body)), arrived_s + timeout_s + wait_s
        call = StreamCall(self, seq, verb, body, command, principal, key, wait_s, end_s, self._is_forwarded)
        call.span = span
        return call

    def _answer(self, seq: int, problem: Problem) -> None:
        self.put(seq, *problem_answer(self._service, problem))

    def put(self, seq: int, status: int, body: Mapping[str, object]) -> None:
        """Queue the response to call ``seq``."""
        self._outbox.append((seq, status, body))
        self._filled.set()


def _is_call(one: Any) -> bool:
    return type(one) is list and len(one) in (3, 5) and type(one[0]) is int and 0 <= one[0] <= INTEGER_MAX


def _principal(asked_by: list[Any]) -> Principal:
    """The principal of a forwarded call."""
    name, role, node_id = asked_by[:3]
    return Principal(name, Role(role), node_id)
