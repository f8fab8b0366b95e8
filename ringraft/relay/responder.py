"""Serves relayed requests by replaying each to this node's own port, signed as its original caller.

A relayed request therefore passes the same checks and limits as any other, and has only its caller's rights.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import aclosing
from typing import Any, Final

import aiohttp
from yarl import URL

from ringraft.relay.headers import ANSWER_HEADERS, REQUEST_HEADERS, only
from ringraft.relay.link import Stream
from ringraft.relay.wire import CHUNK_BYTES, Head

log = logging.getLogger(__name__)

METHODS: Final = frozenset({"GET", "POST", "PUT", "DELETE"})

SignCaller = Callable[[Head, bytes], Mapping[str, str]]
"""Maps (request head, body) to the header that authenticates the caller at this node's own port."""


class Responder:
    """Serves the streams of one relay connection."""

    def __init__(
        self,
        session: aiohttp.ClientSession,
        *,
        own_url: str,
        options: Callable[[], Mapping[str, Any]] = dict,
        sign_caller: SignCaller,
        body_bytes_max: int,
        idle_s: float,
        request_s: float,
    ) -> None:
        """``options`` returns extra aiohttp arguments, such as TLS, for requests to ``own_url``."""
        self._session = session
        self._own_url = own_url.rstrip("/")
        self._options = options
        self._sign_caller = sign_caller
        self._body_bytes_max = body_bytes_max
        self._idle_s = idle_s
        self._request_s = request_s

    async def serve(self, stream: Stream) -> None:
        """Serve one request. Raises Reset, StreamTimeout or ValueError, after which the stream is reset."""
        try:
            async with asyncio.timeout(self._request_s):
                await self._serve(stream)
        except TimeoutError:
            raise ValueError(f"the request took longer than {self._request_s:g} s") from None

    async def _serve(self, stream: Stream) -> None:
        head = await stream.head(within_s=self._idle_s)
        if head["method"] not in METHODS:
            raise ValueError(f"the method {head['method']} is not relayed")
        body = await stream.whole(self._body_bytes_max, within_s=self._idle_s)
        headers: dict[str, Any] = {**only(head["headers"], REQUEST_HEADERS), **self._sign_caller(head, body)}
        if "Content-Type" not in headers:
            headers["Content-Type"] = ""
        try:
            async with self._session.request(
                head["method"],
                URL(self._own_url + head["target"], encoded=True),
                data=body or None,
                headers={name: value for name, value in headers.items() if value},
                timeout=aiohttp.ClientTimeout(total=None, sock_connect=self._idle_s, sock_read=self._idle_s),
                allow_redirects=False,
                auto_decompress=False,
                **self._options(),
            ) as answer:
                stream.answer({"status": answer.status, "headers": only(answer.headers, ANSWER_HEADERS)})
                async for data in answer.content.iter_chunked(CHUNK_BYTES):
                    await stream.write(data, within_s=self._idle_s)
        except (aiohttp.ClientError, OSError) as fault:
            log.info("relayed request failed action=relayed_broken target=%s fault=%r", head["target"], fault)
            raise ValueError(f"the node aborted the response: {type(fault).__name__}") from None
        stream.end()


async def ask(
    stream: Stream, body: bytes, *, idle_s: float, send: Callable[[Head], Any], take: Callable[[bytes], Any]
) -> None:
    """Send a request's body and stream the response: ``send`` receives the status and headers, and ``take`` each chunk.

    Both callbacks are awaited. Raises Reset, StreamTimeout.
    """
    sending = asyncio.create_task(_send(stream, body, idle_s), name="relay-request")
    try:
        head = await stream.head(within_s=idle_s)
        await send(head)
        async with aclosing(stream.chunks(within_s=idle_s)) as chunks:
            async for data in chunks:
                await take(data)
    finally:
        sending.cancel()
        await asyncio.gather(sending, return_exceptions=True)
        stream.close()


async def _send(stream: Stream, body: bytes, idle_s: float) -> None:
    if body:
        await stream.write(body, within_s=idle_s)
    stream.end()
