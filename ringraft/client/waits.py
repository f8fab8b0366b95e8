"""What a client is waiting for at this moment, so that a command can tell its user."""

from __future__ import annotations

import logging
import time
from asyncio import CancelledError
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass

from ringraft.client.errors import ClientError

ProgressDisplay = Callable[[str], AbstractContextManager[Callable[[int, int], None]]]
"""Shows a step such as ``hashing model.pt`` while it is entered. Any thread reports the bytes done and the total."""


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
        self.show_progress: ProgressDisplay = lambda step: nullcontext(lambda done, total: None)
        """Commands replace this, so that every upload shows its steps."""
        self.tell: Callable[[str], None] = logging.getLogger("ringraft.client").warning
        """Gets one line when an outage begins, and one when it is over."""
        self._is_reconnecting = False

    def note_outage(self, failure: ClientError) -> None:
        if not self._is_reconnecting:
            self._is_reconnecting = True
            self.tell(f"reconnecting for as long as it takes: {failure}")

    def note_answer(self) -> None:
        if self._is_reconnecting:
            self._is_reconnecting = False
            self.tell("reconnected")

    @contextmanager
    def reading(self, step: str, total_bytes: int) -> Iterator[Callable[[int], None]]:
        """Show a step in which a thread reads files, and yield what it calls with the size of each chunk.

        That call raises once the block is left, so that a cancelled upload does not read on.
        """
        done_bytes, is_open = 0, True

        def on_read(chunk_bytes: int) -> None:
            nonlocal done_bytes
            if not is_open:
                raise CancelledError
            done_bytes += chunk_bytes
            show(min(done_bytes, total_bytes), total_bytes)

        with self.show_progress(step) as show:
            try:
                yield on_read
            finally:
                is_open = False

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
