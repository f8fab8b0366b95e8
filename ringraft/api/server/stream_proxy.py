"""Streams another node's response to the caller, for responses that are large or endless."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from contextlib import AsyncExitStack
from typing import Any

import aiohttp
from aiohttp import web
from yarl import URL

from ringraft.api.server.forward import CONNECT_S_MAX, Forwarded
from ringraft.api.server.relay import RELAY
from ringraft.api.server.route import Call
from ringraft.auth.node_signature import SIGNATURE_HEADER
from ringraft.auth.problems import Problem
from ringraft.reach.address_book import strip_scheme
from ringraft.reach.proxies import require_node
from ringraft.relay.headers import ANSWER_HEADERS, REQUEST_HEADERS, only
from ringraft.relay.link import Link, StreamTimeout
from ringraft.relay.mux import Full, Reset
from ringraft.relay.responder import ask
from ringraft.relay.wire import CHUNK_BYTES, Head
from ringraft.telemetry.trace import trace_headers

log = logging.getLogger(__name__)

STREAM_HEADERS = (*REQUEST_HEADERS, "Authorization", "Last-Event-ID")
RETRY_S = 0.1
"""The pause before another round of attempts, after all addresses have failed."""


class StreamProxy:
    """Writes a response to the caller as it arrives from another node."""

    def __init__(self, call: Call, node_id: str) -> None:
        self._call = call
        self.node_id = node_id
        self._response: web.StreamResponse | None = None

    async def begin(self, head: Head) -> None:
        headers = dict(head["headers"])
        served_by = headers.pop("X-Ringraft-Served-By", None) or headers.pop("X-Ringraft-Node", self.node_id)
        headers.pop("X-Ringraft-Node", None)
        for name in [name for name in headers if name.startswith("X-Ringraft-")]:
            self._call.headers[name] = headers.pop(name)
        self._call.headers["X-Ringraft-Served-By"] = served_by
        length = headers.pop("Content-Length", None)
        response = web.StreamResponse(status=head["status"], headers=headers)
        if length is not None and length.isdecimal():
            response.content_length = int(length)
        await response.prepare(self._call.request)
        self._response = response

    async def take(self, data: bytes) -> None:
        assert self._response is not None, "begin() must be called first"
        await self._response.write(data)

    async def end(self) -> web.StreamResponse:
        assert self._response is not None, "begin() must be called first"
        await self._response.write_eof()
        return self._response

    def broken(self, reason: str) -> Exception:
        """The exception for a failed upstream request: a Problem, or a connection reset if the response has started."""
        if self._response is None:
            is_read = self._call.request.method == "GET"
            return Problem("unreachable", f"no response: {reason}") if is_read else Problem("commit_unknown", reason)
        if self._call.request.transport is not None:
            self._call.request.transport.abort()
        return ConnectionResetError(reason)


async def ask_node(
    call: Call, proxy: StreamProxy, target: str, headers: Mapping[str, str], *, idle_s: float
) -> web.StreamResponse:
    """Send the caller's request to the node of ``proxy``, directly or by relay, and stream its response back.

    ``idle_s`` is the read timeout. Raises Problem.
    """
    relay = call.request.app[RELAY]
    link = relay.holder.link(proxy.node_id)
    if link is not None:
        return await _via_link(call, link, target, headers, proxy, idle_s)
    return await _direct(call, await relay.resolve(proxy.node_id), target, headers, proxy, idle_s)


async def _via_link(
    call: Call, link: Link, target: str, headers: Mapping[str, str], proxy: StreamProxy, idle_s: float
) -> web.StreamResponse:
    node_id, principal, body = proxy.node_id, call.principal, call.body or b""
    signature = call.service.sign(principal, node_id, call.request_id, call.request.method, target, body)
    head: Head = {
        "method": call.request.method,
        "target": target,
        "headers": {**headers, SIGNATURE_HEADER: signature},
        "principal": [principal.name, str(principal.role), principal.node_id],
    }
    try:
        stream = link.open(head)
    except Full as fault:
        raise Problem("rate_limited", f"{node_id}: {fault} (relay.streams_max)") from None
    except ValueError as fault:
        raise Problem("too_large", str(fault)) from None
    except Reset as fault:
        raise Problem("unreachable", f"{node_id} cannot be reached: {fault}") from None
    try:
        await ask(stream, body, idle_s=idle_s, send=proxy.begin, take=proxy.take)
    except (Reset, StreamTimeout) as fault:
        raise proxy.broken(f"{node_id}: {fault}") from None
    return await proxy.end()


async def _direct(
    call: Call,
    resolve: tuple[str, str, str],
    target: str,
    headers: Mapping[str, str],
    proxy: StreamProxy,
    idle_s: float,
) -> web.StreamResponse:
    next_hop, address, prefix = resolve
    if prefix and call.is_forwarded:
        raise Problem("unreachable", f"{proxy.node_id} has no relay connection to this node")
    target, body = prefix + target, call.body or b""
    signature = call.service.sign(call.principal, next_hop, call.request_id, call.request.method, target, body)
    try:
        async with call.node.client.request(
            call.request.method,
            URL(call.node.channel.url(address) + target, encoded=True),
            data=body or None,
            headers={**headers, SIGNATURE_HEADER: signature},
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S_MAX, sock_read=idle_s),
            allow_redirects=False,
            auto_decompress=False,
            **call.node.channel.towards(next_hop),
        ) as answer:
            if answer.headers.get("X-Ringraft-Node") != next_hop:
                raise Problem("unreachable", f"the server at {address} is not {next_hop}")
            await proxy.begin({"status": answer.status, "headers": only(answer.headers, ANSWER_HEADERS)})
            async for data in answer.content.iter_chunked(CHUNK_BYTES):
                await proxy.take(data)
    except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError):
        raise Problem("unreachable", f"cannot connect to {next_hop} at {address}") from None
    except (aiohttp.ClientError, OSError, TimeoutError) as fault:
        raise proxy.broken(f"{next_hop} at {address}: {type(fault).__name__}") from None
    return await proxy.end()


async def from_cluster(call: Call, forwarded: Forwarded) -> web.StreamResponse:
    """On a node without a Raft log: stream the response of any voter, using the caller's credential.

    Raises Problem if no voter responds in time.
    """
    headers, client = only(call.request.headers, STREAM_HEADERS) | trace_headers(call.request_id), call.node.client
    timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S_MAX)
    options: dict[str, Any] = {"headers": headers, "timeout": timeout, "allow_redirects": False}
    while True:
        by_address = {strip_scheme(url): url for url in call.node.cluster_addresses}
        for address in call.node.book.order(by_address):
            url = URL(by_address[address].rstrip("/") + forwarded.target, encoded=True)
            async with AsyncExitStack() as stack:
                try:
                    async with asyncio.timeout(call.left_s()):
                        answer = await stack.enter_async_context(
                            client.get(url, **options, **call.node.channel.towards())
                        )
                    require_node(answer.status, answer.headers)
                except (aiohttp.ClientError, OSError, TimeoutError) as error:
                    log.info("no response to a streaming request action=stream_no_answer url=%s error=%r", url, error)
                    continue
                if answer.status == 503 and call.left_s() > RETRY_S:
                    continue
                return await _proxy_response(call, answer)
        if call.left_s() <= RETRY_S:
            raise Problem("no_leader", "no node of the cluster could be reached in time")
        await asyncio.sleep(RETRY_S)


async def _proxy_response(call: Call, answer: aiohttp.ClientResponse) -> web.StreamResponse:
    proxy = StreamProxy(call, answer.headers.get("X-Ringraft-Node", ""))
    try:
        await proxy.begin({"status": answer.status, "headers": only(answer.headers, ANSWER_HEADERS)})
        async for part in answer.content.iter_any():
            await proxy.take(part)
    except (aiohttp.ClientError, TimeoutError) as fault:
        raise proxy.broken(f"the upstream response was interrupted: {type(fault).__name__}") from None
    return await proxy.end()
