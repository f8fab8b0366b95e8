"""The listener: connection limits, the TLS handshake, the header timeout and malformed HTTP.

aiohttp closes idle connections, and the middleware limits the time for a body. Neither limits the time for the headers,
so a client that sends them byte by byte could hold a connection forever. aiohttp does not limit the number of
connections either, and at the limit of open files even peers could not connect. Connections beyond the limits therefore
share a small reserve and may only send ``RESERVED_REQUESTS``.

A connection keeps the first bytes of each request from the parser until ``admission`` lets the request start.

This module starts the TLS handshake itself. A connection then counts against the limits during its handshake, and
always gets the current certificate.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import select
import socket
import ssl
import struct
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any, Final

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from ringraft.api.server import strictjson
from ringraft.api.server.admission import LATE_S, STARTS_MAX
from ringraft.api.server.capacity import LARGE_BYTES
from ringraft.api.server.closing import Closing
from ringraft.api.server.lanes import OTHER, Lane, lane_of
from ringraft.api.server.refusals import is_one_request, too_many_requests
from ringraft.api.server.route import CALL
from ringraft.api.server.service import Service
from ringraft.auth.problems import PROBLEM_TYPE, RETRY_AFTER_S, Problem, document
from ringraft.base.socket_owner import is_other_user
from ringraft.settings.tree import HttpSettings
from ringraft.tls.contexts import Contexts

TLS_SHUTDOWN_S: Final = 1.0
"""The time to wait for the peer's TLS close_notify before closing the connection anyway."""
HANDSHAKES_MAX: Final = 2
"""TLS handshakes that begin in one iteration of the event loop. Each costs more than a request, and Raft waits."""
ACCEPTS_MAX: Final = 16
"""The same for connections without TLS, and for those that are closed without a handshake."""
HANDSHAKE_GAP_S: Final = 0.04
"""The time between two handshakes while requests queue up. A further connection would then only add to the queue."""
HELLO_WAIT_S: Final = 1
"""The kernel keeps a TLS connection back until its first message arrives, or for this long."""
HELLO_AGE_S_MAX: Final = 1.0
"""While connections keep waiting to be accepted, one that has waited this long gets no handshake."""
LAST_DATA_MS: Final = struct.Struct("52xI")
"""``tcpi_last_data_recv`` in Linux's ``struct tcp_info``."""
REFUSAL_REUSED_S: Final = 0.1
"""The refusals of one lane share their response, with its request id, for this long."""
HUNG_UP: Final[int] = getattr(select, "POLLRDHUP", select.POLLHUP)
ACCEPT_PAUSE_S: Final = 1.0
"""The pause after ``accept`` fails, usually at the limit of open files."""


log = logging.getLogger(__name__)

RESERVED_REQUESTS = (
    b"GET /health ", b"HEAD /health ", b"GET /livez ", b"HEAD /livez ", b"GET /readyz ", b"HEAD /readyz ",
    b"GET /raft/connect", b"POST /nodes/heartbeat ", b"POST /work/renew ",
)  # fmt: skip
"""What is still served beyond the connection limit: health checks, Raft connections, heartbeats and renewals."""

DETAIL_CHARS_MAX = 200
ANOTHER_USERS_NODE: Final = (
    "another user of this machine runs this node, and without a cluster secret it serves nobody else; "
    "start your own with 'ringraft dev --port N', or have that user set auth.secret_file and give you a token"
)

AIOHTTP_INTERNALS: Final = (
    "_data_received_cb", "_keepalive_handle", "_messages", "_next_keepalive_close_time", "_payload_parser",
    "_request_count", "_task_handler", "_waiter", "finish_response", "handle_error", "keepalive_timeout", "shutdown",
)  # fmt: skip
"""What ``Connection`` uses or overrides of aiohttp's ``RequestHandler`` beyond asyncio's protocol and closing.

No documented interface tells where a connection is between two requests. A node checks these names when it starts.
"""

Handler = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


class ConnectionLimiter:
    """Counts a node's connections and admits or rejects new ones."""

    def __init__(self, settings: HttpSettings, service: Service, *, connections_max: int) -> None:
        """``connections_max`` is ``http.connections_max``, or less if the limit of open files is lower."""
        self.is_private = False
        """Whether only the node's own user and root are served."""
        self.admission, self.capacity, self.overload = service.admission, service.capacity, service.overload
        self.capacity.connections_max = connections_max
        self.closing = Closing()
        self.header_timeout_s = settings.header_timeout_s
        self._settings = settings
        self._service = service
        self._open: Counter[str] = Counter()
        """Open connections by remote address."""
        self._reserved = 0
        self._refusals: dict[Lane, tuple[bytes, dict[str, str]]] = {}

    def __len__(self) -> int:
        return self._open.total()

    def acquire(self, address: str) -> bool | None:
        """Admit a connection. Returns False for an ordinary slot, True for a reserved one, None if both are full."""
        settings = self._settings
        is_over = self.capacity.reached_limit() is not None
        if is_over and self._reserved >= settings.connections_reserve:
            self.overload.note_late("connections", is_vital=True)
        if self._open[address] >= settings.connections_per_address_max:
            is_over = True
            self.overload.note_limit(f"http.connections_per_address_max ({settings.connections_per_address_max})")
        if is_over and self._reserved >= settings.connections_reserve:
            return None
        self._open[address] += 1
        self._reserved += is_over
        self.capacity.connections += not is_over
        return is_over

    def release(self, address: str, *, reserved: bool) -> None:
        """Free the slot of a closed connection."""
        self._open[address] -= 1
        if not self._open[address]:
            del self._open[address]
        self._reserved -= reserved
        self.capacity.connections -= not reserved

    def count(self, reason: str) -> None:
        """Count a connection that this node closed."""
        self._service.node.metrics.connection_closed(reason)

    def problem(self, problem: Problem) -> tuple[bytes, dict[str, str]]:
        """The body and headers of an error that occurs before routing."""
        request_id = secrets.token_hex(8)
        headers = {"Content-Type": PROBLEM_TYPE, **self._service.answer_headers(request_id)}
        if problem.kind.status == 429:
            headers["Retry-After"] = problem.headers.get("Retry-After", str(RETRY_AFTER_S))
        return strictjson.dump(document(problem, instance=request_id, where=self._service.leader_hint())), headers

    def refusal(self, lane: Lane) -> tuple[bytes, dict[str, str]]:
        """The body and headers of the error for a request that admission control refuses."""
        if lane not in self._refusals:
            self._refusals[lane] = self.problem(self.overload.refuse(lane.name, lane.retry_after_s))
            asyncio.get_running_loop().call_later(REFUSAL_REUSED_S, self._refusals.pop, lane)
        return self._refusals[lane]

    def limit_problem(self) -> tuple[bytes, dict[str, str]]:
        """The body and headers of the error for a request beyond the connection limit."""
        settings = self._settings
        detail = (
            f"this node has reached its connection limit (http.connections_max {self.capacity.connections_max}, "
            f"http.connections_per_address_max {settings.connections_per_address_max}); use fewer connections or "
            "another node"
        )
        return self.problem(Problem("rate_limited", detail))

    def full(self) -> bytes:
        """The complete HTTP response for a rejected connection."""
        body, headers = self.limit_problem()
        return too_many_requests(body, headers | {"Connection": "close"})


class Connection(web.RequestHandler):
    __slots__ = (
        "_address", "_deadline", "_has_partial_head", "_held", "_is_answered", "_is_refused", "_is_reserved",
        "_is_stranger", "_lane", "_left_bytes", "_limiter", "_on_connect", "_serving",
    )  # fmt: skip

    def __init__(
        self, server: web.Server, limiter: ConnectionLimiter, on_connect: Callable[[], None] | None, **options: Any
    ) -> None:
        """``on_connect`` is called just before the connection is counted against the connection limit."""
        # Compressed bodies are refused. aiohttp would still inflate them on the event loop while it discards them.
        super().__init__(server, auto_decompress=False, **options)
        self._on_connect = on_connect
        self._limiter = limiter
        self._address = ""
        self._is_reserved: bool | None = None
        self._deadline: asyncio.TimerHandle | None = None
        self._left_bytes: int | None = None
        self._serving: asyncio.Task[None] | None = None
        """aiohttp's request loop. It outlives the connection briefly."""
        self._held = b""
        """The beginning of a request that waits to start."""
        self._lane = OTHER
        self._is_refused = False
        self._is_stranger = False
        self._has_partial_head = False
        self._is_answered = False
        """Nothing was received since the last response. aiohttp's request loop learns that an iteration later."""

    def limit_incoming(self, bytes_max: int | None) -> None:
        """Close the connection if more than ``bytes_max`` further bytes arrive. None removes the limit."""
        self._left_bytes = bytes_max

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if self._task_handler is not None:
            self._serving = self._task_handler
            self._serving.add_done_callback(self._served)
        peer = transport.get_extra_info("peername")
        self._address = peer[0] if isinstance(peer, tuple) else ""
        if self._limiter.is_private:
            own = transport.get_extra_info("sockname")
            self._is_stranger = peer is None or own is None or is_other_user(peer, own)
        if self._on_connect is not None:
            self._on_connect()
        self._is_reserved = self._limiter.acquire(self._address)
        if self._is_reserved is None:
            self._reject()
            return
        self._start_header_timer()

    def eof_received(self) -> bool:  # type: ignore[override]  # asyncio's signature
        """Keep the socket open until its turn. A TLS transport always closes itself."""
        if self.transport is None or self.transport.get_extra_info("sslcontext"):
            return False
        self._limiter.closing.run(self.transport.close)
        return True

    def connection_lost(self, exc: BaseException | None) -> None:
        self.transport = None
        self._limiter.closing.run(partial(self._end, exc))

    def _end(self, exc: BaseException | None) -> None:
        self._limiter.admission.cancel(self._lane, self._start)
        self._take_held()
        self._cancel_header_timer()
        if self._is_reserved is not None:
            self._limiter.release(self._address, reserved=self._is_reserved)
            self._is_reserved = None
        super().connection_lost(exc)
        self._keepalive_handle = self._data_received_cb = None  # Both refer back to this object.

    async def shutdown(self, timeout: float | None = None) -> None:  # noqa: ASYNC109 -- aiohttp's signature
        """Give the current request ``timeout`` seconds to finish, then cancel it.

        This replaces aiohttp's method, which waits on a future that the request resolves. With that method the request
        fails if the wait times out in the same iteration of the event loop.
        """
        self.close()
        serving = self._serving
        if serving is not None:
            await asyncio.wait([serving], timeout=timeout)
            if serving.cancel():
                await asyncio.wait([serving], timeout=timeout)
        self.force_close()

    def data_received(self, data: bytes) -> None:
        if self._left_bytes is not None:
            self._left_bytes -= len(data)
            if self._left_bytes < 0:
                self._limiter.count("too_much")
                self.force_close()
                return
        if self._payload_parser is not None:  # A WebSocket, such as Raft's.
            super().data_received(data)
            return
        if self._is_reserved and self._is_between_requests and not data.startswith(RESERVED_REQUESTS):
            self._reject()
            return
        # aiohttp calls this without data to resume its parser.
        is_new = bool(data) and (self._is_answered or self._is_between_requests)
        if self._held or (is_new and not self._limiter.admission.try_start()):
            self._hold(data)
        else:
            self._parse(data)

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        try:
            finished = await super().finish_response(request, resp, start_time)
        finally:
            # This cycle would keep the body until a garbage collection, or for ever (``node/gc.py``).
            request.pop(CALL, None)
        self._is_answered = request.content.is_eof() and not self._messages
        return finished

    def _hold(self, data: bytes) -> None:
        """Keep ``data`` until its request starts. A small request is read on, to notice when its sender gives up."""
        admission, capacity = self._limiter.admission, self._limiter.capacity
        if not self._held:
            self._lane = lane_of(data)
            admission.enqueue(self._lane, self._start)
            self._next_keepalive_close_time = asyncio.get_running_loop().time() + self.keepalive_timeout
        self._held += data
        capacity.held_bytes += len(data)
        if len(self._held) > LARGE_BYTES and self.transport is not None:
            self.transport.pause_reading()
        if not capacity.has_room(len(self._held)):
            admission.cancel(self._lane, self._start)
            self._start(False)

    def _take_held(self) -> bytes:
        held, self._held = self._held, b""
        self._limiter.capacity.held_bytes -= len(held)
        return held

    def _start(self, is_admitted: bool) -> None:
        """A refusal keeps the connection open, because a new one would cost more than the request."""
        held = self._take_held()
        if self.transport is None or self.transport.is_closing():
            return
        if len(held) > LARGE_BYTES:
            self.transport.resume_reading()
        if is_admitted or self._is_reserved or self._has_partial_head or not is_one_request(held):
            self._is_refused = not is_admitted
            self._parse(held)
        elif self.transport.get_write_buffer_size():
            self.force_close()  # The sender does not read its responses.
        else:
            # aiohttp does not close an idle connection before its first response.
            self._cancel_header_timer()
            self._start_header_timer(self.keepalive_timeout)
            self.transport.write(too_many_requests(*self._limiter.refusal(self._lane)))

    def _parse(self, data: bytes) -> None:
        self._is_answered = self._is_answered and not data
        super().data_received(data)
        self._has_partial_head = self._is_between_requests
        if not self._is_between_requests:
            self._cancel_header_timer()
        elif self._deadline is None:
            self._start_header_timer()

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Report malformed HTTP as a problem document, like every other error."""
        if request.writer is not None and request.writer.output_size > 0:
            raise ConnectionResetError(
                "cannot send an error response, because another response was already partly sent"
            )
        if isinstance(exc, HttpProcessingError):
            log.debug("malformed HTTP request action=bad_request from=%s error=%r", request.remote, exc)
            reason = (message or exc.message or "malformed").strip().partition("\n")[0].rstrip(":")
            problem = Problem("bad_json", f"malformed HTTP request: {reason[:DETAIL_CHARS_MAX]}")
        else:
            log.error("request failed action=request_failed from=%s", request.remote, exc_info=exc)
            problem = Problem("internal", "internal error; see the node's log")
        body, headers = self._limiter.problem(problem)
        response = web.Response(body=body, status=problem.kind.status, headers=headers)
        response.force_close()
        return response

    async def serve(self, handler: Handler, request: web.BaseRequest) -> web.StreamResponse:
        """Pass a request of this connection to ``handler``, unless it is refused."""
        if self._is_stranger:
            body, headers = self._limiter.problem(Problem("forbidden", ANOTHER_USERS_NODE))
            response: web.StreamResponse = web.Response(body=body, status=403, headers=headers)
            response.force_close()
        elif self._is_refused:
            self._is_refused = False
            body, headers = self._limiter.refusal(self._lane)
            response = web.Response(body=body, status=429, headers=headers)
        elif self._is_reserved:
            response = await self._serve_reserved(handler, request)
        else:
            return await handler(request)
        if self._is_reserved and request.method == "POST":
            response.force_close()  # Otherwise a few workers would keep the reserve from the others, and from Raft.
        return response

    async def _serve_reserved(self, handler: Handler, request: web.BaseRequest) -> web.StreamResponse:
        """Allow only ``RESERVED_REQUESTS`` on a connection that was admitted beyond the connection limit.

        ``data_received`` rejects most others sooner. It misses pipelined ones, and those that arrive while the
        previous response is being finished.
        """
        if f"{request.method} {request.raw_path} ".encode(errors="replace").startswith(RESERVED_REQUESTS):
            return await handler(request)
        self._limiter.count("full")
        body, headers = self._limiter.limit_problem()
        response = web.Response(body=body, status=429, headers=headers)
        response.force_close()
        return response

    @property
    def _is_between_requests(self) -> bool:
        """Whether no request is being served, so that buffered data is at most an incomplete header."""
        # Data can arrive before aiohttp's request loop has started and created its waiter.
        return self._request_count == 0 or (self._waiter is not None and not self._waiter.done())

    def _served(self, _serving: asyncio.Task[None]) -> None:
        self._serving = None

    def _start_header_timer(self, timeout_s: float = 0.0) -> None:
        loop = asyncio.get_running_loop()
        self._deadline = loop.call_later(timeout_s or self._limiter.header_timeout_s, self._on_header_timeout)

    def _on_header_timeout(self) -> None:
        self._deadline = None
        if self._is_between_requests and not self._held:
            self._limiter.count("slow_head")
            self.force_close()

    def _reject(self) -> None:
        self._cancel_header_timer()
        self._limiter.count("full")
        if self.transport is not None and not self.transport.is_closing():
            self.transport.write(self._limiter.full())
        self.force_close()

    def _cancel_header_timer(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None


def _serve(handler: Handler, request: web.BaseRequest) -> Awaitable[web.StreamResponse]:
    assert isinstance(request.protocol, Connection)
    return request.protocol.serve(handler, request)


def _has_event(one: socket.socket, event: int) -> bool:
    polling = select.poll()
    polling.register(one, event)
    return bool(polling.poll(0))


def _silent_s(accepted: socket.socket) -> float:
    """The time since data last arrived, or 0 if the system does not tell."""
    if sys.platform == "linux":
        with suppress(OSError, struct.error):
            info = accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, LAST_DATA_MS.size)
            return int(LAST_DATA_MS.unpack(info)[0]) / 1000
    return 0.0


class Listener:
    """Accepts connections and runs their TLS handshakes.

    ``loop.create_server`` is not used because of two properties of uvloop. It accepts one connection per iteration of
    the event loop, which is too few on a busy node. It also starts reading even if ``connection_made`` has paused the
    transport, so ``start_tls`` would miss the client's first message.
    """

    def __init__(
        self,
        server: web.Server,
        bound: socket.socket,
        limiter: ConnectionLimiter,
        contexts: Contexts | None,
        *,
        backlog: int,
        **options: Any,
    ) -> None:
        """Serve on ``bound``, with TLS if ``contexts`` is given. ``options`` go to aiohttp's ``RequestHandler``."""
        self._loop = asyncio.get_running_loop()
        server.request_handler = partial(_serve, server.request_handler)
        self._make = partial(Connection, server, limiter, loop=self._loop, **options)
        self._bound = bound
        self._limiter = limiter
        self._contexts = contexts
        self._backlog_since_s: float | None = None
        """Since when connections have been waiting to be accepted."""
        self._opening: set[asyncio.Task[None]] = set()
        bound.setblocking(False)
        if contexts is not None and sys.platform == "linux":
            # Otherwise hundreds of connections could be accepted first, and then all send their hellos at once.
            bound.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, HELLO_WAIT_S)
        bound.listen(backlog)
        self._resume()

    def close(self) -> None:
        """Stop listening and abort the handshakes in progress."""
        if self._bound.fileno() >= 0:
            self._loop.remove_reader(self._bound.fileno())
            self._bound.close()
        # Without TLS, ``_open`` aborts its own connection. If it were cancelled, uvloop would close the socket without
        # telling the protocol, and the response to a request that has already arrived would raise RuntimeError.
        if self._contexts is not None:
            for task in self._opening:
                task.cancel()

    def _pause(self, duration_s: float) -> None:
        self._loop.remove_reader(self._bound.fileno())
        self._loop.call_later(duration_s, self._resume)

    def _resume(self) -> None:
        if self._bound.fileno() >= 0:
            self._loop.add_reader(self._bound.fileno(), self._accept)

    def _accept(self) -> None:
        handshakes = 0
        for _ in range(ACCEPTS_MAX):
            try:
                accepted, (address, *_) = self._bound.accept()
            except (BlockingIOError, ConnectionAbortedError):
                self._backlog_since_s = None
                return
            except OSError as fault:
                log.warning("cannot accept connections action=accept_failed: %s", fault)
                self._limiter.overload.note_limit(f"a limit of its system ({fault.strerror})")
                self._pause(ACCEPT_PAUSE_S)
                return
            accepted.setblocking(False)
            tls = self._contexts
            if tls and self._is_hopeless(accepted):
                accepted.close()
                self._limiter.count("handshake")
                continue
            task = self._loop.create_task(self._open_tls(accepted, address, tls) if tls else self._open(accepted))
            self._opening.add(task)
            task.add_done_callback(self._opening.discard)
            handshakes += tls is not None
            if tls and self._limiter.admission.waiting > STARTS_MAX:
                self._pause(HANDSHAKE_GAP_S)
                break
            if handshakes == HANDSHAKES_MAX:
                break
        self._note_backlog()

    def _is_hopeless(self, accepted: socket.socket) -> bool:
        """Whether the client has given up, or will before its request is answered.

        Handshakes with such clients would keep the others waiting until they give up too, and none would be served.
        """
        is_behind = self._backlog_since_s is not None and self._loop.time() - self._backlog_since_s > HELLO_AGE_S_MAX
        return _has_event(accepted, HUNG_UP) or (is_behind and _silent_s(accepted) > HELLO_AGE_S_MAX)

    def _note_backlog(self) -> None:
        """Any request may be behind the connections that wait, a renewal too."""
        if not _has_event(self._bound, select.POLLIN):
            self._backlog_since_s = None
        elif self._backlog_since_s is None:
            self._backlog_since_s = self._loop.time()
        elif self._loop.time() - self._backlog_since_s >= LATE_S:
            self._limiter.overload.note_late("connections", is_vital=True)

    async def _open(self, accepted: socket.socket) -> None:
        try:
            transport, _ = await self._loop.connect_accepted_socket(lambda: self._make(on_connect=None), accepted)
        except OSError:  # The client has already disconnected.
            accepted.close()
            return
        if self._bound.fileno() < 0:  # The listener was closed meanwhile.
            transport.abort()

    async def _open_tls(self, accepted: socket.socket, address: str, contexts: Contexts) -> None:
        is_reserved = self._limiter.acquire(address)
        if is_reserved is None:
            self._limiter.count("full")
            accepted.close()
            return
        # The slot is released once: when the HTTP connection takes its own, or else when the handshake fails.
        with ExitStack() as slot:
            slot.callback(self._limiter.release, address, reserved=is_reserved)
            try:
                await self._loop.connect_accepted_socket(
                    lambda: self._make(on_connect=slot.close),
                    accepted,
                    ssl=contexts.server,
                    ssl_handshake_timeout=self._limiter.header_timeout_s,
                    ssl_shutdown_timeout=TLS_SHUTDOWN_S,
                )
            except OSError as fault:
                self._limiter.count("handshake")
                # A plain disconnect usually comes from a load balancer or a port scanner.
                level = logging.INFO if isinstance(fault, ssl.SSLError) else logging.DEBUG
                reason = str(fault) or type(fault).__name__
                log.log(level, "connection refused action=tls_refused from=%s: %s", address, reason)
