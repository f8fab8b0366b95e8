"""The working directory of one attempt at an item with a bundle.

It is a copy of the cached bundle and of what its setup made, so a program may write, delete and install anywhere in it.
What would be slow to copy is shared by hard links, in directories of the attempt's own. Installers replace a file
instead of writing into it, so they change no other copy. Paths in a virtual environment are rewritten to the copy, so
that a project which is installed as editable is the attempt's own code.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import re
import shutil
import stat
import sys
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ringraft.bundles.bundle import ENVIRONMENT_MARKERS

COPIED_BYTES_MAX: Final = 64 << 20
"""Files created by a setup are copied for each attempt, smallest first, up to this total size."""
COPIED_ENTRIES_MAX: Final = 1000
"""A directory created by a setup is shared if it has more entries than this."""
LINKED_ENTRIES_MAX: Final = 20_000
"""A larger directory that is no virtual environment, such as a data set, is shared by one symbolic link."""
BYTECODE: Final = "__pycache__"
"""In a shared virtual environment all attempts use the same, or each would compile PyTorch again."""
NAMES_PATHS: Final = re.compile(r"(/bin/[^/]+|/site-packages/[^/]+|/direct_url\.json|/pyvenv\.cfg)$")
"""The files in which installers record the path of an environment or a project."""
NAMES_PATHS_BYTES_MAX: Final = 256 << 10
SMALL_ENTRIES_MAX: Final = 32
SMALL_BYTES_MAX: Final = 256 << 10
"""A bundle or a file within these limits is copied in about a millisecond."""
FICLONE: Final = 0x40049409
"""The ioctl for a copy-on-write copy (btrfs, XFS, ZFS). ``fcntl.FICLONE`` exists only from Python 3.12."""


@dataclass(frozen=True, slots=True)
class Prepared:
    """A bundle in the cache, after its setup."""

    directory: Path
    shared: Collection[str]
    """The relative paths of the files and directories that are not copied."""
    size_bytes: int
    is_small: bool = False
    """True if copying it is quick enough for the event loop."""
    linked: Collection[str] = ()
    """The shared directories that are one symbolic link."""
    relocated: Collection[str] = ()
    """The files that are always copied, with ``directory`` replaced in their text."""
    made: Collection[str] = ()
    """The topmost paths that the setup created."""
    modified_ns: int = 0
    """No shared file was modified later than this."""


def list_tree(directory: Path) -> dict[str, os.stat_result]:
    """Everything below ``directory`` by relative path. Links are not followed. Raises OSError."""
    tree: dict[str, os.stat_result] = {}
    pending = [""]
    while pending:
        prefix = pending.pop()
        with os.scandir(directory / prefix) as entries:
            for entry in entries:
                tree[prefix + entry.name] = entry.stat(follow_symlinks=False)
                if entry.is_dir(follow_symlinks=False):
                    pending.append(f"{prefix}{entry.name}/")
    return tree


def survey(directory: Path, unpacked: Collection[str]) -> Prepared:
    """Decide which paths attempts share. Call it as the program's user.

    ``unpacked`` are the bundle's own paths, which are always copied.
    """
    tree = list_tree(directory)
    by_top: dict[str, list[str]] = {}
    for name in tree.keys() - unpacked:
        top = name
        while (parent := top.rpartition("/")[0]) and parent not in unpacked:
            top = parent
        by_top.setdefault(top, []).append(name)
    shared, linked, relocated, copied = set(), set(), set(), list[tuple[int, str]]()
    for top, names in by_top.items():
        files = {name: tree[name] for name in names if stat.S_ISREG(tree[name].st_mode)}
        is_environment = any(name.rpartition("/")[2] in ENVIRONMENT_MARKERS for name in names)
        relocated |= {name for name, found in files.items() if is_environment and _may_name_paths(name, found)}
        if len(names) <= COPIED_ENTRIES_MAX:
            copied += [(found.st_size, name) for name, found in files.items() if name not in relocated]
            continue
        shared.add(top)
        if is_environment:
            _seal_environment(directory, {name: found for name, found in files.items() if name not in relocated})
        elif len(names) > LINKED_ENTRIES_MAX:
            linked.add(top)
    copied_bytes = 0
    for size, name in sorted(copied):
        if (copied_bytes := copied_bytes + size) > COPIED_BYTES_MAX:
            shared.add(name)
            os.chmod(directory / name, tree[name].st_mode & 0o555)
    size_bytes = sum(found.st_size for found in tree.values())
    is_small = len(tree) <= SMALL_ENTRIES_MAX and size_bytes <= SMALL_BYTES_MAX
    modified_ns = max((found.st_mtime_ns for found in tree.values()), default=0)
    return Prepared(directory, shared, size_bytes, is_small, linked, relocated, set(by_top), modified_ns)


def _may_name_paths(name: str, found: os.stat_result) -> bool:
    return found.st_size <= NAMES_PATHS_BYTES_MAX and NAMES_PATHS.search(name) is not None


def _seal_environment(directory: Path, files: Mapping[str, os.stat_result]) -> None:
    for parent in {name.rpartition("/")[0] for name in files if name.endswith(".py")}:
        with contextlib.suppress(OSError):
            os.mkdir(directory / parent / BYTECODE)
    for name, found in files.items():
        if found.st_nlink == 1:  # Any other is also in an installer's cache, which is not ours to change.
            with contextlib.suppress(OSError):
                os.chmod(f"{directory}/{name}", found.st_mode & 0o555)


def changed_file(prepared: Prepared) -> str | None:
    """A shared file that a program has written into, or None. Root can, although the file is read-only."""
    pending = [f"{prepared.directory}/{name}" for name in prepared.shared if name not in prepared.linked]
    while pending:
        try:
            found = os.lstat(path := pending.pop())
            if stat.S_ISDIR(found.st_mode):
                pending += [f"{path}/{name}" for name in os.listdir(path) if name != BYTECODE]
        except OSError:
            return os.path.relpath(path, prepared.directory)
        if stat.S_ISREG(found.st_mode) and found.st_mtime_ns > prepared.modified_ns:
            return os.path.relpath(path, prepared.directory)
    return None


def populate(workdir: Path, prepared: Prepared, only: Iterable[str] | None = None) -> None:
    """Fill ``workdir`` from a prepared bundle, or with ``only`` these paths. Call it as the program's user.

    Files that are there already stay.
    """
    copier = _Copier(str(prepared.directory), str(workdir), prepared)
    if only is None:
        copier.fill("")
        return
    by_parent: dict[str, set[str]] = {}
    for name in only:
        by_parent.setdefault(name[: name.rfind("/") + 1], set()).add(name)
    for prefix, names in by_parent.items():
        os.makedirs(workdir / prefix, exist_ok=True)
        copier.fill(prefix, names)


@dataclass(frozen=True, slots=True)
class _Copier:
    source: str
    target: str
    prepared: Prepared

    def fill(self, top: str, only: Collection[str] | None = None) -> None:
        pending = [(top, False)]
        while pending:
            prefix, is_in_shared = pending.pop()
            with os.scandir(f"{self.source}/{prefix}") as entries:
                for entry in entries:
                    name = prefix + entry.name
                    if only is None or prefix != top or name in only:
                        is_shared = is_in_shared or name in self.prepared.shared
                        if self._add(entry, name, is_shared=is_shared):
                            pending.append((f"{name}/", is_shared))

    def _add(self, entry: os.DirEntry[str], name: str, *, is_shared: bool) -> bool:
        """Returns whether it is a directory that has to be filled."""
        target = f"{self.target}/{name}"
        try:
            if entry.is_symlink():
                link = os.readlink(entry)
                is_inside = f"{link}/".startswith(f"{self.source}/")
                os.symlink(self.target + link[len(self.source) :] if is_inside else link, target)
            elif entry.is_dir():
                if not (is_shared and (entry.name == BYTECODE or name in self.prepared.linked)):
                    os.mkdir(target)
                    return True
                os.symlink(entry.path, target)
            elif entry.is_file():
                self._add_file(entry, name, target, is_shared=is_shared)
        except FileExistsError:
            return entry.is_dir(follow_symlinks=False) and stat.S_ISDIR(os.lstat(target).st_mode)
        return False

    def _add_file(self, entry: os.DirEntry[str], name: str, target: str, *, is_shared: bool) -> None:
        is_relocated = name in self.prepared.relocated
        if is_shared and not is_relocated:
            try:
                os.link(entry.path, target)
            except OSError:  # Another file system, or one without hard links.
                os.symlink(entry.path, target)
            return
        info = entry.stat()
        if is_relocated and b"\0" not in (text := Path(entry).read_bytes()):
            with open(target, "xb") as file:
                file.write(self._relocated(text))
                os.fchmod(file.fileno(), info.st_mode & 0o777)
        else:
            copy_file(entry.path, target, info.st_mode & 0o777)
        os.utime(target, ns=(info.st_atime_ns, info.st_mtime_ns))  # The make tool compares mtimes.

    def _relocated(self, text: bytes) -> bytes:
        for form in (os.path.realpath, str):
            text = text.replace(os.fsencode(form(self.source)), os.fsencode(form(self.target)))
        return text


def copy_file(source: Path | str, target: Path | str, mode: int) -> None:
    """Copy a file to a new one. A large file becomes a copy-on-write clone if the file system supports that."""
    with open(source, "rb") as original, open(target, "xb") as copy:
        if os.fstat(original.fileno()).st_size <= SMALL_BYTES_MAX:
            copy.write(original.read())
        elif sys.platform != "linux":
            shutil.copyfile(source, target)
        else:
            try:
                fcntl.ioctl(copy, FICLONE, original.fileno())
            except OSError:
                shutil.copyfile(source, target)
        os.fchmod(copy.fileno(), mode)
