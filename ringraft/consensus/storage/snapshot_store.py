"""Snapshot files: written under a temporary name and verified before use.

A file is a sequence of frames (kind, length, checksum, payload). Each checksum is chained to the previous one, so a
changed, missing, repeated or reordered frame is detected. The last frame holds counts and a SHA-256 of all chunks. A
snapshot gets its final name only when it is complete and synced. The previous snapshot is kept as a fallback, which
works as long as the write-ahead log reaches back to it.
"""

from __future__ import annotations

import hashlib
import logging
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from zlib import crc32

from ringraft.consensus.storage.disk import (
    LOCAL_DISK,
    TEMPORARY_SUFFIX,
    Disk,
    DiskFile,
    FileDamaged,
    disk_failure,
)

logger = logging.getLogger(__name__)

FORMAT_VERSION = 1
CHUNK_BYTES_MAX = 16 * 1024 * 1024
SNAPSHOTS_KEPT = 2

MAGIC = b"ringsnap"
FRAME = struct.Struct("<BII")
"""Kind, payload length, and a checksum of (kind, length, payload) chained to the previous frame's."""
FRAME_HEAD = struct.Struct("<BI")
HEAD = struct.Struct("<8sHHQQQII")
"""Magic, version, flags, index, term, term of the previous entry, length of the metadata, length of the command."""
END = struct.Struct("<QQ32s")
"""Number of chunks, their total length, and their SHA-256."""
KIND_HEAD, KIND_CHUNK, KIND_END = 1, 2, 3
FLAG_RECEIVED = 1


class SnapshotDamaged(FileDamaged):
    """A snapshot file is corrupt. The state must not be restored from it."""


@dataclass(frozen=True, slots=True)
class Base:
    """The last entry that a snapshot covers. The log continues from there."""

    index: int
    term: int
    prev_term: int
    """The term of the previous entry."""
    command: bytes
    """The entry's command. A follower that lacks only this entry is sent it from the log."""
    received: bool = False
    """The snapshot was received from another node."""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot file that was intact when it was last read."""

    path: Path
    base: Base
    meta: bytes
    chunks_count: int
    chunks_bytes: int
    _disk: Disk

    @property
    def index(self) -> int:
        return self.base.index

    @property
    def term(self) -> int:
        return self.base.term

    @property
    def prev_term(self) -> int:
        return self.base.prev_term

    @property
    def command(self) -> bytes:
        return self.base.command

    def chunks(self) -> Iterator[bytes]:
        """Yield the chunks, verifying them again.

        Raises SnapshotDamaged or DiskFailed, after which the chunks already yielded must be discarded.
        """
        frames = _frames(self._disk, self.path)
        # Open the file now. An open file stays readable even if a newer snapshot causes it to be deleted.
        next(frames)
        return (payload for kind, payload, _offset in frames if kind == KIND_CHUNK)


class SnapshotWriter:
    """Writes one snapshot, which becomes visible when ``commit`` returns.

    Use it from one thread at a time. Every method may raise DiskFailed, after which only ``abort`` may be called.
    """

    def __init__(self, store: SnapshotStore, base: Base, meta: bytes) -> None:
        assert base.index >= 2, "a snapshot covers at least two entries, since the log keeps the last two"
        self._store = store
        self._base = base
        self._meta = meta
        self._target = store.path(base.index)
        origin = "received" if base.received else "own"
        self._unfinished = self._target.with_name(f"{self._target.name}.{origin}{TEMPORARY_SUFFIX}")
        self._offset = 0
        self._crc = 0
        self._chunks = 0
        self._bytes = 0
        self._hash = hashlib.sha256()
        with disk_failure(self._unfinished, "create"):
            self._file: DiskFile | None = store.disk.open(self._unfinished, create=True)
        flags = FLAG_RECEIVED if base.received else 0
        head = (MAGIC, FORMAT_VERSION, flags, base.index, base.term, base.prev_term, len(meta), len(base.command))
        self._frame(KIND_HEAD, HEAD.pack(*head) + meta + base.command)

    def write(self, chunk: bytes) -> None:
        """Append a chunk of 1 to ``CHUNK_BYTES_MAX`` bytes. Chunk boundaries are preserved."""
        assert 0 < len(chunk) <= CHUNK_BYTES_MAX, (
            f"a snapshot chunk must have 1 to {CHUNK_BYTES_MAX} bytes, not {len(chunk)}"
        )
        self._chunks += 1
        self._bytes += len(chunk)
        self._hash.update(chunk)
        self._frame(KIND_CHUNK, chunk)

    def commit(self) -> Snapshot:
        """Sync the snapshot, give it its final name, and delete old snapshots."""
        self._frame(KIND_END, END.pack(self._chunks, self._bytes, self._hash.digest()))
        assert self._file is not None
        disk = self._store.disk
        with disk_failure(self._unfinished, "sync"):
            self._file.sync()
        self._close()
        with disk_failure(self._target, "rename"):
            disk.replace(self._unfinished, self._target)
            disk.sync_directory(self._target.parent)
        self._store.remove_old(self._base.index)
        logger.info(
            "snapshot written action=snapshot_commit index=%d term=%d chunks=%d bytes=%d",
            self._base.index,
            self._base.term,
            self._chunks,
            self._offset,
        )
        return Snapshot(self._target, self._base, self._meta, self._chunks, self._bytes, disk)

    def abort(self) -> None:
        """Delete the unfinished file."""
        if self._file is not None:
            self._close()
            with disk_failure(self._unfinished, "remove"):
                self._store.disk.remove(self._unfinished)

    def _frame(self, kind: int, payload: bytes) -> None:
        assert self._file is not None, "this snapshot was committed or aborted"
        self._crc = crc32(payload, crc32(FRAME_HEAD.pack(kind, len(payload)), self._crc))
        data = FRAME.pack(kind, len(payload), self._crc) + payload
        with disk_failure(self._unfinished, "write"):
            self._file.pwrite(data, self._offset)
        self._offset += len(data)

    def _close(self) -> None:
        assert self._file is not None
        self._file.close()
        self._file = None


class SnapshotStore:
    """The directory that holds one node's snapshots."""

    def __init__(self, directory: Path, *, disk: Disk = LOCAL_DISK) -> None:
        self.directory = directory
        self.disk = disk
        self._damaged: set[str] = set()
        with disk_failure(directory, "open"):
            disk.make_directory(directory)
            # The last process may have crashed between renaming a snapshot and syncing the directory. The snapshot must
            # be durable before the log is compacted up to it.
            disk.sync_directory(directory)
            for name in disk.names(directory):
                if name.endswith(TEMPORARY_SUFFIX):
                    disk.remove(directory / name)

    def path(self, index: int) -> Path:
        return self.directory / f"snapshot-{index:020d}.snap"

    def begin(self, index: int, term: int, prev_term: int, meta: bytes, *, command: bytes) -> SnapshotWriter:
        """Start a snapshot of this node's own state at ``index``.

        ``term`` and ``command`` belong to the entry at ``index``, and ``prev_term`` to the entry before it.
        """
        return SnapshotWriter(self, Base(index, term, prev_term, command), meta)

    def receive(self, index: int, term: int, prev_term: int, meta: bytes, *, command: bytes) -> SnapshotWriter:
        """Start a snapshot received from the leader.

        After the commit, install it in the log before acknowledging it.
        """
        return SnapshotWriter(self, Base(index, term, prev_term, command, received=True), meta)

    def latest(self, *, reach: int | None = None) -> Snapshot | None:
        """Verify and return the latest usable snapshot, or None if there is none.

        ``reach`` is the oldest index in the write-ahead log (``recovery.oldest_index``). If the latest snapshot is
        corrupt, the previous one is used if the log reaches back to it, and none is used if the log starts at index 1.
        Otherwise raises SnapshotDamaged.
        """
        fault: SnapshotDamaged | None = None
        with disk_failure(self.directory, "list"):
            paths = [self.path(index) for index in self._indexes()]
        for path in paths:
            try:
                snapshot = self.read(path)
            except SnapshotDamaged as damage:
                logger.error("snapshot damaged action=snapshot_damaged file=%s offset=%d", path, damage.offset)
                self._damaged.add(path.name)
                fault = fault or damage
                continue
            if fault is None or (reach is not None and reach < snapshot.index):
                return snapshot
            break
        if fault is not None and reach != 1:
            raise fault
        return None

    def read(self, path: Path) -> Snapshot:
        """Read and verify a whole snapshot file. Raises SnapshotDamaged, DiskFailed."""
        base, meta, counts = None, b"", (0, 0)
        for kind, payload, offset in _frames(self.disk, path):
            if kind == KIND_HEAD:
                base, meta = _decode_head(path, offset, payload)
            elif kind == KIND_END:
                chunks, size, _digest = END.unpack(payload)
                counts = (chunks, size)
        assert base is not None, "the first frame must be the header"
        if path != self.path(base.index):
            raise SnapshotDamaged(path, 0, f"the header says index {base.index}, which differs from the file name")
        return Snapshot(path, base, meta, *counts, self.disk)

    def remove_old(self, newest: int) -> None:
        """Delete all snapshots older than the latest ``SNAPSHOTS_KEPT`` intact ones."""
        with disk_failure(self.directory, "removing old snapshots"):
            indexes = [index for index in self._indexes() if index <= newest]
            intact = [index for index in indexes if self.path(index).name not in self._damaged]
            if len(intact) < SNAPSHOTS_KEPT:
                return
            for index in indexes:
                if index < intact[SNAPSHOTS_KEPT - 1]:
                    self.disk.remove(self.path(index))
            self.disk.sync_directory(self.directory)

    def _indexes(self) -> list[int]:
        """The indexes of the snapshot files, newest first."""
        digits = [name.removeprefix("snapshot-").removesuffix(".snap") for name in self.disk.names(self.directory)]
        return sorted((int(d) for d in digits if d.isdecimal() and len(d) == 20), reverse=True)


def _decode_head(path: Path, offset: int, payload: bytes) -> tuple[Base, bytes]:
    if len(payload) < HEAD.size:
        raise SnapshotDamaged(path, offset, "the header is truncated")
    magic, version, flags, index, term, prev_term, meta_bytes, command_bytes = HEAD.unpack_from(payload)
    if magic != MAGIC or len(payload) != HEAD.size + meta_bytes + command_bytes:
        raise SnapshotDamaged(path, offset, "this is not a snapshot header")
    if version != FORMAT_VERSION:
        raise SnapshotDamaged(path, offset, f"the snapshot has format {version}; this version reads {FORMAT_VERSION}")
    meta, command = payload[HEAD.size : HEAD.size + meta_bytes], payload[HEAD.size + meta_bytes :]
    return Base(index, term, prev_term, command, bool(flags & FLAG_RECEIVED)), meta


def _frames(disk: Disk, path: Path) -> Iterator[tuple[int, bytes, int]]:
    """Yield (kind, payload, offset) of each frame. The end frame must match the chunks and be the last."""
    with disk_failure(path, "read"):
        file = disk.open(path)
    try:
        with disk_failure(path, "read"):
            size = file.size()
        digest, chunks, chunk_bytes = hashlib.sha256(), 0, 0
        offset, crc, kind = 0, 0, 0
        while kind != KIND_END:
            with disk_failure(path, "read"):
                head = file.pread(FRAME.size, offset)
            if len(head) < FRAME.size:
                raise SnapshotDamaged(path, offset, "the file is truncated")
            kind, length, expected = FRAME.unpack(head)
            if offset + FRAME.size + length > size:
                raise SnapshotDamaged(path, offset, "a frame is truncated, or its length is wrong")
            with disk_failure(path, "read"):
                payload = file.pread(length, offset + FRAME.size)
            crc = crc32(payload, crc32(FRAME_HEAD.pack(kind, length), crc))
            if crc != expected:
                raise SnapshotDamaged(path, offset, "a frame's checksum is wrong")
            if (kind == KIND_HEAD) != (offset == 0) or kind not in (KIND_HEAD, KIND_CHUNK, KIND_END):
                raise SnapshotDamaged(path, offset, f"a frame of kind {kind} is out of place")
            if kind == KIND_CHUNK:
                digest.update(payload)
                chunks += 1
                chunk_bytes += length
            elif kind == KIND_END and payload != END.pack(chunks, chunk_bytes, digest.digest()):
                raise SnapshotDamaged(path, offset, "the chunks do not match the recorded counts and hash")
            yield kind, payload, offset
            offset += FRAME.size + length
        if offset != size:
            raise SnapshotDamaged(path, offset, "there are bytes after the end frame")
    finally:
        file.close()
