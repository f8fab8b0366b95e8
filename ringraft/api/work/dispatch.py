"""Runs the calls of ``/work/stream``: proposes them on the leader, and forwards them from a follower.

A follower has one stream to the leader, which all its clients share. A forwarded call has an idempotency key, generated
if the client sent none. The call is resent with that key to each new leader until it is answered or times out, so it
has at most one effect.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Mapping, Set
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

import aiohttp
import msgspec
from aiohttp import web

from ringraft.api.server import strictjson, unarchive
from ringraft.api.server.fair_queue import Ticket
from ringraft.api.server.forward import CONNECT_S_MAX
from ringraft.api.server.permissions import gate
from ringraft.api.server.read_your_writes import STREAM_INDEX_HEADER
from ringraft.api.server.retries import after_write, is_for_next_leader, leaves_unknown, unanswered
from ringraft.api.server.review.reports import Review
from ringraft.api.server.service import Service, generate_key
from ringraft.api.server.verbs import Body, Verb
from ringraft.auth.node_signature import SIGNATURE_HEADER
from ringraft.auth.principals import ADMIN, Principal
from ringraft.auth.problems import Problem, document
from ringraft.consensus.base import ProposalError, Unavailable
from ringraft.reach.address_book import strip_scheme
from ringraft.replica.replica import WaitersFull, may_wait
from ringraft.responses import errors
from ringraft.state.commands import Claim, Retry
from ringraft.state.model import Command, Done, Outcome, Rejected
from ringraft.telemetry import trace

log = logging.getLogger(__name__)

PATH = "/work/stream"
CALLS_MAX = 65_536
"""The limit on unanswered forwarded calls. Further calls get 429."""

FRAME_CALLS_MAX = 4096
SWEEP_S = 0.1
PING_S = 2.0
"""The ping interval. A leader that does not answer pings is considered gone."""


PROTOCOL = "ringraft.v1"

FRAME_BYTES_MAX = 16 * 1024 * 1024

FORGET = "forget"
"""The stream verb with which a node cancels a forwarded call whose client has disconnected. It gets no response."""

_DEADLINE_FLOOR_S = 0.01


class Responder(Protocol):
    """Receives the responses to ``/work/stream`` calls from the dispatcher."""

    claims: set[StreamCall]
    """The unanswered claims that may wait for an item."""

    def put(self, seq: int, status: int, body: Mapping[str, object]) -> None: ...


@dataclass(slots=True, eq=False)
class StreamCall:
    """One operation, such as a claim, that was sent over the ``/work/stream`` WebSocket and awaits its response."""

    connection: Responder
    seq: int
    verb: Verb
    body: Body
    command: Command
    principal: Principal
    key: str | None
    wait_s: float
    end_s: float
    is_forwarded: bool
    was_sent: bool = False
    """The call was forwarded and has no response yet."""
    is_unknown: bool = False
    """The call was forwarded on a connection that broke, so it may have been applied."""
    waiting: asyncio.Task[Outcome] | None = None
    """The long poll of a claim that found no item, or the submission of a call that needs a review or the archive."""
    is_forgotten: bool = False
    """The client has disconnected."""
    span: trace.Span = trace.NO_SPAN
    """The tracing span; empty unless the call belongs to a trace."""
    ticket: Ticket | None = None
    """The fair queue ticket of a submitter's call."""

    def answer(self, status: int, body: Mapping[str, object]) -> None:
        if self.ticket is not None:
            self.ticket.answered()
        if self.wait_s > 0:
            self.connection.claims.discard(self)
        if self.span.context:
            self.span.end({"http.response.status_code": status}, has_failed=status >= 500)
            with trace.serving(self.span.context):
                log.debug("stream call served action=stream_call_answered verb=%s status=%d by=%s",
                          self.verb.name, status, self.principal.name)  # fmt: skip
        self.connection.put(self.seq, status, body)

    def forget(self) -> None:
        """Cancel a claim that is waiting for items, because its client is gone and would not receive them."""
        self.is_forgotten = True
        if self.waiting is not None:
            self.waiting.cancel()


def problem_answer(service: Service, problem: Problem) -> tuple[int, errors.Problem]:
    """The status and body of an error response."""
    body = document(problem, instance=generate_key()[5:21], where=service.leader_hint())
    return problem.kind.status, body


class Dispatcher:
    """Proposes a node's ``/work/stream`` calls to Raft if the node leads, or else forwards them to the leader."""

    def __init__(self, service: Service, review: Review) -> None:
        self._service = service
        self._review = review
        self._calls: dict[int, StreamCall] = {}
        self._unsent: dict[int, None] = {}
        self._forgotten: list[int] = []
        """Forwarded calls to cancel at the leader."""
        self._numbers = itertools.count(1)
        self._wanted = asyncio.Event()
        service.leaders.subscribe(self._wanted.set)
        self._tasks: list[asyncio.Task[None]] = []

    def __len__(self) -> int:
        """The number of unanswered forwarded calls."""
        return len(self._calls)

    def dispatch(self, call: StreamCall) -> None:
        """Propose the call if this node leads, else forward it to the leader."""
        node = self._service.node
        try:
            call.command = gate.permit(
                node.replica.machine.tables,
                call.principal,
                call.command,
                action=f"stream {call.verb.name}",
                node_id=self._service.node_id,
                request_id=call.span.context,
            )
        except Problem as problem:
            call.answer(*problem_answer(self._service, problem))
            return
        if type(call.command.op) is Retry:
            self._dispatch_with_archived(call)
            return
        if self._review.concerns(call.principal, call.command.op):
            left_s = call.end_s - asyncio.get_running_loop().time()
            call.waiting = asyncio.create_task(self._review.submit(call.principal, call.command, left_s), name="review")
            call.waiting.add_done_callback(partial(self._on_outcome, call))
            return
        # No leader check is needed first: on a follower the proposal fails at once.
        left_s = call.end_s - call.wait_s - asyncio.get_running_loop().time()
        command = call.command
        may_repeat = call.wait_s > 0
        if type(command.op) is Claim and node.replica.scheduler.has_choice(node.replica.machine.tables):
            command, may_repeat = node.replica.advised(command), True
        future = node.consensus.propose(command, deadline_s=max(_DEADLINE_FLOOR_S, left_s))
        if call.span.context:
            trace.tracer.follow(trace.PROPOSE_SPAN, future, within=call.span.context)
        future.add_done_callback(partial(self._on_first_outcome if may_repeat else self._on_outcome, call))

    def _dispatch_with_archived(self, call: StreamCall) -> None:
        left_s = call.end_s - asyncio.get_running_loop().time()
        submission = unarchive.submit(self._service.node, call.command, left_s)
        call.waiting = asyncio.create_task(submission, name="stream-unarchive")
        call.waiting.add_done_callback(partial(self._on_outcome, call))

    def _on_first_outcome(self, call: StreamCall, done: asyncio.Future[Outcome]) -> None:
        """Handle the outcome of a call's proposal. A long-polling claim that got no item continues in its own task."""
        if done.cancelled() or done.exception() is not None or not may_wait(done.result()):
            self._on_outcome(call, done)
        elif not call.is_forgotten:
            left_s = call.end_s - asyncio.get_running_loop().time()
            claim = self._service.node.replica.claim_later(
                call.command,
                done.result(),
                deadline_s=max(_DEADLINE_FLOOR_S, left_s - call.wait_s),
                wait_s=min(call.wait_s, max(0.0, left_s)),
            )
            with trace.serving(call.span.context):
                call.waiting = asyncio.create_task(claim, name="stream-claim")
            call.waiting.add_done_callback(lambda later: self._on_outcome(call, later))

    def _on_outcome(self, call: StreamCall, done: asyncio.Future[Outcome]) -> None:
        if done.cancelled():
            self._on_failure(call, Unavailable("shutting_down", "this node is shutting down"))
            return
        outcome = done.exception() or done.result()
        if isinstance(outcome, Done):
            call.answer(200, call.verb.answer(outcome.value, self._service.node.replica.machine, call.body))
        elif done is not call.waiting and unarchive.named_items(call.command.op, outcome):
            self._dispatch_with_archived(call)
        elif isinstance(outcome, Rejected | ProposalError | WaitersFull):
            self._on_failure(call, outcome)
        else:
            log.error("stream call failed action=stream_call_failed verb=%s", call.verb.name, exc_info=done.exception())
            call.answer(*problem_answer(self._service, Problem("internal", "internal error; see the node's log")))

    def _on_failure(self, call: StreamCall, failure: Rejected | ProposalError | WaitersFull) -> None:
        step = after_write(failure, is_unknown=call.is_unknown, is_keyed=call.verb.is_keyed)
        if isinstance(step, Problem):
            call.answer(*problem_answer(self._service, step))
        elif call.is_forwarded:
            problem = self._service.no_leader() if self._service.status().leader_id is None else None
            problem = problem or Problem("no_leader", f"{self._service.node_id} is not the leader")
            call.answer(*problem_answer(self._service, problem))
        elif len(self._calls) >= CALLS_MAX:
            problem = Problem("rate_limited", f"{CALLS_MAX} calls are already waiting for the leader; retry later")
            problem.outcome = "unknown" if call.is_unknown else None
            call.answer(*problem_answer(self._service, problem))
        else:
            self._enqueue(call)

    def _enqueue(self, call: StreamCall) -> None:
        """Queue ``call`` for the leader. The response is delivered through ``call.answer``."""
        if call.key is None and call.verb.is_keyed:
            call.key = generate_key()
            call.command = type(call.command)(call.command.op, call.verb.key(call.principal, call.key, call.body))
        number = next(self._numbers)
        self._calls[number] = call
        self._unsent[number] = None
        self._wanted.set()
        if not self._tasks:
            self._tasks = [
                asyncio.create_task(self._run(), name="upstream"),
                asyncio.create_task(self._sweep(), name="upstream-sweep"),
            ]

    def forget(self, calls: Set[StreamCall]) -> None:
        """Drop calls whose client has disconnected."""
        for number in [number for number, call in self._calls.items() if call in calls]:
            self._unsent.pop(number, None)
            if self._calls.pop(number).was_sent:
                self._forgotten.append(number)
                self._wanted.set()

    async def close(self) -> None:
        """Stop forwarding and fail all unanswered calls."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for number in list(self._calls):
            self._give_up(number)

    async def _run(self) -> None:
        while True:
            while not self._calls:
                self._wanted.clear()
                await self._wanted.wait()
            since, status = self._service.leaders.changes, self._service.status()
            leader = status.leader_id
            url = self._service.node_url(leader) if leader is not None else None
            if leader == self._service.node_id:
                self._dispatch_locally()
            elif leader is not None and url is not None:
                await self._serve(leader, url)
                for number, call in self._calls.items():
                    call.is_unknown = call.is_unknown or call.was_sent
                    call.was_sent = False
                    self._unsent[number] = None
            if self._calls:
                await self._service.leaders.wait(SWEEP_S, since=since)

    def _dispatch_locally(self) -> None:
        """This node has become the leader: propose the waiting calls here."""
        waiting = list(self._calls.values())
        self._calls.clear()
        self._unsent.clear()
        for call in waiting:
            self.dispatch(call)

    async def _serve(self, leader: str, url: str) -> None:
        """Forward calls over a WebSocket to the leader until that connection closes or the leader changes."""
        signature = self._service.sign(ADMIN, leader, generate_key()[5:21], "GET", PATH)
        try:
            async with asyncio.timeout(CONNECT_S_MAX):
                socket = await self._service.node.client.ws_connect(
                    url.rstrip("/") + PATH,
                    protocols=(PROTOCOL,),
                    headers={SIGNATURE_HEADER: signature, STREAM_INDEX_HEADER: "1"},
                    max_msg_size=FRAME_BYTES_MAX,
                    heartbeat=PING_S,
                    compress=0,
                    **self._service.node.channel.towards(leader),
                )
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            self._service.node.book.failed(strip_scheme(url))
            log.debug(
                "could not connect to the leader action=upstream_connect_failed leader=%s error=%r", leader, error
            )
            return
        self._service.node.book.succeeded(strip_scheme(url))
        self._forgotten.clear()  # The calls of an earlier connection ended with it.
        log.info("stream to the leader opened action=upstream_open leader=%s", leader)
        sender = asyncio.create_task(self._send(socket, leader), name="upstream-sender")
        try:
            async for message in socket:
                if message.type is aiohttp.WSMsgType.TEXT:
                    self._service.acknowledged.note(message.data)
                elif message.type is aiohttp.WSMsgType.BINARY:
                    self._receive(message.data)
                else:
                    break
        finally:
            sender.cancel()
            await asyncio.gather(sender, return_exceptions=True)
            await socket.close()
        log.info("stream to the leader closed action=upstream_end leader=%s waiting=%d", leader, len(self._calls))

    async def _send(self, socket: aiohttp.ClientWebSocketResponse, leader: str) -> None:
        try:
            while self._service.status().leader_id in (leader, None):
                if self._unsent or self._forgotten:
                    if batch := self._next_batch():
                        await socket.send_bytes(strictjson.pack(batch))
                    continue
                self._wanted.clear()
                with contextlib.suppress(TimeoutError):
                    # A leader change also sets the event.
                    await asyncio.wait_for(self._wanted.wait(), SWEEP_S)
        except (aiohttp.ClientError, OSError) as error:
            log.debug("lost the stream to the leader action=upstream_broken leader=%s error=%r", leader, error)
        # Closing ends the reader, which then looks up the leader again.
        await socket.close()

    def _next_batch(self) -> list[list[Any]]:
        now_s = asyncio.get_running_loop().time()
        batch: list[list[Any]] = [[number, FORGET, None] for number in self._forgotten]
        self._forgotten.clear()
        for number in list(self._unsent)[:FRAME_CALLS_MAX]:
            del self._unsent[number]
            call = self._calls.get(number)
            if call is None:
                continue
            call.was_sent = True
            body = call.body if call.key is None else {**call.body, "idempotency_key": call.key}
            who = call.principal
            left_s = max(0.05, call.end_s - now_s - call.wait_s)
            asked_by = [who.name, str(who.role), who.node_id, call.span.context]
            batch.append([number, call.verb.name, body, asked_by, left_s])
        return batch

    def _receive(self, data: bytes) -> None:
        for number, status, body in msgspec.msgpack.decode(data):
            call = self._calls.get(number)
            if call is None:
                continue
            if status == 503 and is_for_next_leader(body):
                # That node is no longer the leader. The call is resent to the next one.
                call.was_sent = False
                self._unsent[number] = None
                continue
            del self._calls[number]
            if call.is_unknown and status != 200 and leaves_unknown(body.get("code"), is_keyed=call.verb.is_keyed):
                body["outcome"] = "unknown"
            call.answer(status, body)

    async def _sweep(self) -> None:
        """Fail the calls whose deadline has passed."""
        while True:
            await asyncio.sleep(SWEEP_S)
            now_s = asyncio.get_running_loop().time()
            for number in [n for n, call in self._calls.items() if call.end_s <= now_s]:
                self._give_up(number)

    def _give_up(self, number: int) -> None:
        call = self._calls.pop(number)
        self._unsent.pop(number, None)
        problem = unanswered() if call.was_sent or call.is_unknown else self._service.no_leader()
        call.answer(*problem_answer(self._service, problem))


DISPATCHER = web.AppKey("dispatcher", Dispatcher)
