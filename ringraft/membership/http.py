"""Sends heartbeats as ``POST /nodes/heartbeat``."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Mapping
from typing import Any

import aiohttp

from ringraft.membership.heartbeat import Overloaded, Unauthenticated, Unreachable
from ringraft.reach.address_book import AddressBook
from ringraft.reach.proxies import require_node
from ringraft.tls.channel import CLEAR, Channel

PATH = "/nodes/heartbeat"

ANSWER_BYTES_MAX = 16 * 1024 * 1024


class HttpTransport:
    """Sends heartbeats with the node's client session and credential.

    Heartbeats are the probes of the circuit breakers, so they are sent even if a circuit is open.
    """

    def __init__(
        self,
        client: aiohttp.ClientSession,
        credential: Callable[[], str | None],
        book: AddressBook,
        channel: Channel = CLEAR,
    ) -> None:
        self._book = book
        self._channel = channel
        self._client = client
        self._credential = credential

    async def send(self, address: str, body: Mapping[str, Any], *, timeout_s: float) -> Mapping[str, Any]:
        """Send a heartbeat to ``host:port`` and return the response. Raises Unreachable."""
        address, begun_s = self._book.best(address), time.monotonic()
        credential = self._credential()
        headers = {"Authorization": f"Bearer {credential}"} if credential is not None else {}
        try:
            async with self._client.post(
                self._channel.url(address) + PATH,
                json=body,
                headers=headers,
                timeout=aiohttp.ClientTimeout(total=timeout_s),
                allow_redirects=False,
                **self._channel.towards(),
            ) as answer:
                require_node(answer.status, answer.headers)
                self._book.succeeded(address, time.monotonic() - begun_s)
                if answer.status != 200:
                    kind = {401: Unauthenticated, 429: Overloaded}.get(answer.status, Unreachable)
                    raise kind(f"{address} answered the heartbeat with HTTP {answer.status}")
                if (answer.content_length or 0) > ANSWER_BYTES_MAX:
                    raise Unreachable(
                        f"{address} answered with {answer.content_length} bytes; the limit is {ANSWER_BYTES_MAX}"
                    )
                raw = bytearray()
                async for piece in answer.content.iter_any():
                    raw += piece
                    if len(raw) > ANSWER_BYTES_MAX:
                        raise Unreachable(f"{address} answered with more than {ANSWER_BYTES_MAX} bytes")
                fields = json.loads(raw)
        except aiohttp.ClientConnectorCertificateError as fault:
            self._book.failed(address)
            raise Unreachable(
                f"the certificate at {address} is not trusted ({fault.certificate_error}); if the cluster's authority "
                "was replaced, give this node the new ca.pem or a new join token"
            ) from fault
        except (aiohttp.ClientError, OSError, TimeoutError, ValueError, RecursionError) as fault:
            self._book.failed(address)
            raise Unreachable(f"{address}: {fault!r}") from fault
        if not isinstance(fields, dict):
            raise Unreachable(f"{address} answered with something other than a JSON object")
        return fields
