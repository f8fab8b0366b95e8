"""Packs a checkpoint directory into the content store, and unpacks it again. All calls block on the disk.

A checkpoint is one tar archive (``items/checkpoint_archive.py``) and up to ``SEPARATE_FILES_MAX`` large files. So a
large file that has not changed is neither copied nor sent again. A trainer's state is packed in the same way.
"""

from __future__ import annotations

import contextlib
import heapq
import itertools
import os
import re
import stat
import tarfile
import threading
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from ringraft.data.checkpoints import Origin
from ringraft.data.store import CHUNK_BYTES, NoSuchFile, Store, open_plain
from ringraft.items.checkpoint_archive import ENTRIES_MAX, INVALID_ARCHIVE, STORED_KEY, BadCheckpoint, extract
from ringraft.worker.machine.user import User

SEPARATE_FILES_MAX: Final = 255
SEPARATE_BYTES_MIN: Final = 128 << 10
COMPARED_BYTES: Final = 64 << 10
"""In one step. Most files differ in the first, and a directory may have many of one size."""
TEMPORARY_SUFFIXES: Final = (".tmp", ".part", ".orbax-checkpoint-tmp")
"""Files and directories with these endings are being written, to be renamed later, and are not stored."""
APPENDED: Final = re.compile(r"\.log$|(^|/)(events\.out\.tfevents[^/]*|log\.txt)$")
"""Logs, which only grow. Any start of one is a valid copy."""
HELD_FILES_MAX: Final = 256
"""The most files that are kept open while a changing directory is packed. Smaller ones must outlast the packing."""
CONTENT_KEY: Final = "ringraft.content"
"""Earlier releases unpack no archive without it. Any text that differs between different files serves them."""
PLACE_KEY: Final = "ringraft.directory"


class Kind(NamedTuple):
    """What a packed directory is for."""

    name: str
    variable: str
    """How the program gets the directory's path."""
    skipped: tuple[str, ...]
    """The endings of the names that are not stored."""


CHECKPOINT: Final = Kind("the checkpoint", "RINGRAFT_CHECKPOINT_DIR", TEMPORARY_SUFFIXES)
STATE: Final = Kind("the trainer's state", "{state}", ())


class Changed(Exception):
    """The directory changed while it was packed, or the packing was cancelled."""


class Entry(NamedTuple):
    """The file metadata that is compared to detect a change. For a directory, only the mode is compared."""

    mode: int
    size: int = 0
    inode: int = 0
    modified_ns: int = 0
    changed_ns: int = 0


Tree = Mapping[str, Entry]
"""A directory's entries by relative path."""


@dataclass(frozen=True, slots=True)
class SeparateFile:
    """A large file that is stored outside the checkpoint's archive."""

    entry: Entry
    stored: str
    """The SHA-256 of its copy in the store, which has a header."""


@dataclass(frozen=True, slots=True)
class Packed:
    """A packed checkpoint directory: its listing, and the files in the store that hold its content."""

    tree: Tree
    archive: str
    separate: Mapping[str, SeparateFile]
    borrowed: Tree = field(default_factory=dict)
    """The files of the other ranks of a gang, as they were unpacked. They are not in ``tree``."""
    place: str | None = None
    """The real path at which an unpacked checkpoint was written, if it is known."""

    @property
    def files(self) -> list[str]:
        """The hashes of the checkpoint's files, with the archive first."""
        return list(dict.fromkeys((self.archive, *(one.stored for one in self.separate.values()))))

    @property
    def size_bytes(self) -> int:
        return sum(entry.size for entry in self.tree.values())


def scan(directory: Path, kind: Kind = CHECKPOINT, borrowed: Tree | None = None) -> dict[str, Entry]:
    """The files, directories and symbolic links below ``directory``. Raises BadCheckpoint, OSError.

    Files that are ``borrowed`` and unchanged are left out.
    """
    tree: dict[str, Entry] = {}
    pending = [""]
    if directory.is_symlink():
        raise BadCheckpoint(f"{kind.variable} was replaced by a symbolic link; write into the directory itself")
    while pending:
        prefix = pending.pop()
        with contextlib.suppress(FileNotFoundError), os.scandir(directory / prefix) as entries:
            for child in entries:
                if child.name.endswith(kind.skipped):
                    continue
                info = child.stat(follow_symlinks=False)
                if stat.S_ISDIR(info.st_mode):
                    tree[prefix + child.name] = Entry(info.st_mode)
                    pending.append(f"{prefix}{child.name}/")
                elif stat.S_ISREG(info.st_mode) or stat.S_ISLNK(info.st_mode):
                    times = info.st_mtime_ns, info.st_ctime_ns
                    tree[prefix + child.name] = Entry(info.st_mode, info.st_size, info.st_ino, *times)
                if len(tree) > ENTRIES_MAX:
                    raise BadCheckpoint(
                        f"{kind.name} has more than {ENTRIES_MAX} files; write fewer, or pack them into one"
                    )
    return {name: entry for name, entry in tree.items() if borrowed.get(name) != entry} if borrowed else tree


class _OpenDirectory(NamedTuple):
    """A directory's open files and the targets of its links, which stay readable when the program removes them."""

    files: Mapping[str, BinaryIO]
    links: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Packer:
    """Packs the current content of a checkpoint directory into the content store."""

    store: Store
    directory: Path
    origin: Origin
    uid: int | None
    """The program's user, if that is not the worker's. Files of other users are refused."""
    cancelled: threading.Event
    kind: Kind = CHECKPOINT
    borrowed: Tree | None = None
    held: _OpenDirectory | None = None

    def pack_changing(self, tree: Tree, before: Packed | None) -> Packed:
        """Like ``pack``, but the program may meanwhile add, replace and remove files, and append to logs."""
        regular = (name for name, entry in tree.items() if stat.S_ISREG(entry.mode))
        largest = heapq.nlargest(HELD_FILES_MAX, regular, key=lambda name: tree[name].size)
        with contextlib.ExitStack() as stack:
            files = {name: stack.enter_context(self._open(name)) for name in largest}
            links = {name: self._link_target(name, entry) for name, entry in tree.items() if stat.S_ISLNK(entry.mode)}
            return replace(self, held=_OpenDirectory(files, links)).pack(tree, before)

    def pack(self, tree: Tree, before: Packed | None) -> Packed:
        """Store the directory as ``tree`` lists it. Raises Changed, BadCheckpoint, StoreError, OSError."""
        large = (name for name, entry in tree.items() if stat.S_ISREG(entry.mode) and entry.size >= SEPARATE_BYTES_MIN)
        known = list(before.separate.values()) if before else []
        separate: dict[str, SeparateFile] = {}
        reused = {one.stored for one in known}
        try:
            for name in heapq.nlargest(SEPARATE_FILES_MAX, large, key=lambda name: tree[name].size):
                separate[name] = self._separate(name, tree[name], [*known, *separate.values()])
            size = sum(entry.size + 2048 for name, entry in tree.items() if name not in separate)
            label = f"{self.kind.name}'s small files"
            archive = self.store.put(self._archive(tree, separate), size, label, may_use_reserve=True).sha256
        except BaseException:
            for one in separate.values():
                if one.stored not in reused:
                    self.store.remove(one.stored)
            raise
        return Packed(tree, archive, separate)

    def _separate(self, name: str, entry: Entry, known: list[SeparateFile]) -> SeparateFile:
        candidates = [one for one in known if one.entry.size == entry.size and self.store.has(one.stored)]
        same = next((one for one in candidates if one.entry == entry), None)
        same = same or next((one for one in candidates if self._equals(name, entry, one.stored)), None)
        if same is not None:
            return replace(same, entry=entry)
        with_header = itertools.chain([self.origin.header()], self._chunks(name, entry))
        return SeparateFile(entry, self.store.put(with_header, entry.size, name, may_use_reserve=True).sha256)

    def _equals(self, name: str, entry: Entry, stored: str) -> bool:
        """Compare a file with a stored one of its size. Unlike a hash, that ends at the first difference."""
        with (
            contextlib.suppress(ValueError, NoSuchFile),
            _content(self.store, stored) as earlier,
            contextlib.closing(self._chunks(name, entry, COMPARED_BYTES)) as chunks,
        ):
            return all(chunk == earlier.read(len(chunk)) for chunk in chunks)
        return False

    def _open(self, name: str) -> contextlib.AbstractContextManager[BinaryIO]:
        if self.held is not None and name in self.held.files:
            self.held.files[name].seek(0)
            return contextlib.nullcontext(self.held.files[name])
        try:
            return open_plain(self.directory / name, self.uid)
        except NoSuchFile as error:
            if isinstance(error.__cause__, FileNotFoundError):
                raise Changed from None
            raise

    def _chunks(self, name: str, entry: Entry, chunk_bytes: int = CHUNK_BYTES) -> Generator[bytes]:
        with self._open(name) as file:
            left = entry.size
            while left and not self.cancelled.is_set() and (chunk := file.read(min(left, chunk_bytes))):
                left -= len(chunk)
                yield chunk
            now = os.fstat(file.fileno())
        is_same = self._may_grow(name) or (now.st_size, now.st_mtime_ns) == (entry.size, entry.modified_ns)
        if left or now.st_ino != entry.inode or not is_same:
            raise Changed

    def _may_grow(self, name: str) -> bool:
        """Whether a file is a log of a program that goes on. A warm trainer has its next item by now."""
        return (self.held is not None or self.kind is STATE) and APPENDED.search(name) is not None

    def _has_changed(self, tree: Tree) -> bool:
        now = scan(self.directory, self.kind, self.borrowed)
        return any(now.get(name) != tree.get(name) and not self._may_grow(name) for name in {*now, *tree})

    def _archive(self, tree: Tree, separate: Mapping[str, SeparateFile]) -> Iterator[bytes]:
        yield self.origin.header()
        place = {PLACE_KEY: os.path.realpath(self.directory)} if self.kind is CHECKPOINT else {}
        for name, entry in sorted(tree.items()):
            member = tarfile.TarInfo(name)
            member.mode = entry.mode & 0o777
            # Preserve the mtime, because programs use it to find their newest checkpoint.
            member.pax_headers = {"mtime": f"{Decimal(entry.modified_ns).scaleb(-9):f}", **place}
            place = {}
            if stat.S_ISDIR(entry.mode):
                member.type = tarfile.DIRTYPE
            elif stat.S_ISLNK(entry.mode):
                member.type, member.linkname = tarfile.SYMTYPE, self._link_target(name, entry)
            elif name in separate:
                one = separate[name]
                member.pax_headers = {**member.pax_headers, STORED_KEY: one.stored, CONTENT_KEY: one.stored}
            else:
                member.size = entry.size
            yield member.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
            if member.size:
                yield from self._chunks(name, entry)
                yield bytes(-member.size % tarfile.BLOCKSIZE)
        yield bytes(2 * tarfile.BLOCKSIZE)
        if self.held is None and self._has_changed(tree):
            raise Changed

    def _link_target(self, name: str, entry: Entry) -> str:
        """Return a symbolic link's target, made relative if it is inside the checkpoint directory.

        An absolute target would break, on a worker with another data directory.
        """
        if self.held is not None:
            return self.held.links[name]
        link = self.directory / name
        try:
            target, now = os.readlink(link), link.lstat()
        except FileNotFoundError:
            raise Changed from None
        if (now.st_ino, now.st_mtime_ns) != (entry.inode, entry.modified_ns):
            raise Changed
        if os.path.isabs(target) and Path(target).is_relative_to(self.directory):
            return os.path.relpath(target, link.parent)
        return target


def unpack(store: Store, archive: str, directory: Path, user: User | None, others: Sequence[str] = ()) -> Packed:
    """Fill an empty directory from stored files. Raises BadCheckpoint, StoreError, OSError.

    ``others`` are the archives of the other ranks of a gang, which add the paths that are still free. A rank that has
    saved nothing has an empty ``archive``.
    """

    def check_room(sha256: str, name: str) -> None:
        store.check_room(store.size(sha256), name)

    open_content = partial(_content, store)
    try:
        own = extract(open_content, archive, directory, check_room) if archive else {}
        for other in others:
            extract(open_content, other, directory, check_room)
        if user is not None:
            _chown(directory, scan(directory, STATE), user)
        found = scan(directory, STATE)
        tree = {name: entry for name, entry in found.items() if name in own or stat.S_ISDIR(entry.mode)}
        separate = {name: SeparateFile(tree[name], one[STORED_KEY]) for name, one in own.items() if STORED_KEY in one}
    except INVALID_ARCHIVE as error:
        raise BadCheckpoint(f"the checkpoint's archive is not valid: {error!r}") from error
    borrowed = {name: entry for name, entry in found.items() if name not in tree}
    return Packed(tree, archive, separate, borrowed, next(iter(own.values()), {}).get(PLACE_KEY))


@contextlib.contextmanager
def _content(store: Store, sha256: str) -> Iterator[BinaryIO]:
    with store.open(sha256) as file:
        Origin.read(file)
        yield file


def _chown(directory: Path, names: Iterable[str], user: User) -> None:
    for name in names:
        os.chown(directory / name, user.uid, user.gid, follow_symlinks=False)
