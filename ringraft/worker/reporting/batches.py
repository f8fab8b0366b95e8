"""Sends the starts and reports of short items in batches, over the WebSocket stream.

A request and a log entry for each start and each completion would cost more than a short item itself. This is only a
fast path: a start or report that the stream does not confirm is sent again on its own over HTTP, where all errors are
handled. The stream is open only while short items run.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import Any, Final, Protocol

from ringraft.client import ApiError, ClientError
from ringraft.client.fields import fields_of
from ringraft.requests.leases import ByToken
from ringraft.responses.parts import Items
from ringraft.responses.work import Completion
from ringraft.telemetry.trace import serving, trace_headers, traced_request
from ringraft.worker.reporting.reports import Reports
from ringraft.worker.reporting.spool import Spooled

logger = logging.getLogger(__name__)

LINGER_S: Final = 0.1
"""The longest time that a start or report waits for others to share its batch."""
BATCH_ITEMS_MAX: Final = 500
BATCH_BYTES_MAX: Final = 256 << 10
DEADLINE_S: Final = 2.0
"""After this time without an answer a batch falls back to HTTP, well before the shortest lease expires."""
PAUSE_S: Final = 30.0
"""The stream is not used for this long after it was unreachable, for example behind a proxy without WebSockets."""
IDLE_S: Final = 30.0
"""The stream is closed after this time without a batch."""


Start = tuple[dict[str, Any], Callable[[], None]]
Step = Callable[[], Awaitable[None]]


class Stream(Protocol):
    """The part of ``ringraft.client.Stream``, the WebSocket to the cluster, that ``Batches`` uses."""

    def call(self, verb: str, body: Mapping[str, Any], *, deadline_s: float | None = None) -> asyncio.Future[Any]: ...

    async def close(self) -> None: ...


class Batches:
    """Collects items' start notices and reports, and sends them together after ``LINGER_S`` or at ``flush``."""

    def __init__(self, reports: Reports, open_stream: Callable[[], Stream] | None) -> None:
        self._reports = reports
        self._open_stream = open_stream
        self._stream: Stream | None = None
        self._starts: list[Start] = []
        self._spooled: list[Spooled] = []
        self._steps: list[Step] = []
        self._size_bytes = 0
        self._lingering: asyncio.TimerHandle | None = None
        self._idling: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._paused_until_s = 0.0

    @property
    def is_available(self) -> bool:
        return self._open_stream is not None and asyncio.get_running_loop().time() >= self._paused_until_s

    def start(self, work_id: str, token: int, on_failure: Callable[[], None]) -> None:
        """Queue an item's start. ``on_failure`` is called if the cluster does not confirm it."""
        body = fields_of(lambda: ByToken)(work_id=work_id, token=token)
        self._starts.append((body | trace_headers(traced_request()), on_failure))
        self._linger()

    async def report(
        self, verb: str, work_id: str, token: int, body: dict[str, Any], *, after: Step | None = None
    ) -> None:
        """Write a report to the spool and queue it for the next batch, which waits for ``after`` to finish."""
        spooled = await self._reports.put_for_batch(verb, work_id, token, body)
        if after is not None:
            self._steps.append(after)
        self._spooled.append(spooled)
        self._size_bytes += spooled.size_bytes
        if len(self._spooled) >= BATCH_ITEMS_MAX or self._size_bytes >= BATCH_BYTES_MAX:
            self.flush()
        else:
            self._linger()

    def flush(self) -> None:
        """Send the queued calls. They share one WebSocket frame, and so usually one log entry."""
        if self._lingering is not None:
            self._lingering.cancel()
            self._lingering = None
        starts, spooled, steps = self._starts, self._spooled, self._steps
        self._starts, self._spooled, self._steps, self._size_bytes = [], [], [], 0
        self._reports.end_batch()
        if steps:
            self._in_background(self._send_after(steps, starts, spooled))
        elif starts or spooled:
            self._send(starts, spooled)

    async def _send_after(self, steps: list[Step], starts: list[Start], spooled: list[Spooled]) -> None:
        self._send(starts, [])
        await asyncio.gather(*(step() for step in steps))
        self._send([], spooled)

    def _send(self, starts: list[Start], spooled: list[Spooled]) -> None:
        for body, on_failure in starts:
            self._send_start(body, on_failure)
        plain = []
        for entry in spooled:
            if (
                entry.report.verb == "complete"
                and not entry.report.trace
                and entry.report.body.keys() <= {"result", "artifacts"}
            ):
                plain.append(entry)
            else:
                self._send_report(entry)
        if plain:
            self._send_completions(plain)
        if self._idling is not None:
            self._idling.cancel()
        self._idling = asyncio.get_running_loop().call_later(IDLE_S, self._close_stream)

    async def close(self) -> None:
        """Close the WebSocket. Unanswered reports stay on disk in the spool."""
        for timer in (self._lingering, self._idling):
            if timer is not None:
                timer.cancel()
        for task in self._tasks:
            task.cancel()
        self._open_stream = None
        self._close_stream()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _linger(self) -> None:
        if self._lingering is None:
            self._lingering = asyncio.get_running_loop().call_later(LINGER_S, self.flush)

    def _send_start(self, body: dict[str, Any], on_failure: Callable[[], None]) -> None:
        self._call("start", body, lambda answer: on_failure() if answer is None else None)

    def _send_report(self, spooled: Spooled) -> None:
        def answered(answer: Any) -> None:
            with serving(spooled.report.trace):
                self._reports.settle(spooled, is_accepted=answer is not None)

        self._call(spooled.report.verb, spooled.report.request() | trace_headers(spooled.report.trace), answered)

    def _send_completions(self, spooled: list[Spooled]) -> None:
        def answered(answer: Items[Completion] | None) -> None:
            with serving(""):
                for index, one in enumerate(spooled):
                    is_accepted = answer is not None and answer["items"][index]["status"] == "completed"
                    self._reports.settle(one, is_accepted=is_accepted)

        self._call("complete_batch", {"items": [one.report.request() for one in spooled]}, answered)

    def _call(self, verb: str, body: dict[str, Any], answered: Callable[[Any], None]) -> None:
        """Call ``answered`` with the cluster's answer, or with None after any error."""

        def done(future: asyncio.Future[Any]) -> None:
            error = future.exception()
            if error is not None and not isinstance(error, ApiError) and stream is self._stream:
                logger.info(
                    "the WebSocket to the cluster failed; reporting over HTTP action=batches_paused error=%s", error
                )
                self._paused_until_s = asyncio.get_running_loop().time() + PAUSE_S
                self._close_stream()
            answered(future.result() if error is None else None)

        if self._open_stream is None or not self.is_available:
            return answered(None)
        stream = self._stream = self._stream or self._open_stream()
        try:
            stream.call(verb, body, deadline_s=DEADLINE_S).add_done_callback(done)
        # MessagePack raises the last two for values that it cannot encode.
        except (ClientError, ValueError, OverflowError):
            answered(None)

    def _close_stream(self) -> None:
        if self._stream is not None:
            stream, self._stream = self._stream, None
            self._in_background(stream.close())

    def _in_background(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
