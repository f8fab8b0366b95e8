"""Creates snapshots while the node keeps serving, compacts the log, and coordinates snapshot transfers.

A snapshot's content is fixed when it starts. It is encoded in time slices on the event loop, and written and synced in
a thread. ``send.py`` and ``receive.py`` are the two ends of a transfer.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection
from concurrent.futures import Executor
from functools import partial

from ringraft.base.clock import Clock
from ringraft.base.timeslice import in_slices
from ringraft.consensus.base import Replicated
from ringraft.consensus.core.log import RaftLog
from ringraft.consensus.core.messages import Chunk, ChunkAck
from ringraft.consensus.core.safety import trailing
from ringraft.consensus.snapshot.receive import SnapshotReceiver
from ringraft.consensus.snapshot.send import SnapshotSender
from ringraft.consensus.storage.snapshot_store import Snapshot, SnapshotStore

logger = logging.getLogger(__name__)

SLICE_MS = 4
"""How long encoding may block the event loop. A chunk of 64 KiB takes about a millisecond."""
PAUSE_MS = 4
"""The pause between two slices of encoding."""
LOG_BYTES_MAX = 64 * 1024 * 1024
"""The growth of the log, in bytes, that triggers a snapshot regardless of the entry count.

The log is held in memory and replayed at startup.
"""
SNAPSHOT_SHARE = 8
"""A snapshot is due only after the log has grown by at least an eighth of the last snapshot's size.

A snapshot of a million items costs 5 s of CPU. Two snapshots and their logs stay below 2.5 snapshots' size on disk.
"""
RELEASE_BYTES = 4 * 1024 * 1024
TRAILING_SHARE = 4
"""Compaction keeps a quarter of the entries between two snapshots, for followers that are slightly behind."""
TRAILING_BYTES_MAX = 16 * 1024 * 1024
"""The limit on the size of the entries that compaction keeps."""


class Snapshots:
    """Creates, sends and receives one node's snapshots. ``index`` is the log index of the latest."""

    def __init__(
        self,
        *,
        store: SnapshotStore,
        newest: Snapshot | None,
        log: RaftLog,
        replicated: Replicated,
        entries_between: int,
        heartbeat_s: float,
        clock: Clock,
        thread: Executor,
        send: Callable[[str, bytes], None],
        on_installed: Callable[[int], None],
        on_failure: Callable[[Exception], None],
    ) -> None:
        """``thread`` runs all disk operations, one at a time."""
        self._store = store
        self._newest = newest
        self._log = log
        self._replicated = replicated
        self._entries_between = entries_between
        self._clock = clock
        self._log_bytes_before = log.log_bytes()
        """The log's size on disk after the last snapshot, or at startup."""
        self._thread = thread
        self._sender = SnapshotSender(
            log=log, clock=clock, thread=thread, heartbeat_s=heartbeat_s, send=send, on_failure=on_failure
        )
        self._receiver = SnapshotReceiver(
            store=store,
            log=log,
            replicated=replicated,
            clock=clock,
            thread=thread,
            wait_log_durable=self._wait_log_durable,
            on_durable=self._stored,
            on_installed=on_installed,
            on_failure=on_failure,
        )

    @property
    def index(self) -> int:
        return self._newest.index if self._newest is not None else 0

    def halt(self) -> None:
        """Stop all transfers. A snapshot that is being created is cancelled by ``SnapshotScheduler``."""
        self._sender.stop()
        self._receiver.stop()

    # Creating

    @property
    def newest_bytes(self) -> int:
        """The size of the latest snapshot's data."""
        return self._newest.chunks_bytes if self._newest is not None else 0

    def is_due(self) -> bool:
        """Whether the log has grown enough for a new snapshot, both absolutely and relative to the last snapshot."""
        size = self._log.log_bytes()
        # Old segments are deleted some time after compaction.
        self._log_bytes_before = min(self._log_bytes_before, size)
        grown = size - self._log_bytes_before
        if grown * SNAPSHOT_SHARE < self.newest_bytes:
            return False
        return grown >= LOG_BYTES_MAX or self._log.applied_index() - self.index >= self._entries_between

    async def create(self) -> None:
        """Write a snapshot of the current state, then compact the log."""
        started_s = self._clock.monotonic_s()
        await in_slices(self._replicated.prepare(), self._clock, SLICE_MS)
        base = self._log.base_at_applied()
        # Take the first chunk before another entry can be applied. That fixes the snapshot's content.
        chunks = self._replicated.snapshot()
        chunk = next(chunks, None)
        in_thread = partial(asyncio.get_running_loop().run_in_executor, self._thread)
        begin = partial(self._store.begin, base.index, base.term, base.prev_term, b"", command=base.command)
        # This task is cancelled only at shutdown. The next start deletes the unfinished file.
        writer = await in_thread(begin)
        slice_end_s = started_s + SLICE_MS / 1000
        while chunk is not None:
            await in_thread(writer.write, chunk)
            if self._clock.monotonic_s() >= slice_end_s:
                await asyncio.sleep(PAUSE_MS / 1000)
                slice_end_s = self._clock.monotonic_s() + SLICE_MS / 1000
            if self.index >= base.index:
                # A snapshot from the leader has replaced the state meanwhile.
                await in_thread(writer.abort)
                return
            chunk = next(chunks, None)
        await self._wait_log_durable()
        snapshot = await in_thread(writer.commit)
        self._stored(snapshot)
        await self._compact_log()
        logger.info(
            "created a snapshot action=snapshot_made node=%s index=%d chunks=%d took_ms=%d",
            self._log.node_id, base.index, snapshot.chunks_count,
            round((self._clock.monotonic_s() - started_s) * 1000),
        )  # fmt: skip

    async def _wait_log_durable(self) -> None:
        """Wait until the local log is durable up to its current end.

        The state may include entries that a majority has synced and this node has not. If the snapshot became durable
        first, a power failure could leave it next to log entries that contradict it.
        """
        durable = asyncio.get_running_loop().create_future()
        self._log.when_durable(lambda: None if durable.done() else durable.set_result(None))
        await durable

    async def _compact_log(self) -> None:
        oldest = max(self._log.first_index(), self.index - self._entries_between // TRAILING_SHARE)
        keep_from = trailing(self._log.entries(oldest, self.index - oldest + 1), TRAILING_BYTES_MAX)
        # A follower that is receiving a snapshot needs the entries after it.
        if self._sender.oldest_index is not None:
            keep_from = min(keep_from, self._sender.oldest_index)
        if keep_from > self._log.first_index():
            dropped = self._log.compact_before(keep_from)
            self._log_bytes_before = self._log.log_bytes()
            # Free the memory in steps. Freeing 300 MiB at once takes 200 ms.
            while dropped:
                size = 0
                while dropped and size < RELEASE_BYTES:
                    size += len(dropped.pop()[0])
                await asyncio.sleep(0)

    # Sending, on the leader

    def send_to(self, peer_id: str) -> bool:
        """Start sending the latest snapshot. Returns False if there is none."""
        if self._newest is None:
            return False
        self._sender.begin(peer_id, self._newest)
        return True

    def restart_stalled(self) -> None:
        """Restart the transfers that have stalled."""
        for peer_id in self._sender.stalled():
            self.send_to(peer_id)

    def stop_sending(self, peer_id: str | None = None) -> None:
        """Cancel the transfer to ``peer_id``, or all transfers."""
        self._sender.stop(peer_id)

    def send_only_to(self, peer_ids: Collection[str]) -> None:
        """Cancel the transfers to all other peers. A removed peer may still be connected but no longer responds."""
        self._sender.cancel_except(peer_ids)

    def on_ack(self, peer_id: str, answer: ChunkAck) -> None:
        """Handle a follower's acknowledgement of chunks or of the installed snapshot."""
        if self._sender.on_ack(peer_id, answer):
            self._log.installed(peer_id, answer.end_index)

    # Receiving, on a follower

    def on_chunk(self, peer_id: str, chunk: Chunk) -> None:
        """Handle a chunk from the leader."""
        self._receiver.on_chunk(peer_id, chunk)

    def link_up(self, peer_id: str) -> None:
        """Resend the last acknowledgement to ``peer_id``, since it may have been lost."""
        self._receiver.link_up(peer_id)

    def _stored(self, snapshot: Snapshot) -> None:
        if snapshot.index > self.index:
            self._newest = snapshot
