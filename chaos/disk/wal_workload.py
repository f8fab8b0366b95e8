"""Runs a seeded random sequence of WAL and snapshot operations on a real directory.

``WalWorkload`` drives the real WAL and snapshot store, and writes a line to a pipe before and after each operation.
``WalModel`` reads these lines and checks the directory after a crash or a power cut: all durable data must be present,
and nothing that was never written.

Payloads and snapshots are derived from index and term, and the term increases at every start, so stale bytes cannot
pass as correct ones.
"""

from __future__ import annotations

import json
import os
import random
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ringraft.consensus.storage.disk import LOCAL_DISK, Disk, DiskFailed
from ringraft.consensus.storage.recovery import oldest_index
from ringraft.consensus.storage.snapshot_store import Snapshot, SnapshotStore, SnapshotWriter
from ringraft.consensus.storage.wal import WriteAheadLog

WAL, SNAPSHOTS = "log", "snapshot"
PAYLOAD_BYTES_MAX = 2500
Emit = Callable[[list[Any]], None]


def payload(index: int, term: int) -> bytes:
    """Return the content of the entry with this index and term."""
    rng = random.Random(index * 1_000_003 + term)
    return b"%d.%d." % (index, term) + rng.randbytes(rng.choice((4, 40, 400, rng.randrange(PAYLOAD_BYTES_MAX))))


def state_chunks(index: int, term: int) -> list[bytes]:
    """Return the content of the snapshot at ``index``."""
    rng = random.Random(-index * 1_000_003 - term)
    return [
        b"state at %d of %d: " % (index, term) + rng.randbytes(rng.randrange(3000)) for _ in range(rng.randint(1, 4))
    ]


def open_log(
    directory: Path, disk: Disk = LOCAL_DISK, segment_bytes: int = 8192
) -> tuple[WriteAheadLog, Snapshot | None]:
    """Open the directory as a node does."""
    store = SnapshotStore(directory / SNAPSHOTS, disk=disk)
    snapshot = store.latest(reach=oldest_index(directory / WAL, disk=disk))
    base = snapshot.base if snapshot is not None else None
    wal = WriteAheadLog.open(directory / WAL, snapshot=base, segment_bytes=segment_bytes, disk=disk)
    return wal, snapshot


def pipe_emitter(descriptor: int) -> Emit:
    """Return a function that writes lines to a pipe, unbuffered so that they survive a crash."""
    return lambda event: _write_line(descriptor, event)


def _write_line(descriptor: int, event: list[Any]) -> None:
    os.write(descriptor, json.dumps(event).encode() + b"\n")


class WalWorkload:
    """A random sequence of WAL and snapshot operations on one directory."""

    def __init__(self, directory: Path, rng: random.Random, emit: Emit, disk: Disk = LOCAL_DISK) -> None:
        self._rng = rng
        self._emit = emit
        self._store: SnapshotStore
        self._wal, snapshot = open_log(directory, disk, segment_bytes=rng.choice((2048, 8192, 32768)))
        self._store = SnapshotStore(directory / SNAPSHOTS, disk=disk)
        self._snapshot = snapshot.index if snapshot is not None else 0
        self._vote(self._wal.getCurrentTerm() + 1, rng.choice((None, "n1")))

    def steps(self, count: int) -> None:
        """Run ``count`` random steps and close the WAL."""
        choices = (
            (self._add, 10), (self._sync, 4), (self._sync_concurrently, 4), (self._next_term, 2), (self._truncate, 2),
            (self._own_snapshot, 3), (self._install, 2), (self._mark, 2),
        )  # fmt: skip
        acts = [act for act, weight in choices for _ in range(weight)]
        for _ in range(count):
            self._rng.choice(acts)()
        self._wal.close()

    def assert_stays_failed(self) -> None:
        """Check that the WAL rejects every call after a disk error."""
        wal = self._wal
        if not wal._writer.has_failed:
            return
        index, term = wal.last_index + 1, wal.getCurrentTerm()
        acts: tuple[Callable[[], object], ...] = (
            lambda: wal.add(b"", index, term), wal.sync, wal.onOneSecondTimer, wal.flush,
            lambda: wal.setCurrentTerm(term + 1, None),
        )  # fmt: skip
        for act in acts:
            try:
                act()
            except DiskFailed:
                continue
            raise AssertionError("the WAL accepted a call after a disk error")

    def _do(self, *event: Any, act: Callable[[], object]) -> None:
        self._emit(["begin", *event])
        act()
        self._emit(["end"])

    def _vote(self, term: int, name: str | None) -> None:
        self._do("vote", term, name, act=lambda: self._wal.setCurrentTerm(term, name))

    def _add(self) -> None:
        for _ in range(self._rng.randint(1, 8)):
            self._add_one()

    def _add_one(self) -> None:
        index, term = self._wal.last_index + 1, self._wal.getCurrentTerm()
        self._do("add", index, term, act=lambda: self._wal.add(payload(index, term), index, term))

    def _sync(self) -> None:
        self._emit(["sync"])
        self._wal.sync()
        self._emit(["synced"])

    def _sync_concurrently(self) -> None:
        """Sync in another thread while entries are added, as a node does."""
        failures: list[BaseException] = []

        def sync() -> None:
            try:
                self._wal.sync()
            except Exception as error:  # noqa: BLE001  # re-raised in the calling thread below
                failures.append(error)

        thread = threading.Thread(target=sync)
        self._emit(["sync"])
        thread.start()
        try:
            self._add()
        finally:
            thread.join()
        if failures:
            raise failures[0]
        self._emit(["synced"])

    def _next_term(self) -> None:
        term = self._wal.getCurrentTerm() + 1
        name = self._rng.choice((None, "n1", "n2-with-a-longer-name"))
        self._vote(term, name)
        if name is None and self._rng.random() < 0.5:
            self._vote(term, "n3")

    def _truncate(self) -> None:
        lowest = max(self._wal.getRaftCommitIndex(), self._wal.first_index)
        if lowest >= self._wal.last_index:
            return
        self._next_term()
        index = self._rng.randrange(lowest, self._wal.last_index)
        position = index + 1 - self._wal.first_index
        self._do("truncate", index, act=lambda: self._wal.deleteEntriesFrom(position))

    def _own_snapshot(self) -> None:
        last = self._wal.last_index
        lowest = max(self._snapshot, self._wal.first_index) + 1
        if last < lowest:
            return
        index = self._rng.randint(lowest, last)
        if self._wal.synced_index < index:
            # Otherwise a power cut could leave the snapshot beside an older, conflicting log tail.
            self._sync()
        self._wal.setRaftCommitIndex(index)
        command, _, term = self._entry(index)
        prev_term = self._entry(index - 1)[2]
        writer = self._store.begin(index, term, prev_term, b"", command=command)
        self._do("snapshot", index, term, prev_term, act=lambda: self._write(writer, index, term))
        self._snapshot = index
        self._wal.compact_to(index)

    def _install(self) -> None:
        """Install a leader's snapshot that is ahead of the log, matches it, or conflicts with it."""
        term, last = self._wal.getCurrentTerm(), self._wal.last_index
        commit_index = max(self._wal.getRaftCommitIndex(), self._snapshot, self._wal.first_index)
        if self._rng.random() < 0.5 and commit_index + 1 <= last:
            index = self._rng.randint(commit_index + 1, last)
            command, _, entry_term = self._entry(index)
            prev_term = self._entry(index - 1)[2]
            if self._rng.random() < 0.5 and entry_term < term:
                entry_term, command = term, payload(index, term)
        else:
            index = last + self._rng.randint(2, 20)
            entry_term, prev_term, command = term, term, payload(index, term)
        # A snapshot's term must be durable before the snapshot is.
        self._sync()
        writer = self._store.receive(index, entry_term, prev_term, b"", command=command)
        entry = self._wal.entry(index)
        keeps = entry is not None and entry[2] == entry_term

        def act() -> None:
            snapshot = self._write(writer, index, entry_term)
            assert self._wal.install(snapshot.base) is keeps

        self._do("install", index, entry_term, prev_term, keeps, act=act)
        self._snapshot = index

    def _write(self, writer: SnapshotWriter, index: int, term: int) -> Snapshot:
        for chunk in state_chunks(index, term):
            writer.write(chunk)
        return writer.commit()

    def _mark(self) -> None:
        self._wal.onOneSecondTimer()

    def _entry(self, index: int) -> tuple[bytes, int, int]:
        entry = self._wal.entry(index)
        assert entry is not None, f"entry {index} is not in the log"
        return entry
