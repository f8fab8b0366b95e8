"""What a client is waiting for at this moment, so that a command can tell its user."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from ringraft.client.errors import ClientError


@dataclass(slots=True, eq=False)
class Wait:
    """One wait. Its times are those of ``time.monotonic``."""

    subject: str
    """The words that follow "waiting for"."""
    since_s: float
    """The time of the start, or of the last progress."""
    failure: ClientError | None = None
    """Why the last try failed."""
    poll_ends_s: float | None = None
    """When the running long poll is to be answered. Until then the node has nothing to tell, which is no delay."""


class Waits:
    """The open waits of one client."""

    def __init__(self) -> None:
        self._open: dict[Wait, None] = {}

    @contextmanager
    def during(self, subject: str) -> Iterator[Wait]:
        """Keep a wait for ``subject`` open while the block runs, and yield it."""
        wait = Wait(subject, time.monotonic())
        self._open[wait] = None
        try:
            yield wait
        finally:
            del self._open[wait]

    @contextmanager
    def retrying(self, failure: ClientError, since_s: float) -> Iterator[None]:
        """Keep a wait open during the pause of a transfer that has made no progress since ``since_s``."""
        with self.during("a transfer") as wait:
            wait.since_s, wait.failure = since_s, failure
            yield

    def newest_first(self) -> list[Wait]:
        """Return the open waits. A wait comes before the one that it is part of."""
        return list(reversed(self._open))
