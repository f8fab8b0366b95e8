"""Forwards a request to another node. It is always rebuilt, with a fixed path and a canonical body."""

from __future__ import annotations

import asyncio
import io
import logging
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import quote, urlencode

import aiohttp
from yarl import URL

from ringraft.api.server import strictjson
from ringraft.api.server.read_your_writes import MIN_INDEX_HEADER
from ringraft.api.server.retries import ANSWER_MARGIN_S, is_for_next_leader
from ringraft.api.server.route import JSON_TYPE, Call, Reply
from ringraft.auth.node_signature import SIGNATURE_HEADER
from ringraft.auth.problems import PROBLEM_TYPE
from ringraft.reach.address_book import strip_scheme
from ringraft.reach.proxies import require_node
from ringraft.telemetry.trace import trace_headers

log = logging.getLogger(__name__)

CONNECT_S_MAX = 1.0
"""The timeout for connecting to another node. After it, the request is retried."""

WHOLE_BYTES_MAX = 512 * 1024
"""A forwarded body above this size is sent in chunks."""

RELAYED_HEADERS = ("X-Ringraft-Leader", "X-Ringraft-Term", "X-Ringraft-Index", "X-Ringraft-Lag", "Retry-After", "Allow")


class NotSent(Exception):
    """The other node did not receive the request, or reports that it did not apply it."""


class NoAnswer(Exception):
    """The other node may have applied the request. Only a retry with the same idempotency key can tell."""


@dataclass(frozen=True, slots=True)
class Forwarded:
    """A request in the form in which it is forwarded."""

    method: str
    path: str
    query: Mapping[str, Any]
    body: Any
    wait_s: float = 0.0

    @classmethod
    def of(cls, call: Call, **query: Any) -> Forwarded:
        """The request of ``call`` as it was validated, with ``query`` added."""
        assert call.route is not None
        given = {name: value for name, value in call.query.items() if name != "redirect"}
        body = None if call.route.body is None else call.body
        return cls(call.route.method, call.request.path, given | query, body, call.wait_s)

    @property
    def target(self) -> str:
        """The encoded path and query. The signature covers this exact string."""
        text = quote(self.path, safe="/-._~")
        return f"{text}?{urlencode(_texts(self.query))}" if self.query else text

    @property
    def raw(self) -> bytes:
        return b"" if self.body is None else strictjson.canonical(self.body).encode()


async def forward_to_node(call: Call, node_id: str, url: str, forwarded: Forwarded) -> Reply:
    """Send the request to ``node_id`` at ``url``, signed on behalf of the caller. Raises NotSent, NoAnswer."""
    raw = forwarded.raw
    headers = _headers(call, forwarded)
    headers[SIGNATURE_HEADER] = call.service.sign(
        call.principal, node_id, call.request_id, forwarded.method, forwarded.target, raw
    )
    with call.service.capacity.forwarding():
        return await _send(call, url, forwarded, raw, headers, node_id)


async def forward_to_any(call: Call, urls: Sequence[str], forwarded: Forwarded) -> tuple[Reply, bool]:
    """Send the request to any node of the cluster, with the caller's own credential.

    The first of ``urls`` is tried first, unless it recently failed. Addresses that failed are tried last. Returns
    the response, and whether an earlier address gave no answer. Raises NotSent, NoAnswer.
    """
    raw = forwarded.raw
    headers = _headers(call, forwarded) | trace_headers(call.request_id)
    authorization = call.request.headers.get("Authorization")
    if authorization is not None:
        headers["Authorization"] = authorization
    if index := call.service.acknowledged.needed_by(call.request.headers):
        headers[MIN_INDEX_HEADER] = str(index)
    failure: NotSent | NoAnswer = NotSent("no address of the cluster is known")
    by_address = {strip_scheme(url): url for url in urls}
    leader = strip_scheme(urls[0]) if urls else None
    for address in call.node.book.order(by_address, first=leader):
        url = by_address[address]
        try:
            return _as_answer_to(call, await _send(call, url, forwarded, raw, headers)), isinstance(failure, NoAnswer)
        except (NotSent, NoAnswer) as error:
            failure = failure if isinstance(failure, NoAnswer) else error
    raise failure


def _headers(call: Call, forwarded: Forwarded) -> dict[str, str]:
    left_s = max(0.05, call.left_s() - forwarded.wait_s)
    left_s = min(left_s, call.node.settings.http.request_timeout_max_s)
    headers = {"X-Ringraft-Timeout": f"{left_s:.3f}", "Accept": JSON_TYPE}
    if forwarded.body is not None:
        headers["Content-Type"] = JSON_TYPE
    if call.key is not None:
        headers["Idempotency-Key"] = call.key
    return headers


async def _send(
    call: Call, url: str, forwarded: Forwarded, raw: bytes, headers: Mapping[str, str], node_id: str | None = None
) -> Reply:
    timeout = aiohttp.ClientTimeout(
        total=call.left_s() + ANSWER_MARGIN_S, sock_connect=min(CONNECT_S_MAX, call.left_s() + ANSWER_MARGIN_S)
    )
    book, address, begun_s = call.node.book, strip_scheme(url), time.monotonic()
    try:
        async with call.node.client.request(
            forwarded.method,
            URL(url.rstrip("/") + forwarded.target, encoded=True),
            data=_payload(raw),
            headers=headers,
            timeout=timeout,
            allow_redirects=False,
            **call.node.channel.towards(node_id),
        ) as answer:
            body = await answer.read()
            require_node(answer.status, answer.headers)
            if not forwarded.wait_s:
                book.succeeded(address, time.monotonic() - begun_s)
            return _reply(answer, body)
    except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
        book.failed(address)
        log.debug("could not connect action=forward_not_sent url=%s error=%r", url, error)
        raise NotSent(f"cannot connect to {url}") from error
    except (aiohttp.ClientError, TimeoutError, asyncio.IncompleteReadError, OSError) as error:
        if not isinstance(error, TimeoutError) or time.monotonic() - begun_s >= CONNECT_S_MAX + forwarded.wait_s:
            # A timeout caused by a short deadline is not counted against the node.
            book.failed(address)
        log.info("no response to a forwarded request action=forward_no_answer url=%s error=%r", url, error)
        raise NoAnswer(f"{url} did not respond") from error


def _payload(raw: bytes) -> bytes | io.BytesIO | None:
    # A large body is sent in chunks so that it does not block the event loop.
    return io.BytesIO(raw) if len(raw) > WHOLE_BYTES_MAX else raw or None


def _reply(answer: aiohttp.ClientResponse, body: bytes) -> Reply:
    kind = answer.content_type
    if answer.status == 503 and kind == PROBLEM_TYPE:
        problem = strictjson.parse(body, depth_max=64)
        if is_for_next_leader(problem):
            raise NotSent(str(problem.get("detail")))
    headers = {name: answer.headers[name] for name in RELAYED_HEADERS if name in answer.headers}
    served_by = answer.headers.get("X-Ringraft-Served-By") or answer.headers.get("X-Ringraft-Node")
    if served_by:
        headers["X-Ringraft-Served-By"] = served_by
    return Reply(body, answer.status, answer.headers.get("Content-Type", JSON_TYPE), headers)


def _as_answer_to(call: Call, reply: Reply) -> Reply:
    """Replace the request id in another node's problem document with the caller's."""
    if reply.content_type != PROBLEM_TYPE:
        return reply
    return replace(
        reply, body=strictjson.dump({**strictjson.parse(reply.body, depth_max=64), "instance": call.request_id})
    )


def _texts(query: Mapping[str, Any]) -> dict[str, str]:
    out: dict[str, str] = {}
    for name, value in query.items():
        if isinstance(value, bool):
            out[name] = "true" if value else "false"
        elif isinstance(value, list):
            out[name] = ",".join(str(part) for part in value)
        else:
            out[name] = str(value)
    return out
