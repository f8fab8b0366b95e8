"""Keeps what a job leaves outside its output directory: in its working directory, and in its checkpoint directory.

Once the program has ended, each such file gets a symbolic link in the output directory. From there on it is stored,
resumed and downloaded like any other output.

A file of the working directory counts if it is new or has changed since the program started. Ignore files do not
decide, because they usually list the checkpoints. What is left out is named (``base/not_kept.py``).
"""

from __future__ import annotations

import contextlib
import filecmp
import os
import stat
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from ringraft.base import not_kept
from ringraft.base.bundle import ENVIRONMENT_MARKERS
from ringraft.base.byte_sizes import format_bytes
from ringraft.base.credential_files import is_credential
from ringraft.base.filenames import FileName, safe_name
from ringraft.base.not_kept import NotKept
from ringraft.data.store import CHUNK_BYTES, Store, StoreError
from ringraft.worker.files.artifacts import Sources
from ringraft.worker.files.scratch import has_entries, in_thread
from ringraft.worker.files.workdir import BYTECODE, SMALL_ENTRIES_MAX
from ringraft.worker.machine.user import User, acting_as

WORKDIR_BYTES_MAX: Final = 10 << 30
WORKDIR_FILES_MAX: Final = 10_000
"""The newest files are kept first: a data set is usually unpacked before a model is saved."""
CHECKPOINT_FILES_MAX: Final = 50_000
"""Together with the working directory's, they leave room for the output's own within ``artifacts.FILES_MAX``."""
CHECKPOINT_PREFIX: Final = "checkpoint/"
CLASH_PREFIX: Final = "workdir/"
"""For a file whose name the output directory has, with other content."""
CACHES: Final = frozenset(
    {".cache", ".git", ".ipynb_checkpoints", ".mypy_cache", ".npm", ".nv", ".pytest_cache", ".ruff_cache", ".triton"}
)
CACHE_MARKER: Final = "CACHEDIR.TAG"
PACKAGES: Final = frozenset({"node_modules", "site-packages", "dist-packages"})
SECRET_BYTES_MIN: Final = 12
"""A shorter value may be in a model by chance."""
ROWS_SHOWN: Final = 10
ROWS_STORED: Final = 10_000
NAME_CHARS_MAX: Final = 200

CACHE: Final = "it is a cache"
ENVIRONMENT: Final = "it has installed packages"
CREDENTIAL: Final = "it looks like a credential"
HAS_SECRET: Final = "it has the value of a secret; leave that out, or write the file to {out}, which all readers see"


class Stamp(NamedTuple):
    """What tells that a file has changed. The change time does not, because other attempts link to shared files."""

    file_type: int
    size_bytes: int = 0
    modified_ns: int = 0
    inode: int = 0


Survey = Mapping[str, Stamp]
"""The entries below a directory, by relative path. A directory's ends with a slash."""
DIRECTORY: Final = Stamp(stat.S_IFDIR)


def survey(workdir: Path) -> Survey:
    """List a working directory, without the content of caches and environments. Blocks on the disk."""
    return dict(_walk(workdir, enters_all=False))


def _walk(top: Path, *, enters_all: bool) -> Iterator[tuple[str, Stamp]]:
    """Links are not followed, and a directory that cannot be read counts as empty."""
    pending = [""]
    while pending:
        prefix = pending.pop()
        with contextlib.suppress(OSError), os.scandir(f"{top}/{prefix}") as entries:
            for entry in entries:
                name = prefix + entry.name
                if not entry.is_dir(follow_symlinks=False):
                    status = entry.stat(follow_symlinks=False)
                    yield name, Stamp(stat.S_IFMT(status.st_mode), status.st_size, status.st_mtime_ns, status.st_ino)
                elif enters_all or entry.name != BYTECODE:
                    yield f"{name}/", DIRECTORY
                    if enters_all or _why_skipped(entry.path) is None:
                        pending.append(f"{name}/")


def _why_skipped(directory: str) -> str | None:
    name = os.path.basename(directory)
    if name in PACKAGES or any(os.path.lexists(f"{directory}/{marker}") for marker in ENVIRONMENT_MARKERS):
        return ENVIRONMENT
    return CACHE if name in CACHES or os.path.lexists(f"{directory}/{CACHE_MARKER}") else None


@dataclass(slots=True)
class LeftFiles:
    """The files that one attempt's program has left outside its output directory."""

    sources: Sources
    user: User | None
    before: Survey | None
    """The working directory as the program got it. None if it is a warm process's, which outlasts the item."""
    secrets: Collection[str]
    file_bytes_max: int
    list_borrowed: Callable[[], Collection[str]] = tuple
    """Returns the names in the checkpoint directory that another rank of the gang keeps."""
    not_kept: list[NotKept] = field(default_factory=list)
    _is_linked: bool = False

    async def exist(self) -> bool:
        """Whether the program has left anything. That takes no thread if it got few files."""
        if self.sources.checkpoint is not None and has_entries(self.sources.checkpoint):
            return True
        if self.before is not None and len(self.before) > SMALL_ENTRIES_MAX:
            return await in_thread(self._has_changed_workdir)
        return self._has_changed_workdir()

    def _has_changed_workdir(self) -> bool:
        return next(self._changes(), None) is not None

    def _changes(self) -> Iterator[tuple[str, Stamp]]:
        if self.before is not None:
            for name, stamp in _walk(self.sources.workdir, enters_all=False):
                if self.before.get(name) != stamp:
                    yield name, stamp

    async def add_to_output(self, listed: Any, *, with_checkpoint: bool) -> None:
        """Link the files into the output directory, once. Those that the result has ``listed`` are stored anyway."""
        if not self._is_linked and await self.exist():
            self._is_linked = True
            try:
                await in_thread(partial(self._link_all, listed, with_checkpoint=with_checkpoint))
            except OSError as error:
                self.not_kept.append(NotKept("./", 0, f"it was not read to its end: {error}"))

    def _link_all(self, listed: Any, *, with_checkpoint: bool) -> None:
        workdir, checkpoint = self.sources.workdir, self.sources.checkpoint
        with acting_as(self.user):
            listed_paths = _listed_paths(listed, workdir)
            if with_checkpoint and checkpoint is not None:
                borrowed = self.list_borrowed()
                files = {name: stamp for name, stamp in _walk(checkpoint, enters_all=True) if name not in borrowed}
                for name in self._choose(checkpoint, files, listed_paths, is_workdir=False):
                    self._link(checkpoint / name, CHECKPOINT_PREFIX + name)
            files = dict(self._changes())
            self._note_skipped_directories(files)
            for name in self._choose(workdir, files, listed_paths, is_workdir=True):
                self._link(workdir / name, name)

    def _note_skipped_directories(self, changes: Survey) -> None:
        for name, stamp in changes.items():
            path = self.sources.workdir / name
            if stamp == DIRECTORY and (reason := _why_skipped(str(path))):
                size_bytes = sum(inside.size_bytes for _, inside in _walk(path, enters_all=True))
                self.not_kept.append(NotKept(name, size_bytes, reason))

    def _choose(self, top: Path, files: Survey, listed_paths: Collection[Path], *, is_workdir: bool) -> list[str]:
        """Return the names of the files to keep, and of the links to them, such as ``best.pt``. Note the others."""
        prefix, files_max = ("", WORKDIR_FILES_MAX) if is_workdir else (CHECKPOINT_PREFIX, CHECKPOINT_FILES_MAX)
        chosen: list[str] = []
        chosen_bytes, real_top = 0, Path(os.path.realpath(top))
        for name, stamp in sorted(files.items(), key=lambda file: -file[1].modified_ns):
            if stamp.file_type != stat.S_IFREG or any(map((real_top / name).is_relative_to, listed_paths)):
                continue
            if len(chosen) == files_max:
                reason: str | None = f"only the newest {files_max:,} files are kept; write it to {{out}}"
            elif is_workdir and chosen_bytes + stamp.size_bytes > WORKDIR_BYTES_MAX:
                reason = f"only the newest {format_bytes(WORKDIR_BYTES_MAX)} are kept; write it to {{out}}"
            else:
                reason = self._why_unstorable(top / name, stamp) or (self._why_private(name) if is_workdir else None)
            if reason is None:
                chosen.append(name)
                chosen_bytes += stamp.size_bytes
            else:
                self.not_kept.append(NotKept(prefix + name, stamp.size_bytes, reason))
        targets = {str(real_top / name) for name in chosen}
        links = [name for name, stamp in files.items() if stamp.file_type == stat.S_IFLNK]
        return chosen + [name for name in links if os.path.realpath(top / name) in targets][:files_max]

    def _why_unstorable(self, path: Path, stamp: Stamp) -> str | None:
        if stamp.size_bytes > self.file_bytes_max:
            return f"a file may have {format_bytes(self.file_bytes_max)} (data.file_bytes_max)"
        try:
            with path.open("rb") as file:
                owner = os.fstat(file.fileno()).st_uid
        except OSError as error:
            return f"it cannot be read: {error.strerror}"
        return None if self.sources.uid in (None, owner) else "it belongs to another user"

    def _why_private(self, name: str) -> str | None:
        if is_credential(self.sources.workdir, name):
            return CREDENTIAL
        values = [value for value in map(os.fsencode, self.secrets) if len(value) >= SECRET_BYTES_MIN]
        return HAS_SECRET if values and _contains(self.sources.workdir / name, values) else None

    def _link(self, target: Path, name: str) -> None:
        """A program's own copy or link under the same name takes the place of this one."""
        for link_name in (name, CLASH_PREFIX + name):
            link = self.sources.output / link_name
            try:
                if link.is_file() and (link.samefile(target) or filecmp.cmp(link, target, shallow=False)):
                    return
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(target.absolute())
                return
            except OSError as error:
                reason = f"it cannot be added to {{out}}: {error.strerror}"
        self.not_kept.append(NotKept(name, target.stat().st_size, reason))


def _listed_paths(listed: Any, workdir: Path) -> list[Path]:
    entries = listed if isinstance(listed, list) else []
    paths = (entry.get("path") if isinstance(entry, dict) else entry for entry in entries)
    existing = (path for path in paths if isinstance(path, str) and path and os.path.exists(workdir / path))
    return [Path(os.path.realpath(workdir / path)) for path in existing]


def _contains(path: Path, values: Collection[bytes]) -> bool:
    overlap_bytes, data = max(map(len, values)), b""
    with path.open("rb") as file:
        while chunk := file.read(CHUNK_BYTES):
            data = data[-overlap_bytes:] + chunk
            if any(value in data for value in values):
                return True
    return False


def store_list(rows: Sequence[NotKept], store: Store, redact: Callable[[str], str]) -> dict[str, Any]:
    """Store the list of what is not kept, and return its entry among the artifacts. Blocks on the disk."""
    rows = [
        NotKept(redact("/".join(map(safe_name, name.split("/")))), size_bytes, redact(reason))
        for name, size_bytes, reason in rows
    ]
    shown = [row._replace(name=row.name[-NAME_CHARS_MAX:]).as_json() for row in summarize(rows, ROWS_SHOWN)]
    entry: dict[str, Any] = {"name": not_kept.FILE_NAME, not_kept.FIELD: shown}
    text = "".join(f"{row.text}\n" for row in summarize(rows, ROWS_STORED)).encode(errors="replace")
    with contextlib.suppress(StoreError, OSError):  # A full disk may be the very reason for the list.
        name = not_kept.FILE_NAME
        stored = store.put([text], len(text), name, FileName.of(name), may_use_reserve=True)
        entry |= {"sha256": stored.sha256, "bytes": stored.size_bytes}
    return entry


def summarize(rows: Sequence[NotKept], count_max: int) -> list[NotKept]:
    """Return the largest rows, and one for all others that have the same reason."""
    ordered = sorted(rows, key=lambda row: -row.size_bytes)
    counts, sizes = Counter[str](), Counter[str]()
    for row in ordered[count_max:]:
        counts[row.reason] += 1
        sizes[row.reason] += row.size_bytes
    others = [NotKept(f"{count:,} more", sizes[reason], reason) for reason, count in counts.most_common(ROWS_SHOWN)]
    return ordered[:count_max] + others
