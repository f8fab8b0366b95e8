"""Connections of peers that have not proven themselves yet: anybody's, so they are few, and each may say little."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol, runtime_checkable

from aiohttp import web

STRANGERS_MAX = 64
"""The limit on unauthenticated connections. A voter authenticates within milliseconds."""
STRANGER_BYTES_MAX = 16 * 1024
"""The most that an unauthenticated connection may send. A handshake needs less than 1 KiB."""


@runtime_checkable
class Bounded(Protocol):
    """A connection whose incoming bytes can be limited."""

    def limit_incoming(self, bytes_max: int | None) -> None:
        """Close the connection if more than ``bytes_max`` bytes arrive. None removes the limit."""
        ...


class Strangers:
    """Limits the number and size of connections that are still in the handshake."""

    def __init__(self, count_max: int = STRANGERS_MAX) -> None:
        self._count_max = count_max
        self._waiting: list[web.Request] = []
        """Oldest first."""

    @contextmanager
    def ask(self, request: web.Request) -> Iterator[None]:
        """Count ``request`` as unauthenticated during the block. Leaving it without an exception lifts the byte limit.

        At the limit, the oldest connection from the address with the most is aborted, so a flood hurts its own sender.
        """
        if len(self._waiting) >= self._count_max:
            most, _ = Counter(one.remote for one in self._waiting).most_common(1)[0]
            oldest = next(one for one in self._waiting if one.remote == most)
            self._waiting.remove(oldest)
            if oldest.transport is not None:
                oldest.transport.abort()
        self._waiting.append(request)
        connection = request.protocol
        if isinstance(connection, Bounded):
            connection.limit_incoming(STRANGER_BYTES_MAX)
        try:
            yield
        finally:
            if request in self._waiting:
                self._waiting.remove(request)
        if isinstance(connection, Bounded):
            connection.limit_incoming(None)
