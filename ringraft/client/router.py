"""Dispatches cluster events to handler functions."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable
from typing import Any

from ringraft.client.cluster import Client
from ringraft.client.queue import Queue
from ringraft.client.records import Event

logger = logging.getLogger(__name__)


class Router:
    """Calls handlers for cluster events.

    Use ``router.subscribe("LEADER_ELECTED", handler)``, then ``await router.run()``.

    Each event is delivered once and in order, also when a node fails. Handlers run one at a time, so a slow handler
    delays the others.
    """

    def __init__(self, client: Client) -> None:
        self._queue = Queue(client)
        self._handlers: dict[str, list[Callable[[Event], Any]]] = {}

    def subscribe(self, event_type: str, handler: Callable[[Event], Any]) -> None:
        """Call or await ``handler`` for each event of this type. The type ``lost`` reports missed events."""
        self._handlers.setdefault(event_type, []).append(handler)

    async def run(self, *, since: int | None = None) -> None:
        """Dispatch events from now on, or after event ``since``, until cancelled. Raises ApiError, Unreachable."""
        async for event in self._queue.events(since=since):
            for handler in self._handlers.get(event.type, ()):
                try:
                    returned = handler(event)
                    if inspect.isawaitable(returned):
                        await returned
                except Exception:
                    logger.exception("a handler of %s failed action=handler_failed seq=%d", event.type, event.seq)
