"""The directory that holds the files of backups.

It has the layout of a node's content store, so each file is there once, under its hash, however many backups refer to
it. All calls block on the disk.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import shutil
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from enum import StrEnum
from pathlib import Path
from typing import Final

from ringraft.base.atomic_file import sync_directory, write_durably
from ringraft.base.clock import wall_s
from ringraft.base.filenames import FileName
from ringraft.base.scratch import scratch_directory
from ringraft.client.small_files import NamedFile
from ringraft.client.transfer import hash_file
from ringraft.data.store import CHUNK_BYTES, NAMES, NoRoom, NoSuchFile, SmallFile, Store, Stored, StoreError
from ringraft.rescue.generation import RescueRefused

MARKER: Final = "ringraft-backup-files"
"""Marks the directory. Its modification time is the end of the last backup; a file that changed later is read again."""
CLUSTERS: Final = "ringraft-clusters"
"""Has the id of each cluster that has backed up to the directory, one a line."""
EXPIRED: Final = "ringraft-expired"
"""Has the hash of each file that had expired or been evicted before a backup could copy it, one a line."""
SCOPES: Final = "ringraft-scopes"
"""Has the digest and the ``Scope`` of each backup, one a line."""
DEFAULT_NAME: Final = "backup-files"
"""The directory beside a backup that has its files, unless another is named."""
INCOMING: Final = "incoming"
THREADS: Final = 4
NO_LIMIT: Final = 1 << 62

Progress = Callable[[int, int], None]


class Scope(StrEnum):
    """Which files a backup was to copy."""

    ALL = "all"
    NO_OLD_GAMES = "no-old-games"


class FileCopies:
    """A directory of files for backups."""

    def __init__(self, root: Path) -> None:
        """Open an existing directory. Raises RescueRefused."""
        if not (root / MARKER).is_file():
            state = "was not written by" if root.exists() else "is missing; name the directory of"
            raise RescueRefused(f"{root} {state} 'ringraft backup create'")
        self.root = root
        self.store = Store(root, file_bytes_max=NO_LIMIT, free_bytes_min=0)
        self._verified_ns = (root / MARKER).stat().st_mtime_ns

    @classmethod
    def beside(cls, backup: Path, cluster_id: str) -> Path | None:
        """Return the default directory of a backup's files, if this cluster has backed up to it."""
        root = backup.parent / DEFAULT_NAME
        return root if cluster_id in _lines(root / CLUSTERS) else None

    @classmethod
    @contextlib.contextmanager
    def for_writing(cls, root: Path) -> Iterator[FileCopies]:
        """Create the directory if needed, and lock it. Raises RescueRefused, OSError."""
        root.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not (root / MARKER).exists():
            if (root / "partial").exists():
                raise RescueRefused(f"--files {root} is the store of a node; name a directory for backups")
            (root / MARKER).touch(0o600)
        with (root / MARKER).open("rb") as marker:
            try:
                fcntl.flock(marker, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise RescueRefused(f"another backup is writing to {root}; wait until it ends") from None
            Store(root)
            yield cls(root)

    def has(self, sha256: str) -> bool:
        """Whether the file is here. One that has changed since the last backup must match its hash."""
        try:
            changed_ns = self.store.path(sha256).stat().st_mtime_ns
        except FileNotFoundError:
            return False
        return changed_ns < self._verified_ns or self.is_intact(sha256)

    def is_intact(self, sha256: str) -> bool:
        """Read the whole file, and compare it with its hash."""
        try:
            with self.store.open(sha256) as file:
                return hash_file(file) == sha256
        except NoSuchFile:
            return False

    def incoming(self, sha256: str) -> Path:
        """The directory into which to download a file. An interrupted download resumes there."""
        (path := self.root / INCOMING / sha256).mkdir(mode=0o700, parents=True, exist_ok=True)
        return path

    def add(self, sha256: str, verified: Path) -> int:
        """Move a downloaded file into place, durably, and return its size. The file has its original name."""
        self.store.set_name(sha256, None if verified.name == sha256 else FileName.of(verified.name))
        with verified.open("rb") as file:
            os.fsync(file.fileno())
        size_bytes = self.store.install(verified, sha256).size_bytes
        shutil.rmtree(verified.parent)
        return size_bytes

    def add_small(self, files: Mapping[str, NamedFile]) -> list[Stored]:
        """Store a batch, but for the files of checkpoints. They are durable after ``finish``. Raises OSError."""
        batch = [SmallFile(sha256, "" if name is None else name.text, data) for sha256, (name, data) in files.items()]
        try:
            return self.store.put_batch(batch, is_durable=False)
        except NoRoom as error:
            raise OSError(errno.ENOSPC, str(error), str(self.root)) from error

    def finish(self) -> None:
        """Make all files durable, and note that they have been verified."""
        for folder in self.root.glob("??/"):
            sync_directory(folder)
        self.store.sweep(wall_s())  # What a killed backup has left of its last batch.
        shutil.rmtree(self.root / INCOMING, ignore_errors=True)
        (self.root / MARKER).touch()

    def note_cluster(self, cluster_id: str) -> list[str]:
        """Record that a cluster backs up to this directory, and return the others that do."""
        path = self.root / CLUSTERS
        cluster_ids = _lines(path)
        if cluster_id not in cluster_ids:
            _write_lines(path, (*cluster_ids, cluster_id))
        return [name for name in cluster_ids if name != cluster_id]

    def note_expired(self, files: Iterable[str], present: Collection[str]) -> None:
        """Record that the cluster lacked ``files``, except for those that are ``present``."""
        _write_lines(self.root / EXPIRED, sorted({*_lines(self.root / EXPIRED), *files}.difference(present)))

    def note_scope(self, digest: str, scope: Scope) -> None:
        others = [line for line in _lines(self.root / SCOPES) if not line.startswith(f"{digest} ")]
        _write_lines(self.root / SCOPES, (*others, f"{digest} {scope}"))

    def scope_of(self, digest: str) -> Scope | None:
        """Return None for a backup of a release before 0.12, which copied no older games or models."""
        lines = _lines(self.root / SCOPES)
        return next((scope for scope in Scope if f"{digest} {scope}" in lines), None)

    def expired(self) -> set[str] | None:
        """Return None if only earlier releases have written here, which left out uploads and archived jobs."""
        return set(_lines(self.root / EXPIRED)) if (self.root / EXPIRED).exists() else None

    def prune(self, kept: Container[str]) -> int:
        """Delete all other files, and return their number."""
        others = [one.sha256 for one in self.store.files() if one.sha256 not in kept]
        for sha256 in others:
            self.store.remove(sha256)
        return len(others)

    def intact(self, files: Sequence[str], progress: Progress) -> set[str]:
        """Those of ``files`` that are here and match their hashes."""
        return _each(self.is_intact, files, progress)

    @contextlib.contextmanager
    def named(self, sha256: str) -> Iterator[Path]:
        """A temporary path of the file that has its original name."""
        name = self.store.name(sha256)
        with scratch_directory() as scratch:
            link = scratch / (sha256 if name is None else name.text)
            link.symlink_to(self.store.path(sha256).absolute())
            yield link

    def paths(self, files: Iterable[str]) -> list[str]:
        """The relative paths that make up a copy of this directory with only ``files``."""
        paths = (path for sha256 in sorted(files) for path in (f"{sha256[:2]}/{sha256}", f"{NAMES}/{sha256}"))
        return [path for path in (MARKER, *paths) if (self.root / path).exists()]

    def copy_to(self, root: Path, files: Sequence[str], progress: Progress, *, may_link: bool = False) -> set[str]:
        """Copy those of ``files`` that are here and intact into a new content store, and return them.

        With ``may_link`` they are hard links where possible. Raises RescueRefused, OSError.
        """
        target = Store(root, file_bytes_max=NO_LIMIT, free_bytes_min=0)
        present = [sha256 for sha256 in files if self.store.has(sha256)]
        needed = sum(map(self.store.size, present))
        if not may_link and needed > target.room_bytes():
            message = f"the files have {needed} bytes, and the disk has room for {target.room_bytes()}"
            raise RescueRefused(f"{message}; nothing was restored. Name a --data-dir on a larger disk")

        def copy(sha256: str) -> bool:
            name = self.store.name(sha256)
            if may_link and self.is_intact(sha256) and _link(self.store.path(sha256), link := root / f".{sha256}"):
                target.set_name(sha256, name)
                target.install(link, sha256)
                return True
            with self.store.open(sha256) as file:
                stored = target.put(iter(lambda: file.read(CHUNK_BYTES), b""), 0, sha256, name)
            if stored.sha256 != sha256:
                damaged.append(stored.sha256)
            return stored.sha256 == sha256

        damaged: list[str] = []
        try:
            copied = _each(copy, present, progress)
        except StoreError as error:
            raise RescueRefused(f"{error}; nothing was restored") from error
        for sha256 in set(damaged) - copied:
            target.remove(sha256)
        return copied


def _lines(path: Path) -> list[str]:
    return path.read_text("utf-8").splitlines() if path.exists() else []


def _write_lines(path: Path, lines: Iterable[str]) -> None:
    write_durably(path, "".join(f"{line}\n" for line in lines).encode())


def _link(source: Path, link: Path) -> bool:
    try:
        os.link(source, link)
    except OSError as error:
        if error.errno not in (errno.EXDEV, errno.EPERM, errno.ENOTSUP):
            raise
        return False
    os.utime(link)  # The file's age counts from the restore.
    return True


def _each(holds: Callable[[str], bool], files: Sequence[str], progress: Progress) -> set[str]:
    """The files for which ``holds`` is true. It runs in several threads."""
    held, pool = set(), ThreadPoolExecutor(THREADS)
    try:
        for done, (sha256, is_so) in enumerate(zip(files, pool.map(holds, files), strict=True), 1):
            if is_so:
                held.add(sha256)
            progress(done, len(files))
    finally:
        pool.shutdown(cancel_futures=True)
    return held
