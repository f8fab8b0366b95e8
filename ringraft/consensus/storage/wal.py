"""The write-ahead log (WAL), which implements PySyncObj's journal interface.

The event loop changes the log in memory and queues the writes. ``sync`` runs in another thread, writes the queue and
returns once it is durable. So the event loop never waits for the disk, and one sync covers all changes since the last.
``written`` counts the changes queued and ``synced`` those that are durable. A vote or acknowledgement created when
``written`` was n may be sent once ``synced`` reaches n.

On disk the log is a directory of segments (``segment.py``) and small files (``hard_state.py``). Records are only
appended. A conflict adds a TRUNCATE record, and a restart at a snapshot adds a segment flagged ``reset``. So the
directory always holds complete records and at most one torn tail, and replaying it gives the log after some prefix of
the calls made.

- **Term and vote** are written first in each sync, atomically and durably. An entry on disk with a newer term than the
  vote therefore proves corruption. Of several changes between two syncs only the last is written, since no peer has
  seen the others.
- **Appends and truncations** take one ``pwrite`` into reserved space and one ``fdatasync``. A process crash leaves a
  prefix of the write, and a power failure any subset of its sectors. The next start truncates the torn tail, after
  setting a vote floor (``vote_floor.py``) in case the tail was acknowledged and corrupted later.
- **A new segment** is written under a temporary name, synced and renamed after the full one is synced. The old segment
  is never written again, so a bad record in it is corruption. The new header records the old segment's size and salt,
  which exposes a stale copy.
- **Compaction** deletes whole segments, oldest first, and syncs each deletion, so that no gap can remain. It runs after
  the snapshot is durable. On disk it lags by one snapshot, so that the previous snapshot can replace a corrupt one.
- **Installing a leader's snapshot** makes the snapshot durable first. The log then restarts with one rename of a
  ``reset`` segment, unless it contains the snapshot's last entry. After a crash in between, ``open`` completes the
  step. ``recovery.align`` decides in both places.
- **The mark** stores the commit index only as far as the local log is synced. Beyond that, the disk may hold entries
  other than the committed ones.

After a snapshot at index i the log begins with the entries i-1 and i, because PySyncObj reads both. After an install,
entry i-1 is a placeholder with only a term, and is never sent or applied. Entry i keeps its command, which a follower
may need.
"""

from __future__ import annotations

import logging
from pathlib import Path
from threading import Lock
from typing import overload

from ringraft.consensus.storage.disk import LOCAL_DISK, Disk, DiskFile, disk_failure
from ringraft.consensus.storage.hard_state import MARK_NAME, Mark, Vote, write_committed, write_mark, write_vote
from ringraft.consensus.storage.recovery import Alignment, LogEntry, Recovered, WalDamaged, align, recover
from ringraft.consensus.storage.segment import Kind
from ringraft.consensus.storage.snapshot_store import Base
from ringraft.consensus.storage.vote_floor import (
    HighWater,
    Position,
    encode_high_water,
    lost_tail,
    open_high_water,
    remove_floor,
    stored_floor,
    write_floor,
)
from ringraft.consensus.storage.writer import SegmentWriter
from ringraft.state.model import record

logger = logging.getLogger(__name__)

SEGMENT_BYTES = 64 * 1024 * 1024
PLACEHOLDER = b"\x01"
"""PySyncObj's no-op command, used for the entry before an installed snapshot's last entry."""


@record
class Record:
    """A queued write: an entry or a truncation."""

    kind: Kind
    index: int
    term: int
    payload: bytes


@record
class Reset:
    """A queued write: restart the log at a snapshot, with the last two entries that the snapshot covers."""

    entries: list[LogEntry]


@record
class Drop:
    """A queued compaction: delete the segments that have no entry at or after ``index``."""

    index: int


QueuedWrite = Record | Reset | Drop
UNBOUNDED = 2**63


class WriteAheadLog:
    """A durable log of ``(command, index, term)``. Create it with ``open``.

    ``sync`` and ``flush`` raise DiskFailed if the disk fails. From then on every writing method raises it and the
    process must exit. Reads still work.
    """

    def __init__(self, directory: Path, disk: Disk, segment_bytes: int, recovered: Recovered) -> None:
        self._directory = directory
        self._disk = disk
        self._writer = SegmentWriter(directory, disk, segment_bytes, recovered)
        self.first_index = recovered.first_index
        self.last_index = recovered.last_index
        """The index of the last entry, or ``first_index`` - 1 if there are none."""
        self._entries = recovered.entries
        self._vote = recovered.vote or Vote(0, None)
        self._commit_index = recovered.commit_index
        self._retained_from = recovered.first_index
        """The next compaction keeps the entries from this index on disk."""
        self._mark_file: DiskFile | None = None
        self._marked: Mark | None = None
        self._high_water_file: DiskFile | None = None
        self._high_water_place = (0, 0)
        self._floor: Position | None = None

        # Shared between the event loop and the sync thread. This lock is held only briefly.
        self._state = Lock()
        self._queue: list[QueuedWrite] = []
        self.written = 0
        """The number of changes queued since the log was opened."""
        self.synced = 0
        """The number of queued changes that are durable. It follows ``written``."""
        self.synced_index = 0
        """The index up to which entries are durable."""
        self._sync_bound = UNBOUNDED
        """The lowest index to which the log was truncated since the running sync began."""
        self._is_mark_due = self._is_mark_sync_due = self._is_change_due = False
        self._is_floor_removal_due = False
        # Held for the duration of a sync.
        self._sync_lock = Lock()
        self._durable_vote = self._vote

    @classmethod
    def open(
        cls,
        directory: Path,
        *,
        snapshot: Base | None = None,
        segment_bytes: int = SEGMENT_BYTES,
        disk: Disk = LOCAL_DISK,
    ) -> WriteAheadLog:
        """Open or create the log in ``directory``, and align it with the latest durable snapshot.

        Raises WalDamaged, which leaves the directory unchanged, or DiskFailed.
        """
        found = recover(directory, disk)
        wal = cls(directory, disk, segment_bytes, found)
        alignment = wal._check_snapshot(found, snapshot)
        wal._repair(found)
        wal.synced_index = wal.last_index
        if alignment is Alignment.RESET:
            assert snapshot is not None
            wal._reset(snapshot)
            wal.sync()
        if alignment is Alignment.KEEP:
            assert snapshot is not None
            wal._forget_before(snapshot.index - 1)
            wal._commit_index = max(wal._commit_index, snapshot.index)
            wal._retained_from = wal.first_index
        if wal._commit_index > wal.last_index:
            logger.warning(
                "commit index is beyond the end of the log action=journal_commit_clamped commit=%d last=%d",
                wal._commit_index,
                wal.last_index,
            )
            wal._commit_index = max(0, wal.last_index)
        logger.info(
            "write-ahead log opened action=journal_open directory=%s first=%d last=%d term=%d bytes=%d",
            directory,
            wal.first_index,
            wal.last_index,
            wal._vote.term,
            wal.log_bytes,
        )
        return wal

    # Reading

    def __len__(self) -> int:
        return len(self._entries)

    @overload
    def __getitem__(self, item: int) -> LogEntry: ...

    @overload
    def __getitem__(self, item: slice) -> list[LogEntry]: ...

    def __getitem__(self, item: int | slice) -> LogEntry | list[LogEntry]:
        return self._entries[item]

    @property
    def log_bytes(self) -> int:
        """The total size of the segments on disk."""
        return self._writer.size

    def entry(self, index: int) -> LogEntry | None:
        """The entry at ``index``, or None if the log does not contain it."""
        position = index - self.first_index
        return self._entries[position] if 0 <= position < len(self._entries) else None

    # Writing

    def add(self, command: bytes, idx: int, term: int) -> None:
        """Append the next entry."""
        self._writer.refuse_if_failed()
        assert idx == self.last_index + 1, f"entry {idx} cannot follow entry {self.last_index}"
        assert term <= self._vote.term, (
            f"entry {idx} has term {term}, which is after the current term {self._vote.term}"
        )
        self._entries.append((command, idx, term))
        self.last_index = idx
        self._enqueue(Record(Kind.ENTRY, idx, term, command))

    def deleteEntriesFrom(self, entryFrom: int) -> None:
        """Delete the entries from position ``entryFrom`` on, because they conflict with the leader's."""
        index = self.first_index + entryFrom - 1
        if index >= self.last_index:
            return
        assert index >= self._commit_index, (
            f"entry {index + 1} is committed (up to {self._commit_index}) and can never be truncated"
        )
        self._writer.refuse_if_failed()
        logger.info("write-ahead log truncated action=journal_truncate last=%d was=%d", index, self.last_index)
        del self._entries[entryFrom:]
        self.last_index = index
        self._enqueue(Record(Kind.TRUNCATE, index, 0, b""), ends_at=index)

    def deleteEntriesTo(self, entryTo: int) -> None:
        """Drop the entries before position ``entryTo``, which a durable snapshot covers."""
        self._compact(self.first_index + entryTo)

    def compact_to(self, index: int) -> list[LogEntry]:
        """Compact the log for a durable snapshot at ``index``, and return the dropped entries.

        The log in memory then begins at ``index`` - 1. The disk keeps the entries since the previous snapshot, so that
        the previous snapshot can be used if this one is corrupt.
        """
        return self._compact(index - 1)

    def _compact(self, keep: int) -> list[LogEntry]:
        assert keep <= self._commit_index, f"entry {keep} is ahead of the commit index {self._commit_index}"
        self._writer.refuse_if_failed()
        if keep <= self.first_index:
            return []
        # Keep one more entry than last time. A snapshot needs the entry before its last one on disk.
        self._enqueue(Drop(self._retained_from - 1))
        dropped = self._forget_before(keep)
        self._retained_from = keep
        return dropped

    def install(self, base: Base) -> bool:
        """Align the log with a leader's snapshot that is durable here. Returns True if later entries are kept."""
        assert base.term <= self._vote.term, (
            f"the snapshot's term {base.term} is after the current term {self._vote.term}"
        )
        self._writer.refuse_if_failed()
        if base.index - 1 <= self.first_index and self._entries and self._commit_index >= base.index:
            return True
        alignment = align(self._directory, self.first_index, self._entries, self._commit_index, base)
        if alignment is Alignment.KEEP:
            self._commit_index = max(self._commit_index, base.index)
            self.compact_to(base.index)
            return True
        self._reset(base)
        return False

    def clear(self) -> None:
        """Not supported: an empty log would lose acknowledged entries. Use ``install``."""
        raise AssertionError("the log is never cleared: commit the snapshot, then call install(snapshot.base)")

    # Term, vote and commit index

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:
        self._writer.refuse_if_failed()
        vote = Vote(term, votedForNodeId)
        if vote == self._vote:
            return
        assert term >= self._vote.term, f"the term went back from {self._vote.term} to {term}"
        assert term > self._vote.term or self._vote.voted_for is None, (
            f"a second vote in term {term}: for {votedForNodeId} after {self._vote.voted_for}"
        )
        with self._state:
            self._vote = vote
            self.written += 1

    def getCurrentTerm(self) -> int:
        return self._vote.term

    def getVotedForNodeId(self) -> str | None:
        return self._vote.voted_for

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:
        """Raise the commit index, up to which entries are never truncated. It is written to disk only periodically."""
        self._commit_index = max(self._commit_index, min(raftCommitIndex, self.last_index))

    def getRaftCommitIndex(self) -> int:
        """The commit index. It is at least 1, because PySyncObj's first entry is committed by definition."""
        return max(1, self._commit_index)

    def onOneSecondTimer(self) -> None:
        """Write the commit index and synced position to the ``mark`` file with the next sync, if they have changed.

        The file is only a hint, so nothing waits for it.
        """
        self._writer.refuse_if_failed()
        if self._mark() != self._marked:
            with self._state:
                self._is_mark_due = True
                self.written += 1

    def persist_commit_index(self) -> None:
        """Make the commit index durable with the next sync, so that a restart applies at least that many entries."""
        with self._state:
            self._is_mark_due = self._is_mark_sync_due = True
            self.written += 1

    def persist_change_commit(self, commit_index: int) -> None:
        """Store the commit index of a membership change atomically with the next sync.

        After a removal, there may be no leader to send this commit index again (``core/config_changes.py``).
        """
        self.setRaftCommitIndex(commit_index)
        with self._state:
            self._is_change_due = True
            self.written += 1

    # The vote floor

    @property
    def vote_floor(self) -> Position | None:
        """The position up to which acknowledged entries may have been lost; None if the log is complete."""
        return self._floor

    def lower_vote_floor(self, bound: Position | None) -> None:
        """Lower the vote floor, the last position at which this node may have lost an acknowledged entry, to ``bound``.

        No lost entry after ``bound`` can be committed. The floor is removed once the log reaches it. With a ``bound``
        of None, only that is checked.
        """
        if self._floor is None:
            return
        self._floor = min(self._floor, bound or self._floor)
        _, index, term = self._entries[-1]
        if (term, index) < self._floor:
            return
        logger.info(
            "the lost log tail no longer restricts this node's votes action=vote_floor_removed last=%d term=%d",
            index,
            term,
        )
        self._floor = None
        with self._state:
            self._is_floor_removal_due = True
            self.written += 1

    # Syncing

    @property
    def is_vote_durable(self) -> bool:
        """Whether the current term and vote are durable."""
        return self._durable_vote == self._vote

    def sync(self) -> int:
        """Make all changes queued so far durable, and return the new value of ``synced``.

        May be called from any thread while the log is in use. Calls are serialised. Raises DiskFailed.
        """
        with self._sync_lock:
            self._writer.refuse_if_failed()
            with self._state:
                written, is_mark_due, is_mark_sync_due = self.written, self._is_mark_due, self._is_mark_sync_due
                is_change_due = self._is_change_due
                self._is_mark_due = self._is_mark_sync_due = self._is_change_due = False
                is_floor_removal_due, self._is_floor_removal_due = self._is_floor_removal_due, False
            self._write_out()
            self._writer.sync()
            self._write_high_water()
            with self._state:
                self.synced = written
                self.synced_index = max(self.synced_index, min(self._writer.last_index, self._sync_bound))
            if is_change_due:
                with self._writer.failing(self._directory, "writing the commit index"):
                    write_committed(self._disk, self._directory, self._mark())
            if is_mark_due:
                self._write_mark(with_sync=is_mark_sync_due)
            if is_floor_removal_due:
                with self._writer.failing(self._directory, "removing the record of possibly lost entries"):
                    remove_floor(self._disk, self._directory)
            return written

    def flush(self) -> None:
        """Write the queued changes without a sync. They then survive a process crash but not a power failure."""
        with self._sync_lock:
            self._writer.refuse_if_failed()
            self._write_out()
            self._writer.flush()

    def _write_out(self) -> None:
        """Write the vote if it has changed, then pass the queued writes to the segment writer."""
        with self._state:
            writes, self._queue = self._queue, []
            vote = self._vote
            self._sync_bound = UNBOUNDED
        if vote != self._durable_vote:
            with self._writer.failing(self._directory, "writing the vote"):
                write_vote(self._disk, self._directory, vote)
            self._durable_vote = vote
        for write in writes:
            match write:
                case Record():
                    self._writer.append(write.kind, write.index, write.term, write.payload)
                case Reset(entries):
                    self._writer.begin(entries[0][1], entries, reset=True)
                case Drop(index):
                    self._writer.drop_below(index)

    def _enqueue(self, write: QueuedWrite, *, ends_at: int = UNBOUNDED) -> None:
        """Queue a write. For a truncation, ``ends_at`` is the new last index, beyond which nothing is synced."""
        with self._state:
            self._queue.append(write)
            self.written += 1
            self.synced_index = min(self.synced_index, ends_at)
            self._sync_bound = min(self._sync_bound, ends_at)

    def _mark(self) -> Mark:
        return Mark(min(self._commit_index, self.synced_index), *self._writer.synced_place)

    def _write_mark(self, *, with_sync: bool = False) -> None:
        mark = self._mark()
        assert self._mark_file is not None
        with self._writer.failing(self._directory, "writing the commit index and synced position"):
            write_mark(self._mark_file, mark)
            if with_sync:
                self._mark_file.sync()
        self._marked = mark

    def _high_water(self) -> HighWater:
        return HighWater(self._durable_vote.term, self._writer.last_index, *self._writer.synced_place)

    def _write_high_water(self) -> None:
        """Write the synced position to the ``highwater`` file, before any acknowledgement is sent."""
        high_water = self._high_water()
        if (place := high_water[2:]) == self._high_water_place:
            return
        assert self._high_water_file is not None
        try:
            self._high_water_file.pwrite(encode_high_water(high_water), 0)
        except OSError as error:
            raise self._writer.failed(self._directory, "writing the high-water mark", error) from error
        self._high_water_place = place

    def close(self) -> None:
        """Sync, unless the disk has failed, and close the files."""
        if self._mark_file is None:
            return
        if not self._writer.has_failed:
            self.sync()
            self._write_mark()
        self._writer.close()
        assert self._high_water_file is not None
        self._high_water_file.close()
        self._mark_file.close()
        self._mark_file = self._high_water_file = None

    def _destroy(self) -> None:
        self.close()

    # Startup and resets

    def _check_snapshot(self, recovered: Recovered, snapshot: Base | None) -> Alignment | None:
        """Check that the recovered log and the latest snapshot belong together, and decide how to align them."""
        if snapshot is None:
            if recovered.first_index > 1:
                raise WalDamaged(
                    self._directory, 0, f"the log begins at entry {recovered.first_index}, but there is no snapshot"
                )
            return None
        if recovered.vote is None:
            raise WalDamaged(self._directory, 0, f"there is a snapshot at {snapshot.index}, but no log")
        if recovered.vote.term < snapshot.term:
            raise WalDamaged(
                self._directory,
                0,
                f"the vote file has term {recovered.vote.term}, but the snapshot has the later term {snapshot.term}",
            )
        return align(self._directory, recovered.first_index, recovered.entries, self._commit_index, snapshot)

    def _repair(self, recovered: Recovered) -> None:
        """Repair what a crash left behind, and sync everything that the node is about to rely on."""
        disk, directory = self._disk, self._directory
        stored, lost = stored_floor(disk, directory, recovered), lost_tail(disk, directory, recovered)
        self._floor = max(filter(None, (stored, lost)), default=None)
        with disk_failure(directory, "open"):
            disk.make_directory(directory)
            # The last process may have crashed between renaming a file and syncing the directory.
            disk.sync_directory(directory)
            for path in recovered.obsolete:
                disk.remove(path)
            disk.sync_directory(directory)
            if self._floor is not None and self._floor != stored:
                write_floor(disk, directory, self._floor)
        if self._floor is not None:
            logger.warning(
                "the log may have lost acknowledged entries action=vote_floor last=%d term=%d: this voter will not "
                "vote for a candidate that may lack them; a sole voter continues without them",
                self.last_index,
                self._floor[0],
            )
        self._writer.open(recovered)
        with self._writer.failing(directory, "open"):
            if recovered.vote is None:
                write_vote(disk, directory, self._vote)
            self._mark_file = disk.open(directory / MARK_NAME, create=recovered.mark is None)
            self._high_water_file = open_high_water(disk, directory, self._high_water())
        self._high_water_place = self._writer.synced_place

    def _reset(self, base: Base) -> None:
        """Restart the log at a durable snapshot. On disk this is one atomic rename."""
        logger.warning(
            "write-ahead log restarts at a snapshot action=journal_reset snapshot=%d term=%d was_first=%d was_last=%d",
            base.index,
            base.term,
            self.first_index,
            self.last_index,
        )
        entries = [(PLACEHOLDER, base.index - 1, base.prev_term), (base.command, base.index, base.term)]
        self._entries, self.last_index = list(entries), base.index
        self.first_index = self._retained_from = base.index - 1
        self._enqueue(Reset(entries), ends_at=base.index - 2)
        self._commit_index = max(self._commit_index, base.index)

    def _forget_before(self, index: int) -> list[LogEntry]:
        """Drop the entries below ``index`` from memory and return them."""
        count = max(0, index - self.first_index)
        dropped = self._entries[:count]
        del self._entries[:count]
        self.first_index += count
        return dropped
