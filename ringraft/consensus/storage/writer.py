"""Appends records to the segment files, starts new segments and deletes old ones.

The writer holds no entries and knows nothing of Raft. It is used by one thread at a time. The first OSError disables it
for good, because the state of the disk is then unknown.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from ringraft.consensus.storage.disk import Disk, DiskFailed, DiskFile, create_durably
from ringraft.consensus.storage.recovery import LogEntry, Recovered
from ringraft.consensus.storage.segment import (
    PAYLOAD_BYTES_MAX,
    RECORD_BYTES,
    SEGMENT_HEADER,
    Kind,
    Segment,
    SegmentHeader,
    encode_record,
    segment_name,
)

logger = logging.getLogger(__name__)

RESERVE_BYTES = 1024 * 1024
"""Space is reserved in steps of this size, so that a full disk is detected before a record is torn."""


class SegmentWriter:
    """The segments of one log, open for appending. Writing methods raise DiskFailed."""

    def __init__(self, directory: Path, disk: Disk, segment_bytes: int, recovered: Recovered) -> None:
        self._directory = directory
        self._disk = disk
        self._segment_bytes = segment_bytes
        self._segments = recovered.segments
        self._active: DiskFile | None = None
        self._failure: DiskFailed | None = None
        self._unwritten: list[bytes] = []
        self._unwritten_from = 0
        """The offset in the newest segment at which the buffered records go."""
        self._synced_to = 0
        """The offset up to which the newest segment is durable."""
        self._reserved_to = 0
        self.last_index = recovered.last_index
        """The index of the last entry appended."""
        self.size = sum(segment.size for segment in recovered.segments)
        """The total size of all segments."""

    def open(self, recovered: Recovered) -> None:
        """Create the first segment, or reopen the newest and truncate its torn tail."""
        if not self._segments:
            self.begin(1, [], reset=True)
            return
        segment, cut = self._segments[-1], recovered.cut
        with self.failing(segment.path, "open"):
            self._active = self._disk.open(segment.path)
            # Truncate even without a torn tail. After a power failure, blocks past the end may hold old records, which
            # a second power failure could expose once the file has grown over them.
            self._active.truncate(segment.size)
            if cut is not None:
                logger.warning(
                    "truncated a torn tail action=journal_cut file=%s offset=%d bytes=%d reason=%r",
                    cut.path,
                    cut.offset,
                    cut.size - cut.offset,
                    cut.reason,
                )
            if recovered.tail:
                # This node is about to rely on bytes that the last process did not sync. If that process's sync failed,
                # the page cache marks them clean although they are not on disk. Only rewriting them makes the next sync
                # persist them.
                self._active.pwrite(recovered.tail, segment.size - len(recovered.tail))
            self._active.sync()
        self._unwritten_from = self._synced_to = segment.size

    @property
    def synced_place(self) -> tuple[int, int]:
        """(segment sequence number, offset) up to which the log is durable."""
        return (self._segments[-1].header.sequence, self._synced_to)

    def append(self, kind: Kind, index: int, term: int, payload: bytes) -> None:
        """Buffer one record. It is written by ``flush``, or when its segment is full."""
        assert len(payload) <= PAYLOAD_BYTES_MAX, f"an entry has {len(payload)} bytes; the limit is {PAYLOAD_BYTES_MAX}"
        length = RECORD_BYTES + len(payload)
        segment = self._segments[-1]
        if segment.size + length > self._segment_bytes and segment.size > SEGMENT_HEADER.size:
            self._rotate()
            segment = self._segments[-1]
        record = encode_record(
            kind, index, term, payload, salt=segment.header.salt, offset=segment.size, synced=self._synced_to
        )
        self._unwritten.append(record)
        segment.size += length
        self.size += length
        self.last_index = index
        if kind is Kind.ENTRY:
            segment.last_index = index

    def flush(self) -> None:
        """Write the buffered records. They then survive a process crash but not a power failure."""
        self.refuse_if_failed()
        if not self._unwritten:
            return
        assert self._active is not None, "the log is closed"
        segment = self._segments[-1]
        try:  # Not ``failing``, which costs several calls at every sync.
            if segment.size > self._reserved_to:
                self._reserved_to = max(segment.size, min(self._segment_bytes, segment.size + RESERVE_BYTES))
                self._active.reserve(self._reserved_to)
            self._active.pwrite(b"".join(self._unwritten), self._unwritten_from)
        except OSError as error:
            raise self.failed(segment.path, "append", error) from error
        self._unwritten.clear()
        self._unwritten_from = segment.size

    def sync(self) -> None:
        """Write the buffered records and make them durable."""
        self.flush()
        segment = self._segments[-1]
        if self._synced_to == segment.size:
            return
        assert self._active is not None, "the log is closed"
        try:
            self._active.sync()
        except OSError as error:
            raise self.failed(segment.path, "sync", error) from error
        self._synced_to = segment.size

    def begin(self, base: int, entries: Sequence[LogEntry], *, reset: bool) -> None:
        """Durably start a new segment that contains ``entries``.

        With ``reset``, all earlier segments become obsolete atomically and are then deleted.
        """
        if not reset:
            self.sync()
        last = self._segments[-1] if self._segments else None
        header = SegmentHeader(
            sequence=last.header.sequence + 1 if last else 1,
            base=base,
            reset=reset,
            salt=self._disk.salt(),
            previous_size=last.size if last else 0,
            previous_salt=last.header.salt if last else 0,
        )
        content = header.encode()
        # The segment gets its name only after a sync, so these records can state that all of it is synced.
        size = len(content) + sum(RECORD_BYTES + len(command) for command, _, _ in entries)
        for command, index, term in entries:
            content += encode_record(
                Kind.ENTRY, index, term, command, salt=header.salt, offset=len(content), synced=size
            )
        path = self._directory / segment_name(header.sequence)
        with self.failing(path, "starting a segment"):
            file = create_durably(self._disk, path, content)
        if self._active is not None:
            self._active.close()
        self._active = file
        obsolete = self._segments if reset else []
        self.last_index = base - 1 + len(entries)
        # One assignment, because another thread may be reading ``synced_place``.
        self._segments = [*([] if reset else self._segments), Segment(path, header, size, self.last_index)]
        self._unwritten.clear()
        self._unwritten_from = self._synced_to = self._reserved_to = size
        self.size = sum(segment.size for segment in self._segments)
        if obsolete:
            with self.failing(self._directory, "removing segments"):
                for segment in obsolete:
                    self._disk.remove(segment.path)
                self._disk.sync_directory(self._directory)

    def drop_below(self, index: int) -> None:
        """Delete the oldest segments that have no valid entry at or after ``index``."""
        with self.failing(self._directory, "removing segments"):
            while len(self._segments) > 1 and self._segments[0].last_index < index:
                segment = self._segments[0]
                self._disk.remove(segment.path)
                # Sync each deletion before the next, so that the remaining segments never have a gap.
                self._disk.sync_directory(self._directory)
                del self._segments[0]
                self.size -= segment.size
                logger.info("segment removed action=journal_compact file=%s keep=%d", segment.path, index)

    def close(self) -> None:
        """Close the newest segment without syncing it."""
        if self._active is not None:
            self._active.close()
            self._active = None

    def refuse_if_failed(self) -> None:
        if self._failure is not None:
            raise self._failure

    @property
    def has_failed(self) -> bool:
        return self._failure is not None

    @contextmanager
    def failing(self, path: Path, operation: str) -> Iterator[None]:
        """Turn an OSError into DiskFailed, as ``failed`` does."""
        try:
            yield
        except OSError as error:
            raise self.failed(path, operation, error) from error

    def _rotate(self) -> None:
        """Finish the newest segment and start the next."""
        self.begin(self.last_index + 1, [], reset=False)

    def failed(self, path: Path, operation: str, error: OSError) -> DiskFailed:
        """Make this writer refuse further writes, and return the error to raise."""
        failure = DiskFailed(path, operation, error.strerror or str(error))
        if self._failure is None:
            self._failure = failure
        return failure
