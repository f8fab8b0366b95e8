"""Packs the files for which a job's list of artifacts has no room, so that equal content is stored once.

A *pack* is a tar archive without times or owners. The files are put in the order of their names, and their own content
decides where a pack ends (content-defined chunking). A large folder has packs of its own, whose members' names start
below it. So jobs that unpack the same data set make the same packs, which the store has once, and a file that differs
changes only its own pack. Equal files of one job are hard links within one pack. All calls block on the disk.
"""

from __future__ import annotations

import hashlib
import os
import tarfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from ringraft.data.store import open_plain
from ringraft.worker.files.folders import folder_of, folders_above

PACK_BYTES_MIN: Final = 128 << 10
"""The average size of a pack is this times a power of two, so that jobs of about the same size agree on it."""
SPREAD: Final = 4
"""A pack ends once it has this many times the average size."""


class Member(NamedTuple):
    name: str
    path: Path
    size_bytes: int
    sha256: str
    copies: list[str]
    """The other names of the same content."""

    @property
    def packed_bytes(self) -> int:
        return self.size_bytes + tarfile.BLOCKSIZE * (1 + len(self.copies))


class Pack(NamedTuple):
    members: Sequence[Member]
    folder: str
    """The innermost folder that has all members."""

    @classmethod
    def of(cls, members: Sequence[Member]) -> Pack:
        names = [name for member in members for name in (member.name, *member.copies)]
        start = os.path.commonprefix(names)  # noqa: RUF071
        return cls(members, start[: start.rfind("/") + 1])

    @property
    def files(self) -> int:
        return sum(1 + len(member.copies) for member in self.members)

    def name(self, digest: str = "0" * 64) -> str:
        """Return its name among the artifacts, which matches ``filenames.PACK_NAME``."""
        return f"{self.folder}ringraft-artifacts-{digest[:12]}.tar"

    def write(self, file: BinaryIO, uid: int | None) -> str:
        """Write the archive, and return its name. Raises NoSuchFile, OSError."""
        digest = hashlib.sha256()
        with tarfile.open(fileobj=file, mode="w", encoding="utf-8") as archive:
            for member in self.members:
                digest.update(repr((member.name, member.sha256, member.copies)).encode())
                header = tarfile.TarInfo(member.name.removeprefix(self.folder))
                with open_plain(member.path, uid) as content:
                    header.size = os.fstat(content.fileno()).st_size
                    archive.addfile(header, content)
                for name in member.copies:
                    link = tarfile.TarInfo(name.removeprefix(self.folder))
                    link.type, link.linkname = tarfile.LNKTYPE, header.name
                    archive.addfile(link)
        return self.name(digest.hexdigest())


def read_member(name: str, path: Path, uid: int | None) -> Member:
    """Raises NoSuchFile, OSError."""
    with open_plain(path, uid) as file:
        sha256 = hashlib.file_digest(file, "sha256").hexdigest()  # type: ignore[call-overload]
        return Member(name, path, file.tell(), sha256, [])


def plan_packs(files: Iterable[Member], fits: Callable[[Sequence[Pack]], bool]) -> list[Pack]:
    """Return the smallest packs of which the list ``fits`` all, or else one pack."""
    members = _join_copies(files)
    folder_bytes = Counter[str]()
    for member in members:
        for folder in folders_above(member.name):
            folder_bytes[folder] += member.packed_bytes
    pack_bytes = PACK_BYTES_MIN
    while len(packs := list(_cut(members, folder_bytes, pack_bytes))) > 1 and not fits(packs):
        pack_bytes *= 2
    return packs


def _join_copies(files: Iterable[Member]) -> list[Member]:
    """Sort the files by name, and add each to the first with its content. A tiny file would save nothing by that."""
    members: list[Member] = []
    by_hash: dict[str, Member] = {}
    for file in sorted(files, key=lambda file: file.name):
        if file.size_bytes > tarfile.BLOCKSIZE and (first := by_hash.setdefault(file.sha256, file)) is not file:
            first.copies.append(file.name)
        else:
            members.append(file)
    return members


def _cut(members: Sequence[Member], folder_bytes: Counter[str], pack_bytes: int) -> Iterator[Pack]:
    def find_large_folder(name: str) -> str:
        while (name := folder_of(name)) and folder_bytes[name] < pack_bytes:
            pass
        return name

    folders = [find_large_folder(member.name) for member in members]
    first = filled_bytes = 0
    for end, member in enumerate(members, 1):
        filled_bytes += member.packed_bytes
        # The name counts too, or a run of equal files would end a pack at each file or at none.
        draw = hashlib.sha256(f"{member.name.rpartition('/')[2]}/{member.sha256}".encode()).digest()
        is_drawn = int.from_bytes(draw) % pack_bytes < member.packed_bytes
        if is_drawn or filled_bytes >= SPREAD * pack_bytes or end == len(members) or folders[end] != folders[end - 1]:
            yield Pack.of(members[first:end])
            first, filled_bytes = end, 0
