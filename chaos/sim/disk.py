"""A simulated disk with a page cache.

Written data survives a process crash, but not necessarily a power cut. At a power cut, the seed decides whether each
unsynced write is kept, lost or torn at a sector, and whether each unsynced directory change is kept. A failed fsync
drops its data, and later fsyncs do not restore it.

``SimDisk`` belongs to the machine and outlives its processes. ``DiskHandle`` implements ``Disk`` for one process, and
accepts no writes after that process has died.
"""

from __future__ import annotations

import errno
import random
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from chaos.sim.killed import ProcessKilled
from chaos.sim.loop import NodeLoop
from ringraft.consensus.storage.failpoints import step_of

SECTOR = 512
TORN_SHARE = 0.15
"""The probability that a power cut tears an unsynced write."""
HEALTHY_SYNC_MS = (0.05, 0.4)
"""The range of fsync latency on a healthy disk."""


class Write:
    """An unsynced write, or an unsynced truncation if ``data`` is None."""

    __slots__ = ("data", "offset", "old", "old_size")

    def __init__(self, offset: int, data: bytes | None, old: bytes, old_size: int) -> None:
        self.offset = offset
        self.data = data
        self.old = old
        self.old_size = old_size


class Inode:
    """A file's content in the page cache, and the writes that are not durable yet."""

    __slots__ = ("_device", "data", "is_damaged", "synced_s", "unsynced")

    def __init__(self) -> None:
        self.data = bytearray()
        self.unsynced: list[Write] = []
        self.synced_s = 0.0
        self.is_damaged = False
        """True if durable bytes were corrupted."""
        self._device: bytearray | None = None
        """The content on the storage device after a failed fsync, when clean pages in the cache may differ from it."""

    def write(self, data: bytes, offset: int) -> None:
        content = self.data
        self.unsynced.append(Write(offset, data, bytes(content[offset : offset + len(data)]), len(content)))
        _put(content, data, offset)

    def truncate(self, size: int) -> None:
        self.unsynced.append(Write(size, None, bytes(self.data[size:]), len(self.data)))
        del self.data[size:]

    def sync(self, count: int | None = None) -> None:
        """Make the first ``count`` unsynced writes durable, or all of them if ``count`` is None."""
        done = self.unsynced[:count]
        if self._device is not None:
            for write in done:
                _apply(write, self._device)
        del self.unsynced[: len(done)]

    def write_back(self) -> bool:
        """Flush the page cache to the storage device. Returns False if a failed fsync has left the two different."""
        self.sync()
        return self._device is None

    def fail_sync(self) -> None:
        """Simulate a failed fsync: the unsynced writes never reach the device, but their pages are marked as clean."""
        if self._device is None:
            self._device = self._synced()
        self.unsynced.clear()

    def cut_power(self, rng: random.Random, kept: float) -> None:
        """Keep each unsynced write with probability ``kept``; otherwise lose it or tear it at a sector."""
        content = self._device if self._device is not None else self._synced()
        for write in self.unsynced:
            roll = rng.random()
            if roll < kept:
                _apply(write, content)
            elif roll < kept + TORN_SHARE and write.data is not None:
                # A write is torn at a sector boundary.
                boundary = rng.randrange(len(write.data) + 1)
                boundary -= (write.offset + boundary) % SECTOR
                if boundary > 0:
                    _put(content, write.data[:boundary], write.offset)
        self.data, self.unsynced, self._device = content, [], None

    def _synced(self) -> bytearray:
        """Return the content without the unsynced writes."""
        content = bytearray(self.data)
        for write in reversed(self.unsynced):
            if write.data is None:
                content.extend(write.old)
                continue
            content[write.offset : write.offset + len(write.old)] = write.old
            del content[write.old_size :]
        return content


def _put(content: bytearray, data: bytes, offset: int) -> None:
    if offset > len(content):
        content.extend(bytes(offset - len(content)))
    content[offset : offset + len(data)] = data


def _apply(write: Write, content: bytearray) -> None:
    if write.data is None:
        del content[write.offset :]
    else:
        _put(content, write.data, write.offset)


DirectoryChange = tuple[Path, Inode | None, Path | None]
"""A directory change: (name, its inode or None if removed, the previous name if renamed)."""


class DiskObserver(Protocol):
    """An observer of disk operations."""

    def on_operation(self, node_id: str, operation: str, path: Path, inode: Inode) -> None:
        """Called after ``operation`` has completed. After a sync, the data is already durable."""
        ...


class SimDisk:
    """One machine's disk."""

    def __init__(self, node_id: str, rng: random.Random, watch: DiskObserver) -> None:
        self.node_id = node_id
        self.rng = rng
        self.watch = watch
        self.names: dict[Path, Inode] = {}
        self._durable: dict[Path, Inode] = {}
        self._unsynced_changes: list[DirectoryChange] = []
        self.sync_ms = HEALTHY_SYNC_MS
        self.is_full = False
        self.syncs_to_fail = 0
        self.kept = 0.5
        """The probability that an unsynced write survives a power cut."""
        self.operations = 0

    @property
    def is_damaged(self) -> bool:
        """True if a corrupted file still exists, or would reappear after a power cut."""
        return any(inode.is_damaged for names in (self.names, self._durable) for inode in names.values())

    def delay_s(self) -> float:
        """Draw the latency of the next fsync."""
        return self.rng.uniform(*self.sync_ms) / 1000

    def move(self, name: Path, inode: Inode | None, before: Path | None = None) -> None:
        """Create the directory entry ``name``, rename it from ``before``, or remove it if ``inode`` is None."""
        if before is not None:
            del self.names[before]
        if inode is None:
            del self.names[name]
        else:
            self.names[name] = inode
        self._unsynced_changes.append((name, inode, before))

    def sync_names(self, directory: Path) -> None:
        left = []
        for change in self._unsynced_changes:
            if change[0].parent == directory:
                self._persist(change)
            else:
                left.append(change)
        self._unsynced_changes = left

    def _persist(self, change: DirectoryChange) -> None:
        name, inode, before = change
        if before is not None:
            self._durable.pop(before, None)
        if inode is None:
            self._durable.pop(name, None)
        else:
            self._durable[name] = inode

    def cut_power(self) -> None:
        """Reduce the disk to the data that survives a power cut."""
        for change in self._unsynced_changes:
            if self.rng.random() < self.kept:
                self._persist(change)
        self._unsynced_changes = []
        self.names = dict(self._durable)
        for inode in {id(inode): inode for inode in self.names.values()}.values():
            inode.cut_power(self.rng, self.kept)

    def wipe(self) -> None:
        """Erase the disk."""
        self.names, self._durable, self._unsynced_changes = {}, {}, []


class DiskHandle:
    """Implements ``Disk`` for one process."""

    def __init__(self, disk: SimDisk, loop: NodeLoop, die: Callable[[], None]) -> None:
        self._disk = disk
        self._loop = loop
        self._die = die
        self.planned_crash: tuple[str, int, str] | None = None
        """The planned crash: (failpoint step or "" for any, matching operations left, ``before``, ``torn`` or
        ``after``).
        """
        self.has_failed = False
        """True if this process has seen a full disk or a failed fsync."""
        self._renamed: dict[Path, Path] = {}

    # Every operation that changes the disk passes through this method.

    def step(self, operation: str, path: Path, act: Callable[[], None], torn: Callable[[], None] | None = None) -> None:
        disk = self._disk
        if self._loop.is_killed:
            raise ProcessKilled
        disk.operations += 1
        if self.planned_crash is not None:
            self._maybe_crash(step_of(operation, self.current_path(path)), act, torn)
        act()

    def current_path(self, path: Path) -> Path:
        """Return the current name of the file that was opened as ``path``."""
        return self._renamed.get(path, path)

    def _maybe_crash(self, step: str | None, act: Callable[[], None], torn: Callable[[], None] | None) -> None:
        assert self.planned_crash is not None
        name, left, moment = self.planned_crash
        if name and name != step:
            return
        if left > 1:
            self.planned_crash = (name, left - 1, moment)
            return
        if moment == "after":
            act()
        elif moment == "torn" and torn is not None:
            torn()
        self._die()
        raise ProcessKilled

    def block(self) -> None:
        """Block the event loop for an fsync that runs on it."""
        if not self._loop.in_thread and self._disk.sync_ms is not HEALTHY_SYNC_MS:
            self._loop.ahead_s += self._disk.delay_s()

    def yield_to_loop(self) -> None:
        """Let the event loop run during an fsync in an executor thread."""
        loop = self._loop
        if loop.paused_job is not None and loop.paused_job.is_current():
            loop.paused_job.wait()

    def refuse_if_full(self, path: Path) -> None:
        if self._disk.is_full:
            self.has_failed = True
            raise OSError(errno.ENOSPC, "No space left on device", str(path))

    def fail_if_due(self, path: Path) -> None:
        if self._disk.syncs_to_fail > 0:
            self._disk.syncs_to_fail -= 1
            self.has_failed = True
            raise OSError(errno.EIO, "Input/output error", str(path))

    # The ``Disk`` interface

    def open(self, path: Path, *, create: bool = False) -> SimFile:
        disk = self._disk
        if create:
            self.refuse_if_full(path)
            self._renamed.pop(path, None)
            self.step("create", path, lambda: disk.move(path, Inode()))
        elif self._loop.is_killed:
            raise ProcessKilled
        elif path not in disk.names:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", str(path))
        return SimFile(self, disk, path, disk.names[path])

    def names(self, directory: Path) -> list[str]:
        return sorted(path.name for path in self._disk.names if path.parent == directory)

    def make_directory(self, directory: Path) -> None:
        """Do nothing: all directories exist."""

    def replace(self, source: Path, target: Path) -> None:
        disk = self._disk
        inode = disk.names[source]

        def move() -> None:
            disk.move(target, inode, source)
            disk.watch.on_operation(disk.node_id, "rename", target, inode)

        self.step("rename", target, move)
        self._renamed[source] = target

    def remove(self, path: Path) -> None:
        disk = self._disk
        if path not in disk.names:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", str(path))
        self.step("remove", path, lambda: disk.move(path, None))

    def sync_directory(self, directory: Path) -> None:
        disk = self._disk
        self.block()
        self.yield_to_loop()
        self.fail_if_due(directory)

        def persist() -> None:
            disk.sync_names(directory)
            disk.watch.on_operation(disk.node_id, "sync_directory", directory, Inode())

        self.step("sync_directory", directory, persist)

    def salt(self) -> int:
        return self._disk.rng.getrandbits(32)


class SimFile:
    """An open file on the simulated disk. Implements ``DiskFile``."""

    __slots__ = ("_disk", "_handle", "_inode", "_is_open", "_path")

    def __init__(self, handle: DiskHandle, disk: SimDisk, path: Path, inode: Inode) -> None:
        self._handle = handle
        self._disk = disk
        self._path = path
        self._inode = inode
        self._is_open = True

    def size(self) -> int:
        return len(self._inode.data)

    def pread(self, size: int, offset: int) -> bytes:
        assert self._is_open, f"{self._path.name}: read after close"
        return bytes(self._inode.data[offset : offset + size])

    def pwrite(self, data: bytes, offset: int) -> None:
        assert self._is_open, f"{self._path.name}: write after close"
        inode, handle = self._inode, self._handle
        if self._disk.is_full and offset + len(data) > len(inode.data):
            room = self._disk.rng.randrange(len(data))
            inode.write(data[:room], offset)
            handle.refuse_if_full(self._path)
        handle.step(
            "write", self._path, lambda: inode.write(data, offset), lambda: inode.write(data[: len(data) // 2], offset)
        )

    def reserve(self, size: int) -> None:
        if size > len(self._inode.data):
            self._handle.refuse_if_full(self._path)
        self._handle.step("reserve", self._path, lambda: None)

    def truncate(self, size: int) -> None:
        self._handle.step("truncate", self._path, lambda: self._inode.truncate(size))

    def sync(self) -> None:
        assert self._is_open, f"{self._path.name}: closed before its sync"
        inode, handle = self._inode, self._handle
        handle.block()
        count = len(inode.unsynced)
        handle.yield_to_loop()
        if self._disk.syncs_to_fail > 0:
            inode.fail_sync()
            handle.fail_if_due(self._path)
        # An fsync does not cover writes that are made while it runs.
        handle.step("sync", self._path, lambda: inode.sync(count))
        inode.synced_s = handle._loop.queue.now_s

    def close(self) -> None:
        self._is_open = False
