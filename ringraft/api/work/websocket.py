"""``/work/stream``: many calls in flight over one WebSocket.

Theory of operation. A frame is read and its calls are checked and proposed in the same turn of the
loop, unless they are very many, and without a task per call; the log then carries them in one entry.
What ends a proposal puts the answer into the connection's outbox, and one writer per connection packs
all answers that came together into one frame. What cannot be decided here, because another node
leads, goes to the one ``Upstream`` that all connections of this node share.

Submitters take turns here as with requests, a few calls of a frame at a time; what a worker asks for
waits for nobody.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import nullcontext
from dataclasses import dataclass
from itertools import groupby, islice
from typing import Any, Protocol

import msgpack
from aiohttp import WSMsgType, web

from ringraft.api.server import strictjson
from ringraft.api.server.call import Call
from ringraft.api.server.fair_queue import OWN_PLACES, PLACE_BYTES, Turn
from ringraft.api.server.read_your_writes import STREAM_INDEX_HEADER
from ringraft.api.server.service import DECIDED_LATER, WORTH_WAITING, Service, mint_key
from ringraft.api.server.verbs import Verb
from ringraft.api.work.websocket_pipe import pipe_to_cluster
from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import Problem, document, of_rejected, of_repeat
from ringraft.base.schema import INTEGER_MAX, NAME, Fault, shown
from ringraft.base.timeslice import others_first
from ringraft.consensus.base import Indeterminate, NotLeader, Unavailable
from ringraft.replica.replica import WaitersFull, may_wait
from ringraft.state.model import Command, Done, Outcome, Rejected
from ringraft.telemetry import trace

log = logging.getLogger(__name__)

PROTOCOL = "ringraft.v1"
FRAME_BYTES_MAX = 16 * 1024 * 1024
PING_S = 20.0
CALLS_PER_FRAME_MAX = 65_536
LONG_BYTES = 64 * 1024
"""A frame of this size, such as a batch of 1000 items, takes 5 ms or more to read."""
TOGETHER_BYTES = OWN_PLACES * PLACE_BYTES
"""So much of a frame is begun together, or one call that is larger: what a submitter may always have under way."""
SLICE_S = 0.02
"""Calls are read for so long before others have their turn."""
VERBS = frozenset(
    {"add", "add_batch", "claim", "start", "renew", "complete", "complete_batch", "fail", "release", "cancel"}
    | {"local_refused"}
)
FORGET = "forget"
"""What a node says of a call that it has passed on and whose client is gone; it has no answer of its own."""
HOP_WINDOW_FACTOR = 64
"""Another node's stream carries the calls of all its clients."""
CLOSE_PROTOCOL = 1002
CLOSE_GOING_AWAY = 1001
_NAME_FITS = NAME.predicate()
_DEADLINE_FLOOR_S = 0.01


class Asker(Protocol):
    """Where the answer of a call goes."""

    claims: set[StreamCall]
    """Its claims that may wait."""

    def put(self, seq: int, status: int, body: dict[str, Any]) -> None: ...


@dataclass(slots=True, eq=False)
class StreamCall:
    """One call until its answer."""

    connection: Asker
    seq: int
    verb: Verb
    body: dict[str, Any]
    command: Command
    principal: Principal
    key: str | None
    wait_s: float
    end_s: float
    is_hop: bool
    was_sent: bool = False
    """It went to another node, which has not answered."""
    is_unknown: bool = False
    """It went to a node that is gone and may have done it."""
    waiting: asyncio.Task[Outcome] | None = None
    """A claim that found nothing and waits for something."""
    is_forgotten: bool = False
    """Whoever asked is gone."""
    span: trace.Span = trace.UNTOLD
    """It has a place where it belongs to a trace."""
    turn: Turn | None = None
    """What a submitter has it in."""

    def answer(self, status: int, body: dict[str, Any]) -> None:
        if self.turn is not None:
            self.turn.answered()
        if self.wait_s > 0:
            self.connection.claims.discard(self)
        if self.span.place:
            self.span.end({"http.response.status_code": status}, has_failed=status >= 500)
            with trace.serving(self.span.place):
                log.debug("call answered action=stream_call_answered verb=%s status=%d by=%s",
                          self.verb.name, status, self.principal.name)  # fmt: skip
        self.connection.put(self.seq, status, body)

    def forget(self) -> None:
        """Wait no longer: nobody would take what there may be."""
        self.is_forgotten = True
        if self.waiting is not None:
            self.waiting.cancel()


async def work_stream(call: Call) -> web.StreamResponse:
    """Serve one connection until it ends."""
    request = call.request
    if request.headers.get("Upgrade", "").lower() != "websocket":
        raise Problem(
            "bad_json", f"this is a WebSocket: connect with Upgrade: websocket and the subprotocol {PROTOCOL}"
        )
    offered = [p.strip() for p in request.headers.get("Sec-WebSocket-Protocol", "").split(",")]
    if PROTOCOL not in offered:
        raise Problem("bad_json", f"offer the subprotocol {PROTOCOL}")
    if not call.service.is_member:
        return await pipe_to_cluster(call, PROTOCOL, FRAME_BYTES_MAX)
    await call.service.wait_limits(call.end_s)
    socket = web.WebSocketResponse(
        protocols=(PROTOCOL,),
        heartbeat=PING_S,
        max_msg_size=FRAME_BYTES_MAX,
        compress=False,
        writer_limit=FRAME_BYTES_MAX,
    )
    await socket.prepare(request)
    await Connection(call, socket).serve()
    return socket


class Connection:
    """One client's stream."""

    def __init__(self, call: Call, socket: web.WebSocketResponse) -> None:
        self._call = call
        self._service = call.service
        self._socket = socket
        self._window: int = call.node.settings.stream.window
        self._window *= HOP_WINDOW_FACTOR if call.is_hop else 1
        self._depth_max: int = call.node.settings.http.json_depth_max
        self._timeout_s: float = call.left_s()
        self._traceparent = call.request.headers.get(trace.TRACE_HEADER)
        self._in_flight = 0
        self._outbox: list[tuple[int, int, dict[str, Any]]] = []
        self._filled = asyncio.Event()
        self.claims: set[StreamCall] = set()
        """Those that may wait and have no answer."""
        self._turns: set[Turn] = set()
        """Those that calls wait for."""

    async def serve(self) -> None:
        """Read calls until the client or this node ends the connection."""
        writer = asyncio.create_task(self._write(), name="stream-writer")
        stopper = asyncio.create_task(self._close_when_stopping(), name="stream-stopper")
        try:
            async for message in self._socket:
                if message.type is not WSMsgType.BINARY or not await self._take(message.data):
                    await self._socket.close(code=CLOSE_PROTOCOL, message=b"a frame is an array of [seq, verb, body]")
                    break
        finally:
            for turn in self._turns:
                turn.give_up()
            for claim in self.claims:
                claim.forget()
            self._service.upstream.forget(self.claims)
            waiting = [claim.waiting for claim in self.claims if claim.waiting is not None]
            for task in (writer, stopper):
                task.cancel()
            await asyncio.gather(writer, stopper, *waiting, return_exceptions=True)

    async def _close_when_stopping(self) -> None:
        await self._service.stopping.wait()
        await self._socket.close(code=CLOSE_GOING_AWAY, message=b"shutting down")

    async def _write(self) -> None:
        pack = msgpack.Packer(use_bin_type=True).pack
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
                await self._socket.send_bytes(pack(batch))
        except ConnectionResetError:
            log.debug("stream went away action=stream_reset")

    async def _take(self, data: bytes) -> bool:
        """Begin every call of a frame; False when the frame is none, or the credential opens nothing any more."""
        if self._call.is_revoked():
            return False
        try:
            calls = msgpack.unpackb(data, raw=False, strict_map_key=True, object_pairs_hook=_no_doubles)
        except (ValueError, msgpack.UnpackException, UnicodeDecodeError):
            return False
        if type(calls) is not list or len(calls) > CALLS_PER_FRAME_MAX or not all(map(_is_call, calls)):
            return False
        if len(data) > LONG_BYTES:
            await others_first()
        await self._service.has_limits.wait()
        clock = self._call.node.clock
        until_s = clock.monotonic_s() + SLICE_S
        call_bytes = 1 + len(data) // max(1, len(calls))
        together = max(1, TOGETHER_BYTES // call_bytes)
        for account, theirs in groupby(calls, self._account):
            while some := list(islice(theirs, together)):
                if account is None:
                    for one in some:
                        self._take_one(one)
                else:
                    self._submit(account, some, call_bytes * len(some))
                if clock.monotonic_s() >= until_s:
                    await others_first()
                    until_s = clock.monotonic_s() + SLICE_S
        return True

    def _account(self, one: list[Any]) -> str | None:
        """Whose turn a call takes; None for what takes none."""
        verb = self._service.submission.verbs.get(one[1]) if type(one[1]) is str else None
        if verb is None or verb.role is not Role.SUBMITTER:
            return None
        return (_principal(one[3]) if self._call.is_hop and len(one) == 5 else self._call.principal).account

    def _take_one(self, one: list[Any]) -> None:
        if self._call.is_hop and one[1] == FORGET:
            self._forget(one[0])
        elif self._is_admitted(one[0]):
            self._begin([one], asyncio.get_running_loop().time())

    def _submit(self, account: str, calls: list[list[Any]], size_bytes: int) -> None:
        """Begin calls of a submitter when it is its turn; refuse them when that does not come in time."""
        calls = [one for one in calls if self._is_admitted(one[0])]
        if not calls:
            return
        loop = asyncio.get_running_loop()
        came_s = loop.time()
        turn = self._service.turns.ask(account, size_bytes, len(calls))
        if turn.granted.done() and not self._turns:
            self._begin(calls, came_s, turn)
            return
        # In this order even when it was granted at once: one call may name what an earlier one adds.
        self._turns.add(turn)
        late = loop.call_at(came_s + self._timeout_s, turn.give_up)

        def decided(granted: asyncio.Future[None]) -> None:
            late.cancel()
            self._turns.discard(turn)
            if not granted.cancelled():
                self._begin(calls, came_s, turn)
                return
            for one in calls:
                self._answer(one[0], turn.refusal())

        turn.granted.add_done_callback(decided)

    def _is_admitted(self, seq: int) -> bool:
        """Whether a call fits into the window; it is refused when it does not."""
        # Counted all the same: an answer that is not written yet holds memory.
        self._in_flight += 1
        if self._in_flight <= self._window:
            return True
        self._answer(seq, Problem("window_full", f"{self._window} calls are in flight already (stream.window)"))
        return False

    def _begin(self, calls: list[list[Any]], came_s: float, turn: Turn | None = None) -> None:
        for one in calls:
            try:
                begun = self._read(one, came_s)
            except Problem as problem:
                self._answer(one[0], problem)
                if turn is not None:
                    turn.answered()
                continue
            begun.turn = turn
            if begun.wait_s > 0:
                self.claims.add(begun)
            dispatch(self._service, begun)

    def _forget(self, seq: int) -> None:
        for claim in [claim for claim in self.claims if claim.seq == seq]:
            claim.forget()

    def _read(self, one: list[Any], came_s: float) -> StreamCall:
        seq, name, body = one[:3]
        principal, timeout_s, within = self._call.principal, self._timeout_s, self._within(body)
        if len(one) == 5:
            if not self._call.is_hop:
                raise Problem("forbidden", "only a node of the cluster says for whom it asks")
            principal, timeout_s = _principal(one[3]), float(one[4])
            within = str(one[3][3]) if len(one[3]) > 3 else ""
        if not self._call.is_hop:
            self._service.allowance.take(principal)
        verb = self._service.submission.verbs.get(name) if type(name) is str and name in VERBS else None
        if verb is None:
            raise Problem("invalid_field", f"{shown(name)} is no verb of the stream: {', '.join(sorted(VERBS))}")
        if not principal.may((verb.role,)):
            raise Problem("forbidden", f"{name} needs the role {verb.role}; this credential has {principal.role}")
        key = None
        if type(body) is dict and "idempotency_key" in body:
            key = body.pop("idempotency_key")
            if key is not None and not _NAME_FITS(key):
                raise Problem("invalid_field", "idempotency_key must be 1 to 128 printable characters",
                              faults=[Fault("/idempotency_key", "must be 1 to 128 printable characters")])  # fmt: skip
        body = self._ordered(verb, body)
        span = trace.UNTOLD
        if within:
            span = trace.tracer.begin(f"stream {name}", "SERVER", {}, within=within, place=within)
        with trace.serving(span.place) if span.place else nullcontext():
            op = verb.build(body, principal)
        wait_s = float(body.get("wait_s") or 0) if name == "claim" else 0.0
        return StreamCall(
            connection=self,
            seq=seq,
            verb=verb,
            body=body,
            command=Command(op, verb.key(principal, key, body)),
            principal=principal,
            key=key,
            wait_s=wait_s,
            end_s=came_s + timeout_s + wait_s,
            is_hop=self._call.is_hop,
            span=span,
        )

    def _within(self, body: Any) -> str:
        """The place in a trace that a call names, or else its connection; nothing where neither does."""
        said = body.pop(trace.TRACE_HEADER, None) if type(body) is dict else None
        return trace.place_of(said if type(said) is str else self._traceparent)

    def _ordered(self, verb: Verb, body: Any) -> dict[str, Any]:
        """The body once it is checked, with its names in order. Raises Problem."""
        try:
            found: dict[str, Any] = strictjson.ordered(verb.check(body), depth_max=self._depth_max)
        except strictjson.NotStrict as error:
            raise Problem("bad_json", str(error)) from None
        return found

    def _answer(self, seq: int, problem: Problem) -> None:
        self.put(seq, *problem_answer(self._service, problem))

    def put(self, seq: int, status: int, body: dict[str, Any]) -> None:
        """Answer the call ``seq``."""
        self._outbox.append((seq, status, body))
        self._filled.set()


def _is_call(one: Any) -> bool:
    return type(one) is list and len(one) in (3, 5) and type(one[0]) is int and 0 <= one[0] <= INTEGER_MAX


def _principal(asked_by: list[Any]) -> Principal:
    """For whom another node asks."""
    name, role, node_id = asked_by[:3]
    return Principal(name, Role(role), node_id)


def problem_answer(service: Service, problem: Problem) -> tuple[int, dict[str, Any]]:
    """Status and body of a refusal."""
    body = document(problem, instance=mint_key()[5:21], where=service.where())
    return problem.kind.status, body


def dispatch(service: Service, call: StreamCall) -> None:
    """Have a call decided here when this node leads, else by who does."""
    # Who leads is not asked before: the log refuses at once what it cannot take.
    left_s = call.end_s - call.wait_s - asyncio.get_running_loop().time()
    future = service.node.consensus.propose(call.command, deadline_s=max(_DEADLINE_FLOOR_S, left_s))
    trace.tracer.follow("propose", future, within=call.span.place)
    future.add_done_callback(lambda done: _tried(service, call, done))


def _tried(service: Service, call: StreamCall, done: asyncio.Future[Outcome]) -> None:
    """A first try has ended: a claim that waits and got nothing goes on, in a task of its own."""
    if call.wait_s <= 0 or done.cancelled() or done.exception() is not None or not may_wait(done.result()):
        _decided(service, call, done)
    elif not call.is_forgotten:
        left_s = call.end_s - asyncio.get_running_loop().time()
        claim = service.node.replica.claim_later(
            call.command,
            done.result(),
            deadline_s=max(_DEADLINE_FLOOR_S, left_s - call.wait_s),
            wait_s=min(call.wait_s, max(0.0, left_s)),
        )
        with trace.serving(call.span.place):
            call.waiting = asyncio.create_task(claim, name="stream-claim")
        call.waiting.add_done_callback(lambda later: _decided(service, call, later))


def _decided(service: Service, call: StreamCall, done: asyncio.Future[Outcome]) -> None:
    if done.cancelled():
        call.answer(*problem_answer(service, Problem("shutting_down", "this node is shutting down")))
        return
    error = done.exception()
    if error is None:
        outcome = done.result()
        if isinstance(outcome, Done):
            call.answer(200, call.verb.answer(outcome.value, service.node.replica.machine, call.body))
        elif outcome.code in DECIDED_LATER:
            _elsewhere(service, call)
        else:
            assert isinstance(outcome, Rejected)
            problem = of_rejected(outcome)
            is_repeat = call.is_unknown and not call.verb.is_keyed
            call.answer(*problem_answer(service, of_repeat(problem) if is_repeat else problem))
        return
    match error:
        case NotLeader():
            _elsewhere(service, call)
        case Unavailable(code=code) if code in WORTH_WAITING:
            _elsewhere(service, call)
        case Unavailable(code=code):
            # A leader that is gone may have done it, even if this node did not.
            code = "commit_unknown" if call.is_unknown else code
            call.answer(*problem_answer(service, Problem(code, str(error))))
        case Indeterminate():
            call.answer(*problem_answer(service, Problem("commit_unknown", f"{error}; repeat with the same key")))
        case WaitersFull():
            call.answer(*problem_answer(service, Problem("rate_limited", str(error))))
        case _:
            log.error("stream call failed action=stream_call_failed verb=%s", call.verb.name, exc_info=error)
            call.answer(*problem_answer(service, Problem("internal", "a fault of this program; its log says more")))


def _elsewhere(service: Service, call: StreamCall) -> None:
    if call.is_hop:
        problem = service.no_leader() if service.status().leader_id is None else None
        problem = problem or Problem("no_leader", f"{service.node_id} does not lead")
        call.answer(*problem_answer(service, problem))
        return
    service.upstream.take(call)


def _no_doubles(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    out = dict(pairs)
    if len(out) != len(pairs):
        raise ValueError("a name stands twice in one map")
    return out
