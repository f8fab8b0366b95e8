"""Receives and installs a snapshot from the leader while the follower keeps running.

Chunks are written in order in a thread, and acknowledged once they are in the page cache. The last chunk makes the
snapshot durable. The new state is then built in time slices, while the log keeps appending and applying and the old
state serves stale reads. Finally log and state switch over in one step of the event loop.

- A crash before the switch leaves a durable snapshot that the log does not know. ``recovery.align`` handles this for
  any log, whatever was appended meanwhile.
- If the log reaches the snapshot's index by itself, because a new leader still had the entries, there is no switch.
- Only one snapshot is installed at a time. The first chunk of a newer one waits, and the current sender gets periodic
  acknowledgements so that it does not restart.
- Heartbeats are handled throughout, so the follower does not start an election.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor
from itertools import chain, islice
from typing import Any

from ringraft.base.clock import Clock
from ringraft.base.timeslice import in_slices
from ringraft.consensus.base import Rebuilding, Replicated
from ringraft.consensus.core.log import RaftLog
from ringraft.consensus.core.messages import Chunk, ChunkAck
from ringraft.consensus.snapshot.send import CHUNKS_IN_FLIGHT_MAX
from ringraft.consensus.storage.snapshot_store import Snapshot, SnapshotStore, SnapshotWriter

logger = logging.getLogger(__name__)

SLICE_MS = 8
"""How long building the state may block the event loop at a time."""
CHUNKS_READ = 16
"""The chunks read per call to the thread. Each call costs the event loop as much as restoring ten items."""
ACK_INTERVAL_S = 1.0
"""The interval between acknowledgements during an install. It must be well below the sender's stall timeout."""
WAITING_MAX = 2 * CHUNKS_IN_FLIGHT_MAX
"""The limit on chunks waiting to be written.

A sender reaches it only by ignoring its flow-control window, so further chunks are dropped.
"""


class SnapshotReceiver:
    """Receives snapshots. ``on_installed`` is called in the same step in which the state is replaced.

    ``wait_log_durable`` waits until the current log, term and vote are durable.
    """

    def __init__(
        self,
        *,
        store: SnapshotStore,
        log: RaftLog,
        replicated: Replicated,
        clock: Clock,
        thread: Executor,
        wait_log_durable: Callable[[], Awaitable[None]],
        on_durable: Callable[[Snapshot], None],
        on_installed: Callable[[int], None],
        on_failure: Callable[[Exception], None],
    ) -> None:
        self._store = store
        self._log = log
        self._replicated = replicated
        self._clock = clock
        self._thread = thread
        self._wait_log_durable = wait_log_durable
        self._on_durable = on_durable
        self._on_installed = on_installed
        self._fail = on_failure
        self._waiting: deque[tuple[str, Chunk]] = deque()
        self._expected: tuple[str, int, int] | None = None
        """(sender, snapshot index, chunk number) of the next expected chunk. Chunk 0 is always accepted."""
        self._is_complete = False
        """The last chunk has arrived. No chunks are accepted until the snapshot is installed."""
        self._deferred: tuple[str, Chunk] | None = None
        """The first chunk of another snapshot that arrived during the install."""
        self._answers: dict[str, ChunkAck] = {}
        """The last acknowledgement sent to each peer."""
        self._writer: SnapshotWriter | None = None
        self._task: asyncio.Task[None] | None = None

    @property
    def is_busy(self) -> bool:
        """Whether received chunks are still being written or installed."""
        return self._task is not None and not self._task.done()

    def on_chunk(self, peer_id: str, chunk: Chunk) -> None:
        """Queue a chunk from the leader for writing."""
        if not self._log.accept_leader(peer_id, chunk.term):
            return
        if not self._is_complete:
            self._enqueue(peer_id, chunk)
        elif chunk.number == 0:
            self._deferred = (peer_id, chunk)

    def _enqueue(self, peer_id: str, chunk: Chunk) -> None:
        if chunk.end_index <= self._log.applied_index():
            self._answer(peer_id, chunk, installed=True)
            return
        if chunk.number == 0:
            self._waiting.clear()
            self._expected = (peer_id, chunk.end_index, 0)
        if self._expected != (peer_id, chunk.end_index, chunk.number) or len(self._waiting) >= WAITING_MAX:
            return
        self._expected = (peer_id, chunk.end_index, chunk.number + 1)
        self._is_complete = chunk.last
        self._waiting.append((peer_id, chunk))
        if not self.is_busy:
            self._task = asyncio.get_running_loop().create_task(self._run())

    def link_up(self, peer_id: str) -> None:
        """Resend the last acknowledgement after the link to ``peer_id`` has reconnected.

        The sender cannot tell that the acknowledgement was lost, and would otherwise wait for its timeout.
        """
        answer = self._answers.get(peer_id)
        if answer is not None and answer.term == self._log.term():
            self._log.send_when_durable(peer_id, answer)

    def stop(self) -> None:
        """Cancel the transfer. The next start deletes the unfinished file."""
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        try:
            while self._waiting:
                await self._handle_chunk(*self._waiting.popleft())
        except Exception as error:  # noqa: BLE001  # top of a task: the node logs the error and stops
            self._fail(error)

    async def _in_thread(self, work: Callable[..., Any], *arguments: Any) -> Any:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work, *arguments)

    async def _handle_chunk(self, peer_id: str, chunk: Chunk) -> None:
        if chunk.number == 0:
            if self._writer is not None:
                await self._in_thread(self._writer.abort)
            self._writer = await self._in_thread(self._receive, chunk)
        elif not chunk.last:
            assert self._writer is not None, "a snapshot chunk arrived before chunk 0"
            await self._in_thread(self._writer.write, chunk.data)
        else:
            assert self._writer is not None, "the last snapshot chunk arrived before chunk 0"
            writer, self._writer = self._writer, None
            # The snapshot's term may be new to this node. After a power failure, a snapshot next to an older vote would
            # look like files from two different directories.
            await self._wait_log_durable()
            snapshot = await self._in_thread(writer.commit)
            await self._install(peer_id, chunk, snapshot)
            return
        self._answer(peer_id, chunk, installed=False)

    def _receive(self, chunk: Chunk) -> SnapshotWriter:
        return self._store.receive(chunk.end_index, chunk.end_term, chunk.prev_term, b"", command=chunk.data)

    async def _install(self, peer_id: str, chunk: Chunk, snapshot: Snapshot) -> None:
        building = self._replicated.rebuild()
        is_complete = await self._build(building, peer_id, chunk, snapshot)
        # There must be no await between this check and the switch of both log and state.
        if not is_complete or snapshot.index <= self._log.applied_index():
            cleanup = building.give_up()
        else:
            self._log.install_snapshot(snapshot.base)
            cleanup = building.replace()
            self._on_installed(snapshot.index)
            logger.info(
                "installed a snapshot action=snapshot_installed node=%s from=%s index=%d",
                self._log.node_id, peer_id, snapshot.index,
            )  # fmt: skip
        self._on_durable(snapshot)
        self._is_complete = False
        self._answer(peer_id, chunk, installed=True)
        deferred, self._deferred = self._deferred, None
        if deferred is not None and deferred[1].term == self._log.term():
            self._enqueue(*deferred)
        await in_slices(cleanup, self._clock, SLICE_MS)

    async def _build(self, building: Rebuilding, peer_id: str, chunk: Chunk, snapshot: Snapshot) -> bool:
        """Build the snapshot's state. Returns False if the log has reached the snapshot's index meanwhile."""
        chunks, acked_s = snapshot.chunks(), self._clock.monotonic_s()
        while some := await self._in_thread(list, islice(chunks, CHUNKS_READ)):
            await in_slices(chain.from_iterable(map(building.take, some)), self._clock, SLICE_MS)
            if self._log.applied_index() >= snapshot.index:
                return False
            if self._clock.monotonic_s() - acked_s >= ACK_INTERVAL_S:
                acked_s = self._clock.monotonic_s()
                self._answer(peer_id, chunk, installed=False)
        building.end()
        return True

    def _answer(self, peer_id: str, chunk: Chunk, *, installed: bool) -> None:
        answer = self._answers[peer_id] = ChunkAck(chunk.term, chunk.end_index, chunk.number, installed)
        self._log.send_when_durable(peer_id, answer)
