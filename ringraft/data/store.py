"""Files by content: ``files/ab/abcd…`` holds the bytes whose SHA-256 that is, or nothing.

A name can therefore not lie: what is here was verified before it got its name, and whoever copies it
verifies again. Unfinished files lie in ``files/partial`` under the name they want to have, so that a broken
transfer goes on where it stopped. ``files/names/abcd…`` holds a file's original name, where it has one.
All calls block on the disk: they belong in a thread.
"""

from __future__ import annotations

import contextlib
import hashlib
import heapq
import os
import re
import secrets
import stat
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final

from ringraft.base.filenames import FileName

SHA256: Final = re.compile(r"[0-9a-f]{64}\Z")
CHUNK_BYTES: Final = 1 << 20
FILE_BYTES_MAX: Final = 16 << 30
"""A training set is split into many files; one of this size is a mistake."""
FREE_BYTES_MIN: Final = 512 << 20
"""Left on the disk for the log, which must never meet a full one because of data."""
PARTIAL: Final = "partial"
NAMES: Final = "names"
PARTIALS_MAX: Final = 1024
"""Files that may be on their way at once, so that beginning ever new ones fills no disk."""
PARTIAL_KEPT_S: Final = 86_400.0
"""What was not gone on with for so long is begun anew, if anybody still wants it."""
IDLE_S: Final = 3600.0
"""An item that has just been given a file may not have opened it yet."""
OWN: Final = re.compile(r"own-(\d{1,9})-[0-9a-f]+\Z")
"""A copy that a process of this machine is making."""
FILE_MODE: Final = 0o440


class StoreError(Exception):
    """The file was not taken; nothing of it is under its name."""


class NoSuchFile(StoreError):
    """This store does not hold it."""


class NotThatContent(StoreError):
    """The bytes are not those of the name; they are thrown away."""


class NoRoom(StoreError):
    """It would fill the disk, or is larger than any file here may be."""


@dataclass(frozen=True, slots=True)
class Stored:
    """A file of the store."""

    sha256: str
    size_bytes: int


class Store:
    """The files of one node."""

    def __init__(
        self, root: Path, *, file_bytes_max: int = FILE_BYTES_MAX, free_bytes_min: int = FREE_BYTES_MIN
    ) -> None:
        self.root = root
        self._file_bytes_max = file_bytes_max
        self._free_bytes_min = free_bytes_min
        (root / PARTIAL).mkdir(parents=True, exist_ok=True, mode=0o700)

    def path(self, sha256: str) -> Path:
        """Where the file is or would be. Raises ValueError for what is no SHA-256 in lower case."""
        return self.root / checked(sha256)[:2] / sha256

    def has(self, sha256: str) -> bool:
        """Whether the whole file is here."""
        return self.path(sha256).is_file()

    def size(self, sha256: str) -> int:
        """In bytes. Raises NoSuchFile."""
        try:
            return self.path(sha256).stat().st_size
        except FileNotFoundError as fault:
            raise NoSuchFile(f"there is no file {sha256} here") from fault

    def open(self, sha256: str) -> BinaryIO:
        """The file for reading, never through a link. Raises NoSuchFile."""
        return open_plain(self.path(sha256))

    def name(self, sha256: str) -> FileName | None:
        """The original name of a file; None for one that came without."""
        try:
            with open_plain(self.root / NAMES / checked(sha256)) as file:
                return FileName.of(file.read(CHUNK_BYTES).decode(errors="replace"))
        except NoSuchFile:
            return None

    def set_name(self, sha256: str, name: FileName | None) -> None:
        """Record the original name of a file, durably. An earlier name stays unless ``name.renames``."""
        known = self.name(sha256)
        if name is None or (known is not None and (known.text == name.text or not name.renames)):
            return
        (self.root / NAMES).mkdir(exist_ok=True, mode=0o700)
        temporary = self.root / PARTIAL / f"own-{os.getpid()}-{secrets.token_hex(8)}"
        with temporary.open("xb") as file:
            file.write(name.text.encode())
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(self.root / NAMES / sha256)
        _sync_directory(self.root / NAMES)

    def files(self, after: str = "") -> Iterator[Stored]:
        """The whole files behind the name ``after``, in the order of their names."""
        for folder in sorted(self.root.iterdir()):
            if len(folder.name) != 2 or folder.name < after[:2]:
                continue
            for path in sorted(folder.iterdir()):
                if SHA256.match(path.name) and path.name > after:
                    with contextlib.suppress(FileNotFoundError):  # forgotten meanwhile
                        yield Stored(path.name, path.stat().st_size)

    def newest(self, count: int) -> list[Stored]:
        """The files that came last, the newest at the end."""
        found = heapq.nlargest(
            count, ((self.path(each.sha256).stat().st_mtime_ns, each) for each in self.files()), key=_when
        )
        return [stored for _, stored in reversed(found)]

    def folders(self) -> dict[str, float]:
        """When each folder of files has changed last, by name."""
        with os.scandir(self.root) as found:
            return {entry.name: entry.stat().st_mtime for entry in found if len(entry.name) == 2}

    def folder(self, name: str) -> list[tuple[str, int, float]]:
        """(name, bytes, when it came or was last used by the wall clock) of the whole files in one folder."""
        lying = []
        with os.scandir(self.root / name) as found:
            for entry in found:
                with contextlib.suppress(FileNotFoundError):  # forgotten meanwhile
                    if SHA256.match(entry.name):
                        lying.append((entry.name, (known := entry.stat()).st_size, known.st_mtime))
        return lying

    def use(self, sha256: str) -> bool:
        """Whether the whole file is here; if so, it is not removed for ``IDLE_S``, and is as young as a new one."""
        path = self.path(sha256)
        try:
            os.utime(path)
            if time.time() - path.parent.stat().st_mtime > IDLE_S:
                os.utime(path.parent)  # Only what lies in a folder that changed is looked at again.
        except FileNotFoundError:
            return False
        return True

    def expire(self, sha256: str, now_s: float) -> bool:
        """Forget the file unless it came or was used a moment ago; whether it is gone. ``now_s`` by the wall clock."""
        with contextlib.suppress(FileNotFoundError):
            if now_s - self.path(sha256).stat().st_mtime < IDLE_S:
                return False
            self.remove(sha256)
        return True

    def room_bytes(self) -> int:
        """What may still come; negative when more is used than should be."""
        usage = os.statvfs(self.root)
        return usage.f_bavail * usage.f_frsize - self._free_bytes_min

    def remove(self, sha256: str) -> None:
        """Forget the file; one that is not here is forgotten already."""
        self.path(sha256).unlink(missing_ok=True)
        (self.root / NAMES / sha256).unlink(missing_ok=True)

    def keep(self, source: Path, uid: int | None = None) -> Stored:
        """Take a copy of a file that lies elsewhere on this machine, with ``uid`` only of that user's. It keeps its
        name. Raises StoreError."""
        self.sweep(time.time())
        with open_plain(source, uid) as file:
            size = os.fstat(file.fileno()).st_size
            self.check_room(size, source.name)
            digest, temporary = hashlib.sha256(), self.root / PARTIAL / f"own-{os.getpid()}-{id(file):x}"
            try:
                with temporary.open("xb") as target:
                    while chunk := file.read(CHUNK_BYTES):
                        digest.update(chunk)
                        target.write(chunk)
                    target.flush()
                    os.fsync(target.fileno())
                self.set_name(digest.hexdigest(), FileName.of(source.name))
                return self._name(temporary, digest.hexdigest())
            finally:
                temporary.unlink(missing_ok=True)

    def begin(self, sha256: str, size_bytes: int) -> Partial:
        """Take a file from elsewhere in pieces, going on where an earlier try stopped. Raises StoreError."""
        self.check_room(size_bytes, sha256)
        path = self.root / PARTIAL / checked(sha256)
        if not path.exists() and self._partials() >= PARTIALS_MAX:
            self.sweep(time.time())
            if self._partials() >= PARTIALS_MAX:
                raise NoRoom(f"{PARTIALS_MAX} files are on their way already; bring them to their end first")
        return Partial(self, path, sha256, size_bytes)

    def discard(self, sha256: str) -> None:
        """Throw away what has come of a file so far: it is begun anew."""
        (self.root / PARTIAL / checked(sha256)).unlink(missing_ok=True)

    def _partials(self) -> int:
        return len(os.listdir(self.root / PARTIAL))

    def sweep(self, now_s: float) -> None:
        """Remove copies whose process was killed, and files that nobody went on with; ``now_s`` by the wall clock."""
        for path in (self.root / PARTIAL).iterdir():
            with contextlib.suppress(FileNotFoundError):  # it is whole by now, or another sweep was first
                own = OWN.match(path.name)
                is_left = not _is_running(int(own[1])) if own else now_s - path.lstat().st_mtime > PARTIAL_KEPT_S
                if is_left:
                    path.unlink()

    def check_room(self, size_bytes: int, name: str) -> None:
        """Raises NoRoom unless a file of this size may be written."""
        if size_bytes > self._file_bytes_max:
            raise NoRoom(f"{name} has {size_bytes} bytes, the most of a file is {self._file_bytes_max}")
        usage = os.statvfs(self.root)
        free = usage.f_bavail * usage.f_frsize
        if free - size_bytes < self._free_bytes_min:
            raise NoRoom(
                f"{name} has {size_bytes} bytes, {free} are free and {self._free_bytes_min} stay so; free the disk"
            )

    def _name(self, temporary: Path, sha256: str) -> Stored:
        """Give a whole, synced file its name, durably."""
        path = self.path(sha256)
        folder_is_new = not path.parent.exists()
        path.parent.mkdir(exist_ok=True, mode=0o700)
        os.chmod(temporary, FILE_MODE)
        temporary.replace(path)
        _sync_directory(path.parent)
        if folder_is_new:
            _sync_directory(self.root)
        return Stored(sha256, path.stat().st_size)


class Partial:
    """A file on its way into the store; used by one transfer at a time."""

    def __init__(self, store: Store, path: Path, sha256: str, size_bytes: int) -> None:
        self._store = store
        self._path = path
        self._sha256 = sha256
        self._size_bytes = size_bytes
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        self._file = os.fdopen(descriptor, "r+b")
        if os.fstat(descriptor).st_size > size_bytes:
            self._file.truncate(0)  # Somebody said another size; the hash decides who was right.
        self._file.seek(0, os.SEEK_END)

    @property
    def offset(self) -> int:
        """How many bytes are here: where to go on."""
        return self._file.tell()

    def write(self, chunk: bytes) -> None:
        """Append the next bytes. Raises NotThatContent when they are more than was said."""
        if self.offset + len(chunk) > self._size_bytes:
            self.discard()
            raise NotThatContent(f"{self._sha256} was said to have {self._size_bytes} bytes, and more came")
        self._file.write(chunk)

    def finish(self, name: FileName | None = None) -> Stored:
        """Verify and give it its name. Raises NotThatContent, and what was wrong is gone."""
        self._file.flush()
        os.fsync(self._file.fileno())
        self._file.seek(0)
        digest = hashlib.sha256()
        while chunk := self._file.read(CHUNK_BYTES):
            digest.update(chunk)
        if digest.hexdigest() != self._sha256:
            size = self.offset
            self.discard()
            raise NotThatContent(f"{size} bytes came for {self._sha256}, and they hash to {digest.hexdigest()}")
        if not self._is_mine():
            self._file.close()
            raise NotThatContent(f"{self._sha256} was begun anew by somebody else meanwhile")
        self._file.close()
        self._store.set_name(self._sha256, name)
        return self._store._name(self._path, self._sha256)

    def _is_mine(self) -> bool:
        """Whether the bytes that were verified are still what lies under the path."""
        try:
            there = self._path.lstat()
        except FileNotFoundError:
            return False
        return os.path.samestat(os.fstat(self._file.fileno()), there) and there.st_size == self._file.tell()

    def close(self) -> None:
        """Leave what has come for the next try."""
        self._file.close()

    def discard(self) -> None:
        """Throw away what has come."""
        self._file.close()
        self._path.unlink(missing_ok=True)


def _when(entry: tuple[int, Stored]) -> int:
    return entry[0]


def checked(sha256: str) -> str:
    """``sha256`` itself. Raises ValueError for anything that is not 64 hexadecimal digits in lower case."""
    if not SHA256.match(sha256):
        raise ValueError(f"{sha256[:80]!r} is no SHA-256: 64 digits of 0-9a-f")
    return sha256


def open_plain(path: Path, uid: int | None = None) -> BinaryIO:
    """Open an ordinary file for reading, with ``uid`` only one of that user; a link or a device is refused. Raises
    NoSuchFile."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    except FileNotFoundError as fault:
        raise NoSuchFile(f"there is no file {path.name} here") from fault
    except OSError as fault:
        raise NoSuchFile(f"{path.name} is no ordinary file: {fault.strerror}") from fault
    found = os.fstat(descriptor)
    if not stat.S_ISREG(found.st_mode) or uid not in (None, found.st_uid):
        os.close(descriptor)
        told = "no ordinary file" if not stat.S_ISREG(found.st_mode) else "another user's"
        raise NoSuchFile(f"{path.name} is {told}")
    return os.fdopen(descriptor, "rb")


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True


def _sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
