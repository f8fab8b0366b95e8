"""Bounds a worker's files by ``worker.cache_gb`` and by its disk. The least recently used go first.

A file may go once a voter or the object store has it, and no attempt needs it. The store calls ``make_room`` before
each write. Programs write without asking, so ``run`` also keeps some space free for them.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from ringraft.base.clock import wall_s
from ringraft.data.files import Files
from ringraft.data.store import IDLE_S
from ringraft.membership.pace import PACE_S_MAX
from ringraft.worker.machine.pod_disk import PodDisk

logger = logging.getLogger(__name__)

LOOK_S: Final = 0.5
SLACK: Final = 0.1
"""An eviction frees this share of the limit or of the headroom on top, so that the files are listed rarely."""
HEADROOM_BYTES: Final = 2 << 30
HEADROOM_SHARE_MAX: Final = 0.25
"""The room that is kept for programs is ``HEADROOM_BYTES``, or this share of a small disk."""
REPLICAS_SHARE: Final = 0.5
"""The leader may fill this share of the limit with replicas. With more it would replace what the cache evicts."""
REST_FACTOR: Final = 20
"""After an eviction that fell short, the next waits for this many times its duration, unless a write would fail."""
SMALL_BYTES: Final = 16 << 20
SMALL_FILES_KEPT: Final = 2000
"""With an object store, a worker keeps this many idle small files. The leader tracks every file on every worker."""
SMALL_FILES_KEPT_IN_FLEET: Final = 200
"""The same from 300 nodes on. A thousand workers with ``SMALL_FILES_KEPT`` would fill the leader's catalog."""

Release = Callable[[float], None]
"""Gives up about this many bytes of unused links and copies."""


class Cache:
    """The evictor of a worker's store. Except for ``run`` and ``status``, its methods block on the disk."""

    def __init__(
        self, files: Files, *, limit_bytes: int | None, spare_bytes: int, free_bytes_min: int, is_voter: bool,
        directories: Sequence[Path] = (), releases: Sequence[Release] = (),
        disk_releases: Sequence[Release] = (), last_releases: Sequence[Release] = (),
        pace_s: Callable[[], float] = lambda: 0.0, pod_disk: PodDisk | None = None,
    ) -> None:  # fmt: skip
        """Below ``free_bytes_min`` the worker would stop claiming. The copies in ``directories`` count too.

        ``releases`` serve the limit and the headroom, and ``disk_releases`` only the headroom. ``last_releases`` give
        up what the next item probably needs, so they are called only when a write or a claim would be refused.

        A voter's cache has only those of its files that are in the object store. ``pace_s`` returns the interval of the
        workers' reports, which tells the size of the cluster.
        """
        self._files, self._store = files, files.store
        self._limit_bytes = math.inf if limit_bytes is None else limit_bytes
        self._spare_bytes, self._is_voter = spare_bytes, is_voter
        self._directories, self._releases = directories, releases
        self._disk_releases = disk_releases
        self._last_releases = last_releases
        self._pace_s = pace_s
        disk = os.statvfs(self._store.root)
        self._pod_disk, disk_bytes = pod_disk, disk.f_blocks * disk.f_frsize
        if pod_disk is not None:
            self._store.quota_left, disk_bytes = pod_disk.free_bytes, min(disk_bytes, pod_disk.limit_bytes)
        self._share_bytes = int(HEADROOM_SHARE_MAX * disk_bytes)
        self._claims_need_bytes = free_bytes_min - self._store.free_bytes_min
        self._headroom_bytes = max(min(HEADROOM_BYTES, self._share_bytes), self._claims_need_bytes)
        self._began_s = wall_s()
        self._lock = threading.Lock()
        self._used_bytes = 0
        """As of the last listing, plus what was stored since. So it errs on the high side."""
        self._is_stale = limit_bytes is not None
        self._rests_until_s = 0.0
        self._evicted_bytes = 0
        self._stored = SMALL_FILES_KEPT
        """The files that were stored since the small ones were last thinned out."""
        files.act_as_cache()
        self._store.evictor = self

    async def run(self) -> None:
        """Keep within the limit, and keep the headroom free, until cancelled."""
        while True:
            try:
                if self._is_stale or self._is_over(0, self._headroom_bytes):
                    await asyncio.to_thread(self._trim, 0, self._headroom_bytes)
                if self._files.has_store and self._stored >= self._small_files_kept() // 2:
                    await asyncio.to_thread(self.thin_out)
            except OSError as error:
                logger.warning("cannot evict files action=evict_failed error=%s", error)
            await asyncio.sleep(LOOK_S)

    def status(self) -> dict[str, Any]:
        limited = self._limit_bytes != math.inf
        return {
            "limit_bytes": self._limit_bytes if limited else None,
            "used_bytes": self._used_bytes if limited else None,
            "evicted_bytes": self._evicted_bytes,
        }

    def recount(self) -> None:
        """Note that one of the ``directories`` has changed."""
        self._is_stale = self._limit_bytes != math.inf

    def note_stored(self, size_bytes: int) -> None:
        self._count(size_bytes)
        self._stored += 1

    def _count(self, size_bytes: int) -> None:
        self._used_bytes += size_bytes
        if self._pod_disk is not None:
            self._pod_disk.used_bytes += size_bytes

    def _measure_pod(self) -> None:
        if self._pod_disk is not None:
            self._pod_disk.measure()

    def thin_out(self) -> None:
        """Evict the idle small files but the newest. Millions of them fit a disk, but not the leader."""
        with self._lock:
            self._stored, idle_s = 0, wall_s() - IDLE_S
            small = [one for one in self._list() if one[0] < idle_s and one[1] < SMALL_BYTES]
            self._evict(small[: -self._small_files_kept()], math.inf)

    def _small_files_kept(self) -> int:
        return SMALL_FILES_KEPT_IN_FLEET if self._pace_s() >= PACE_S_MAX else SMALL_FILES_KEPT

    def offered_bytes(self) -> int:
        room = self._store.room_bytes()
        if self._is_voter:
            return room
        # The leader leaves ``spare_bytes`` of this unused, so it never fills the headroom.
        room -= max(0, self._headroom_bytes - self._spare_bytes)
        return int(min(room, self._spare_bytes + max(0, REPLICAS_SHARE * self._limit_bytes - self._used_bytes)))

    def make_room(self, size_bytes: int, *, is_copy: bool = False) -> None:
        stored_bytes, room_bytes = 0 if is_copy else size_bytes, size_bytes + self._headroom_bytes
        if self._store.room_bytes() < size_bytes or self._is_over(stored_bytes, room_bytes):
            self._trim(stored_bytes, room_bytes)

    def clear(self) -> None:
        with self._lock:
            for release in self._disk_releases:
                release(math.inf)
            if not self._evict(self._list(), math.inf):
                for release in self._releases:
                    release(self._share_bytes)
                self._evict(self._list(), math.inf)

    def _is_over(self, stored_bytes: int, room_bytes: int) -> bool:
        is_over = self._used_bytes + stored_bytes > self._limit_bytes or self._store.room_bytes() < room_bytes
        return is_over and time.monotonic() >= self._rests_until_s

    def _trim(self, stored_bytes: int, room_bytes: int) -> None:
        """Evict until ``stored_bytes`` more fit within the limit, and the disk has ``room_bytes`` of room."""

        def excess(slack: float) -> float:
            over_limit = self._used_bytes + stored_bytes - (1 - slack) * self._limit_bytes
            return max(over_limit, room_bytes + slack * self._headroom_bytes - self._store.room_bytes())

        with self._lock:
            if not self._is_stale and excess(0) <= 0:
                return
            began_s, listed = time.monotonic(), self._list()
            if excess(0) > 0:
                self._evict(listed, excess(SLACK))
            self._release_until(room_bytes, self._disk_releases)
            for release in self._releases:
                if excess(0) > 0:
                    release(excess(SLACK))
                    listed = self._list()
                    self._evict(listed, excess(SLACK))
            self._release_until(max(room_bytes - self._headroom_bytes, self._claims_need_bytes), self._last_releases)
            if excess(0) > 0:
                self._rests_until_s = time.monotonic() + REST_FACTOR * (time.monotonic() - began_s)

    def _release_until(self, room_bytes: int, releases: Sequence[Release]) -> None:
        for release in releases:
            if (wanted_bytes := room_bytes - self._store.room_bytes()) > 0:
                release(wanted_bytes)
                self._measure_pod()

    def _list(self) -> list[tuple[float, int, str]]:
        """Count the cache, and return (time of last use, bytes, SHA-256) of its stored files, oldest first."""
        store, files = self._store, []
        self._is_stale = False
        self._measure_pod()
        if self._is_voter:
            for sha256 in self._files.elsewhere():
                with contextlib.suppress(FileNotFoundError):
                    files.append(((known := store.path(sha256).stat()).st_mtime, known.st_size, sha256))
        else:
            files = [(used_s, size, sha256) for name in store.folders() for sha256, size, used_s in store.folder(name)]
        self._used_bytes = sum(size for _, size, _ in files)
        if self._limit_bytes != math.inf:
            self._used_bytes += sum(size for one in self._directories for size in _unlinked_sizes(one))
        return sorted(files)

    def _evict(self, listed: Sequence[tuple[float, int, str]], wanted_bytes: float) -> int:
        old_s, freed, gone = max(self._began_s, wall_s() - IDLE_S), 0, []
        for used_s, size, sha256 in listed:
            if freed >= wanted_bytes:
                break
            if self._files.is_spare(sha256, is_old=used_s < old_s):
                if self._store.evict(sha256, self._files.held.__contains__):
                    self._files.forget([sha256])
                    freed += size
                    gone.append(sha256)
        self._count(-freed)
        self._evicted_bytes += freed
        if gone:
            logger.info("evicted files from the cache action=files_evicted files=%d bytes=%d", len(gone), freed)
        return freed


def _unlinked_sizes(directory: Path) -> Iterator[int]:
    """The sizes of the files below ``directory`` that are not links into the store."""
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                if (found := os.lstat(f"{parent}/{name}")).st_nlink == 1:
                    yield found.st_size
