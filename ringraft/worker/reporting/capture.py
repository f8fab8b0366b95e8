"""Captures the output and metrics of attempts, and uploads them to the voters.

One loop sends the new data of all attempts in one request, once a second and immediately when an attempt ends. An
attempt that prints nothing and writes no metrics causes no request. While the voters cannot be reached, the head and
tail of each attempt's output stay in memory.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import Final

from ringraft.client import ClientError
from ringraft.data.output import HEAD_BYTES, TAIL_BYTES, Position, Update, kept_ranges
from ringraft.responses.parts import Items
from ringraft.responses.work import OutputPosition
from ringraft.worker.item import ProgramRun
from ringraft.worker.reporting.logs import ItemLog
from ringraft.worker.reporting.metrics import MetricsReader, Sample
from ringraft.worker.reporting.printed import PrintedMetrics
from ringraft.worker.reporting.reports import Cluster

logger = logging.getLogger(__name__)

UPLOAD_PATH: Final = "/work/output"
UPLOAD_S: Final = 1.0
ANNOUNCEMENT_S: Final = 60.0
"""The lines about a program's start wait this long for output or the attempt's end, to share its request."""
EARLY_MEASUREMENTS: Final = (3, 6)
"""Samples of resources wait like those lines, but for these, which the first conclusions need."""
UPLOAD_BYTES_PER_S: Final = 512 << 10
"""Rate limit of periodic uploads, so that a program that prints without pause does not saturate the network."""
BATCH_BYTES: Final = 1 << 20
"""No further attempt is added to a request once it is this large."""
BATCH_UPDATES_MAX: Final = 256
REQUEST_S: Final = 30.0
CLOSE_S: Final = 3.0
"""Maximum time that an attempt's report waits for the end of its output to be stored."""
WAITING_BYTES_MAX: Final = 64 << 20
WAITING_MAX: Final = 10_000
"""Limits on the ended attempts that wait for upload, in bytes and in number. Beyond them the oldest are dropped."""


class Capture:
    """The retained output and the metrics of one attempt."""

    def __init__(self, uploader: Uploader, work_id: str, token: int, rank: int) -> None:
        self.work_id = work_id
        self.token = token
        self.rank = rank
        self.stored = Position()
        """The position up to which the voters have acknowledged the data."""
        self._uploader = uploader
        self._head = bytearray()
        self._tail = bytearray()
        self._size = 0
        self._is_closed = False
        self._metrics: MetricsReader | None = None
        self._printed: PrintedMetrics | None = None
        self._warn: Callable[[str], None] | None = None
        self._warned: set[str] = set()
        self._reading: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._announcing: asyncio.TimerHandle | None = None

    def follow(self, log: ItemLog) -> None:
        """Receive all that is written to the attempt's log."""
        log.copy, log.copy_announcement, log.skip = self.write, self._announce, self._skip

    def _skip(self, size_bytes: int) -> None:
        """Count output that comes after the head, and that a whole new tail follows at once."""
        self._size += size_bytes

    def write(self, data: bytes) -> None:
        """Append redacted output."""
        self._keep(data)
        self._uploader.notice(self)
        if self._printed is not None:
            self._printed.feed(data)

    def follow_printed_metrics(self) -> PrintedMetrics:
        """Pick the metrics from the output from now on, so not from a setup's."""
        self._printed = PrintedMetrics()
        return self._printed

    def _announce(self, data: bytes) -> None:
        self._keep(data)
        self._upload_later()

    def _upload_later(self) -> None:
        if self._announcing is None:
            self._announcing = asyncio.get_running_loop().call_later(ANNOUNCEMENT_S, self._upload_announcements)

    def _upload_announcements(self) -> None:
        self._announcing = None
        self._uploader.notice(self)

    def _keep(self, data: bytes) -> None:
        room = HEAD_BYTES - len(self._head)
        self._head += data[:room]
        self._tail += data[room:]
        del self._tail[:-TAIL_BYTES]
        self._size += len(data)

    def follow_metrics(self, reader: MetricsReader, warn: Callable[[str], None]) -> None:
        """Read the program's metrics until ``finish_metrics``. ``warn`` writes a line into the output."""
        self._metrics, self._warn = reader, warn
        self._timer = asyncio.get_running_loop().call_later(UPLOAD_S, self._poll_metrics, reader)

    def _poll_metrics(self, reader: MetricsReader) -> None:
        self._begin_reading(reader)
        self._timer = asyncio.get_running_loop().call_later(self._uploader.interval_s(), self._poll_metrics, reader)

    def _begin_reading(self, reader: MetricsReader) -> None:
        if (self._reading is None or self._reading.done()) and reader.has_new_data(is_last=False):
            self._reading = asyncio.create_task(self._read_metrics(reader, is_last=False))

    async def flush_metrics(self) -> None:
        """Upload the metrics that the program has written so far, and wait briefly until they are stored."""
        if self._metrics is None:
            return
        for _ in range(2):  # A read that is already under way may miss the newest lines.
            self._begin_reading(self._metrics)
            if self._reading is not None:
                await asyncio.wait([self._reading])
        if self.stored.points < self.position.points:
            await self._uploader.flush(self)

    async def _read_metrics(self, reader: MetricsReader, *, is_last: bool) -> None:
        total, measurements = reader.sample.total, reader.measurements
        await asyncio.to_thread(reader.read, is_last=is_last)
        for warning in reader.warnings:
            if warning not in self._warned and self._warn is not None:
                self._warned.add(warning)
                self._warn(f"ringraft: warning: {warning}")
        is_measured = reader.measurements > measurements
        if reader.sample.total > total + is_measured or (is_measured and reader.measurements in EARLY_MEASUREMENTS):
            self._uploader.notice(self)
        elif is_measured:
            self._upload_later()

    def stop_following(self) -> None:
        for timer in (self._timer, self._announcing):
            if timer is not None:
                timer.cancel()

    async def finish_metrics(self) -> None:
        """Read the last metrics. Call it before the attempt's output stream is closed."""
        self.stop_following()
        if self._reading is not None:
            await self._reading
        if self._metrics is not None and self._metrics.has_new_data(is_last=True):
            await self._read_metrics(self._metrics, is_last=True)

    async def close(self) -> None:
        """Stop capturing output and wait briefly for its upload, so that it is complete when the attempt ends."""
        if self.has_content:
            self._is_closed = True
            await self._uploader.flush(self)

    @property
    def has_content(self) -> bool:
        """Whether the attempt has output or metrics."""
        return bool(self._size or (self._metrics is not None and self._metrics.sample.total))

    @property
    def position(self) -> Position:
        return Position(self._size, 0 if self._metrics is None else self._metrics.sample.total, self._is_closed)

    @property
    def held_bytes(self) -> int:
        points = () if self._metrics is None else self._metrics.sample.points
        return len(self._head) + len(self._tail) + sum(len(point.text) for point in points)

    def update(self, node_id: str) -> Update:
        """Return the output and metrics that the voters have not acknowledged."""
        start, tail_start = self.stored, self._size - len(self._tail)
        data = b"".join(
            self._head[first:last] if first < HEAD_BYTES else self._tail[first - tail_start :]
            for first, last in kept_ranges(start.size, self._size)
        )
        # Read once: the reader's thread may replace it.
        sample = Sample() if self._metrics is None else self._metrics.sample
        points = [point for point in sample.points if point.number >= start.points]
        end = Position(self._size, sample.total, self._is_closed)
        return Update(self.work_id, self.token, node_id, self.rank, start, end, data, points, sample.strides)


class Uploader:
    """Uploads the printed output and the metrics of this worker's attempts to the voters."""

    def __init__(self, node_id: str, cluster: Cluster, pace_s: Callable[[], float] = lambda: 0.0) -> None:
        """``pace_s`` returns the interval to which a large cluster stretches the periodic uploads."""
        self._pace_s = pace_s
        self._node_id = node_id
        self._cluster = cluster
        self._waiting: dict[Capture, None] = {}
        """The captures with new data, in upload order."""
        self._flushes: dict[Capture, tuple[Position, asyncio.Event]] = {}
        """The position that a flush waits for, and the event that ends its wait."""
        self._has_new_data = asyncio.Event()
        self._is_urgent = asyncio.Event()
        self._is_failing = False

    def interval_s(self) -> float:
        """The time between two periodic uploads."""
        return max(UPLOAD_S, self._pace_s())

    def capture(self, item: ProgramRun) -> Capture:
        """Return a new buffer for a claimed item's output and metrics."""
        return Capture(self, item.work_id, item.token, item.rank)

    def notice(self, capture: Capture) -> None:
        """Include an attempt's new output and metrics in the next upload."""
        if capture not in self._waiting and capture.stored.lacks(capture.position):
            self._waiting[capture] = None
            self._has_new_data.set()

    async def flush(self, capture: Capture) -> None:
        """Upload an attempt's output and metrics now. Waits at most ``CLOSE_S``, and not at all while uploads fail."""
        self.notice(capture)
        if self._is_failing:
            return
        done = asyncio.Event()
        self._flushes[capture] = own = capture.position, done
        self._is_urgent.set()
        try:
            await _wait(done, CLOSE_S)
        finally:
            if self._flushes.get(capture) is own:
                del self._flushes[capture]

    async def drain(self) -> None:
        """Try once more to upload the pending data, before the worker stops."""
        with contextlib.suppress(TimeoutError, ClientError):
            async with asyncio.timeout(CLOSE_S):
                while self._waiting:
                    await self._upload()

    async def run(self) -> None:
        """Upload until cancelled."""
        pause_s = UPLOAD_S / 10
        while True:
            await self._has_new_data.wait()
            await _wait(self._is_urgent, pause_s)
            self._is_urgent.clear()
            try:
                pause_s = max(self.interval_s(), await self._upload() / UPLOAD_BYTES_PER_S)
                self._is_failing = False
            except ClientError as error:
                if not self._is_failing:
                    logger.warning("cannot upload output yet action=output_waits error=%s", error)
                self._is_failing = True
                for _, done in self._flushes.values():
                    done.set()
                self._drop_oldest()
                await asyncio.sleep(UPLOAD_S)
                pause_s = 0.0
            if not self._waiting:
                self._has_new_data.clear()
            elif not self._waiting.keys().isdisjoint(self._flushes):
                self._is_urgent.set()

    async def _upload(self) -> int:
        """Send one batch, ended attempts first, and return its size. Raises ClientError."""
        batch, updates, size = [], [], 0
        for capture in sorted(self._waiting, key=lambda one: one not in self._flushes)[:BATCH_UPDATES_MAX]:
            batch.append(capture)
            updates.append(capture.update(self._node_id).as_json())
            size += len(updates[-1]["data"]) + len(updates[-1]["points"])
            if size >= BATCH_BYTES:
                break
        if not batch:
            return 0
        # With an idempotency key, the client also retries on the other voters.
        answer: Items[OutputPosition | None] = await self._cluster.post(
            UPLOAD_PATH, {"updates": updates}, key="output", deadline_s=REQUEST_S
        )
        for capture, stored in zip(batch, answer["items"], strict=True):
            self._waiting.pop(capture, None)
            # None means that the cluster no longer knows the attempt, and will never accept its output.
            capture.stored = capture.position if stored is None else Position(**stored)
            self.notice(capture)
            if capture in self._flushes and not capture.stored.lacks(self._flushes[capture][0]):
                self._flushes.pop(capture)[1].set()
        return size

    def _drop_oldest(self) -> None:
        ended = [capture for capture in self._waiting if capture.position.is_closed]
        held = 0
        for count, capture in enumerate(reversed(ended)):
            held += capture.held_bytes
            if held > WAITING_BYTES_MAX or count >= WAITING_MAX:
                del self._waiting[capture]


async def _wait(event: asyncio.Event, timeout_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
