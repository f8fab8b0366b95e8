"""An HTTP client that costs far less than a node spends on a request, so that one process can overload a cluster."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from ssl import SSLContext
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

from ringraft.client.cluster import TRY_S

LENGTH: Final = re.compile(rb"\r\nContent-Length: (\d+)")
RETRY_AFTER: Final = re.compile(rb"\r\nRetry-After: (\d+)")
NO_ANSWER: Final = 0


class Response(NamedTuple):
    status: int
    body: bytes = b""
    retry_after_s: float = 0.0


class LightClient:
    """One connection to one node. Like ``ringraft.client``, it drops the connection after ``TRY_S`` of silence."""

    def __init__(self, url: str, headers: Mapping[str, str], ssl: SSLContext | None = None) -> None:
        self._url, self._ssl = urlsplit(url), ssl
        fields = {"Host": self._url.netloc, "Content-Type": "application/json", **headers}
        self._fields = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def post(self, path: str, body: Mapping[str, Any], key: str = "") -> Response:
        """Send one request. Its status is ``NO_ANSWER`` after a timeout or a broken connection."""
        text = json.dumps(body)
        fields = self._fields + (f"Idempotency-Key: {key}\r\n" if key else "")
        try:
            async with asyncio.timeout(TRY_S):
                return await self._send(f"POST {path} HTTP/1.1\r\n{fields}Content-Length: {len(text)}\r\n\r\n{text}")
        except (OSError, asyncio.IncompleteReadError):
            self.close()
            return Response(NO_ANSWER)

    @property
    def is_connected(self) -> bool:
        return self._streams is not None and not self._streams[1].is_closing()

    async def connect(self) -> None:
        """Try to connect ahead of a request."""
        with suppress(OSError):
            async with asyncio.timeout(TRY_S):
                await self._connection()

    def close(self) -> None:
        if self._streams is not None:
            self._streams[1].transport.abort()
            self._streams = None

    async def _connection(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        if self._streams is None or not self.is_connected:
            self._streams = await asyncio.open_connection(self._url.hostname, self._url.port, ssl=self._ssl)
        return self._streams

    async def _send(self, request: str) -> Response:
        reader, writer = await self._connection()
        writer.write(request.encode())
        head = await reader.readuntil(b"\r\n\r\n")
        length, retry_after = LENGTH.search(head), RETRY_AFTER.search(head)
        body = await reader.readexactly(int(length[1]) if length else 0)
        return Response(int(head[9:12]), body, int(retry_after[1]) if retry_after else 0)
