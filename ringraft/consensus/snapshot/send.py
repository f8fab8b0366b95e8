"""Sends snapshots to followers in chunks, with a window of unacknowledged chunks.

Chunks are read in a thread, so a slow follower or disk holds little memory and delays nothing else. Other messages
overtake chunks in the send queue (``transport/outgoing.py``) but cannot do so in the network. The window therefore
adapts to keep the queueing delay short, whatever the distance. It starts at one chunk, grows by one after
a timely acknowledgement, and halves after a late one.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable, Collection
from concurrent.futures import Executor
from dataclasses import dataclass, field

from ringraft.base.clock import Clock
from ringraft.consensus.core.log import RaftLog
from ringraft.consensus.core.messages import Chunk, ChunkAck, encode
from ringraft.consensus.storage.snapshot_store import Snapshot

logger = logging.getLogger(__name__)

CHUNKS_IN_FLIGHT_MAX = 16
"""The limit on unacknowledged chunks. With chunks of 64 KiB this is 1 MiB, or 10 MB/s at a round trip of 100 ms."""
TIMELY_ROUND_TRIPS = 1.25
"""An acknowledgement is timely within one heartbeat interval, or within this many round trips if that is longer."""
STALL_TIMEOUT_S = 5.0
"""A transfer that makes no progress for this long is restarted. A follower that has the snapshot by then reports it."""


@dataclass(slots=True, eq=False)
class SnapshotTransfer:
    """The transfer to one follower."""

    peer_id: str
    snapshot: Snapshot
    term: int
    progress_s: float
    """The time of the last progress on either side."""
    acked: int = -1
    """The number of the last acknowledged chunk."""
    window: int = 1
    """The limit on unacknowledged chunks."""
    sent_s: deque[tuple[int, float]] = field(default_factory=deque)
    """(number, send time) of each unacknowledged chunk, oldest first."""
    round_trip_s: float = math.inf
    """The shortest time from sending a chunk to its acknowledgement."""
    is_reading: bool = False
    """The transfer is waiting for the local disk."""
    room: asyncio.Event = field(default_factory=asyncio.Event)
    task: asyncio.Task[None] | None = None

    def record_ack(self, number: int, now_s: float, prompt_s: float) -> None:
        """Handle an acknowledgement up to chunk ``number``, and grow or shrink the window.

        An acknowledgement that arrives within ``prompt_s`` seconds always grows the window.
        """
        self.progress_s = now_s
        # Count only chunks that were sent. The acknowledgement may belong to an earlier attempt that got further.
        while self.sent_s and self.sent_s[0][0] <= number:
            self.acked, sent_s = self.sent_s.popleft()
            self.round_trip_s = min(self.round_trip_s, now_s - sent_s)
            if now_s - sent_s <= max(prompt_s, self.round_trip_s * TIMELY_ROUND_TRIPS):
                self.window = min(self.window + 1, CHUNKS_IN_FLIGHT_MAX)
            else:
                self.window = max(self.window // 2, 1)
        self.room.set()


class SnapshotSender:
    """The leader's snapshot transfers, at most one per follower."""

    def __init__(
        self,
        *,
        log: RaftLog,
        clock: Clock,
        thread: Executor,
        heartbeat_s: float,
        send: Callable[[str, bytes], None],
        on_failure: Callable[[Exception], None],
    ) -> None:
        self._log = log
        self._heartbeat_s = heartbeat_s
        self._clock = clock
        self._thread = thread
        self._send = send
        self._fail = on_failure
        self._sending: dict[str, SnapshotTransfer] = {}

    @property
    def oldest_index(self) -> int | None:
        """The lowest index of a snapshot being sent. The log must keep the entries after it."""
        return min((sending.snapshot.index for sending in self._sending.values()), default=None)

    def begin(self, peer_id: str, snapshot: Snapshot) -> None:
        """Start sending ``snapshot``, replacing any transfer to this follower."""
        self.stop(peer_id)
        sending = SnapshotTransfer(peer_id, snapshot, self._log.term(), self._clock.monotonic_s())
        self._sending[peer_id] = sending
        sending.task = asyncio.get_running_loop().create_task(self._run(sending))
        logger.info(
            "sending a snapshot action=snapshot_send node=%s to=%s index=%d", self._log.node_id, peer_id, snapshot.index
        )

    def stalled(self) -> list[str]:
        """The followers whose transfers have stalled."""
        now_s = self._clock.monotonic_s()
        return [
            peer_id
            for peer_id, sending in self._sending.items()
            if not sending.is_reading and now_s - sending.progress_s > STALL_TIMEOUT_S
        ]

    def stop(self, peer_id: str | None = None) -> None:
        """Cancel the transfer to ``peer_id``, or all transfers."""
        for sending in [s for s in self._sending.values() if peer_id is None or s.peer_id == peer_id]:
            del self._sending[sending.peer_id]
            if sending.task is not None:
                sending.task.cancel()

    def cancel_except(self, peer_ids: Collection[str]) -> None:
        """Cancel the transfers to all peers other than ``peer_ids``."""
        for peer_id in self._sending.keys() - peer_ids:
            self.stop(peer_id)

    def on_ack(self, peer_id: str, answer: ChunkAck) -> bool:
        """Handle an acknowledgement. Returns True once the follower has installed the snapshot."""
        sending = self._sending.get(peer_id)
        if sending is None or sending.snapshot.index != answer.end_index:
            return False
        if answer.installed:
            self.stop(peer_id)
            return True
        sending.record_ack(answer.number, self._clock.monotonic_s(), self._heartbeat_s)
        return False

    async def _run(self, sending: SnapshotTransfer) -> None:
        try:
            await self._send_all(sending)
        except Exception as error:  # noqa: BLE001  # top of a task: the node logs the error and stops
            self._fail(error)

    async def _send_all(self, sending: SnapshotTransfer) -> None:
        loop, base = asyncio.get_running_loop(), sending.snapshot.base
        chunks = sending.snapshot.chunks()
        number, data, last = 0, base.command, False
        while True:
            while number - sending.acked > sending.window:
                sending.room.clear()
                await sending.room.wait()
            if not self._log.is_leader() or self._log.term() != sending.term:
                return
            chunk = Chunk(sending.term, base.index, base.term, base.prev_term, number, last, data)
            sending.sent_s.append((number, self._clock.monotonic_s()))
            self._send(sending.peer_id, encode(chunk))
            if last:
                return
            sending.is_reading = True
            data = await loop.run_in_executor(self._thread, next, chunks, b"")
            sending.is_reading = False
            sending.progress_s = self._clock.monotonic_s()
            number, last = number + 1, not data
