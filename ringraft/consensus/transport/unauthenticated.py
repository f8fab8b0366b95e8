"""Connections of peers that have not proven themselves yet: anybody's, so they are few, and each may say little."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol, runtime_checkable

from aiohttp import web

STRANGERS_MAX = 64
"""Connections that have proven nothing. A voter needs some milliseconds for its proof."""
STRANGER_BYTES_MAX = 16 * 1024
"""What such a connection may send: a greeting and a proof are below 1 KiB."""


@runtime_checkable
class Bounded(Protocol):
    """A connection that can be held to a number of bytes."""

    def limit_incoming(self, bytes_max: int | None) -> None:
        """End the connection when more comes; None: as much comes as will."""
        ...


class Strangers:
    """Those that are being asked for their proof."""

    def __init__(self, count_max: int = STRANGERS_MAX) -> None:
        self._count_max = count_max
        self._waiting: list[web.Request] = []
        """The oldest first."""

    @contextmanager
    def ask(self, request: web.Request) -> Iterator[None]:
        """While the block runs, ``request`` is a stranger's. It ends without an exception when it has proven itself.

        Where there are too many, the oldest from the address that has most is cut: a flood costs whoever makes it.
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
