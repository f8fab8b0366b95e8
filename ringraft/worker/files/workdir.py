"""The working directory of one attempt at an item with a bundle.

It is a copy of the cached bundle, so a program may write anywhere in it. Only the parts that would be slow to copy are
shared by symbolic links: virtual environments, and large files and directories that the setup created.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import stat
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Final

COPIED_BYTES_MAX: Final = 64 << 20
"""Files created by a setup are copied for each attempt, smallest first, up to this total size."""
COPIED_ENTRIES_MAX: Final = 1000
"""A directory created by a setup is shared if it has more entries than this."""
SMALL_ENTRIES_MAX: Final = 32
SMALL_BYTES_MAX: Final = 256 << 10
"""A bundle or a file within these limits is copied in about a millisecond."""
FICLONE: Final = 0x40049409
"""The ioctl for a copy-on-write copy (btrfs, XFS, ZFS). ``fcntl.FICLONE`` exists only from Python 3.12."""


@dataclass(frozen=True, slots=True)
class Prepared:
    """A bundle in the cache, after its setup."""

    directory: Path
    shared: tuple[str, ...]
    """The relative paths that are linked instead of copied."""
    size_bytes: int
    is_small: bool = False
    """True if copying it is quick enough for the event loop."""


def list_tree(directory: Path) -> dict[str, os.stat_result]:
    """Everything below ``directory`` by relative path. Links are not followed. Raises OSError."""
    found: dict[str, os.stat_result] = {}
    pending = [""]
    while pending:
        prefix = pending.pop()
        with os.scandir(directory / prefix) as entries:
            for entry in entries:
                found[prefix + entry.name] = entry.stat(follow_symlinks=False)
                if entry.is_dir(follow_symlinks=False):
                    pending.append(f"{prefix}{entry.name}/")
    return found


def choose_shared(directory: Path, unpacked: Collection[str], markers: Collection[str]) -> Prepared:
    """Decide which paths attempts share.

    ``unpacked`` are the bundle's own paths, which are always copied. A directory that contains one of ``markers`` is a
    virtual environment.
    """
    tree = list_tree(directory)
    made = {name: found for name, found in tree.items() if name not in unpacked}
    by_top: dict[str, list[str]] = {}
    for name in made:
        top = name
        while (parent := top.rpartition("/")[0]) in made:
            top = parent
        by_top.setdefault(top, []).append(name)
    shared, files = [], []
    for top, names in by_top.items():
        if len(names) > COPIED_ENTRIES_MAX or any(f"{top}/{marker}" in made for marker in markers):
            shared.append(top)
        else:
            files += [(made[name].st_size, name) for name in names if stat.S_ISREG(made[name].st_mode)]
    copied_bytes = 0
    for size, name in sorted(files):
        copied_bytes += size
        if copied_bytes > COPIED_BYTES_MAX:
            shared.append(name)
    size_bytes = sum(found.st_size for found in tree.values())
    is_small = len(tree) <= SMALL_ENTRIES_MAX and size_bytes <= SMALL_BYTES_MAX
    return Prepared(directory, tuple(sorted(shared)), size_bytes, is_small)


def populate(workdir: Path, directory: Path, shared: Collection[str]) -> None:
    """Fill the empty ``workdir`` from a prepared bundle. Call it as the program's user."""
    pending = [""]
    while pending:
        prefix = pending.pop()
        with os.scandir(directory / prefix) as entries:
            for entry in entries:
                name, found = prefix + entry.name, entry.stat(follow_symlinks=False)
                if entry.is_symlink():
                    (workdir / name).symlink_to(os.readlink(entry))
                elif name in shared:
                    if entry.is_file():
                        os.chmod(entry, found.st_mode & 0o555)
                    (workdir / name).symlink_to(entry.path)
                elif entry.is_dir():
                    (workdir / name).mkdir()
                    pending.append(f"{name}/")
                elif entry.is_file():
                    copy_file(entry.path, target := f"{workdir}/{name}", found.st_mode & 0o777)
                    os.utime(target, ns=(found.st_atime_ns, found.st_mtime_ns))  # The make tool compares mtimes.


def copy_file(source: Path | str, target: Path | str, mode: int) -> None:
    """Copy a file to a new one. A large file becomes a copy-on-write clone if the file system supports that."""
    with open(source, "rb") as original, open(target, "xb") as copy:
        if os.fstat(original.fileno()).st_size <= SMALL_BYTES_MAX:
            copy.write(original.read())
        else:
            try:
                fcntl.ioctl(copy, FICLONE, original.fileno())
            except OSError:
                shutil.copyfile(source, target)
        os.fchmod(copy.fileno(), mode)
