"""The files of an item: what it needs is brought before it runs, what it made is where it outlives this node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Protocol

from ringraft.base.endings import ERROR_CHARS_MAX
from ringraft.data.files import Files
from ringraft.data.store import SHA256, StoreError
from ringraft.data.transfer import NotCarried
from ringraft.worker.artifacts import BadArtifacts, Sources, find_artifacts
from ringraft.worker.output import mark
from ringraft.worker.workdir import copy_file

PROGRESS_FILES_MAX: Final = 8
BROUGHT_AT_ONCE: Final = 4
"""Files of one item that are fetched at once; a training names hundreds of small ones."""
AGAIN_S: Final = 1.0
NAMES_TOLD: Final = 5
LEARNED_FROM: Final = frozenset({"selfplay"})
"""Work whose files are brought to a trainer as they are finished."""


class Carrier(Protocol):
    """What brings files from and to other nodes (``ringraft.data.transfer.Courier``)."""

    async def fetch(self, sha256: str) -> None: ...

    async def deliver(self, sha256: str, *, is_learned_from: bool = False) -> Sequence[str]: ...


@dataclass(frozen=True, slots=True)
class Kept:
    """The artifacts of an attempt in this node's store."""

    artifacts: Any
    """The item's list."""
    files: tuple[str, ...] = ()
    """What has to be on other nodes before the item is completed."""


class Cargo:
    """The store of this node with its way to the others; without a carrier what is here has to do."""

    def __init__(self, files: Files, carrier: Carrier | None = None, *, wait_s: float = 0.0) -> None:
        """``wait_s``: how long an item waits for files that nobody can give it yet."""
        self.files = files
        self._carrier = carrier
        self._wait_s = wait_s

    @property
    def root(self) -> Path:
        """Where the store lies, for the item's process."""
        return self.files.store.root

    async def bring(self, names: Iterable[str], tell: Callable[[str], None]) -> dict[str, str]:
        """Have these files here; those that cannot be had within ``wait_s``, and why. ``tell`` is told of a wait."""
        if self._carrier is None:
            return {}
        ends_s = asyncio.get_running_loop().time() + self._wait_s
        missing = await self._fetch(names)
        if missing and self._wait_s:
            some, more = list(missing)[:NAMES_TOLD], len(missing) - NAMES_TOLD
            told = ", ".join(some) + (f" and {more} more" if more > 0 else "")
            tell(f"waits up to {self._wait_s:g} s for what nobody can give: {told}")
        while missing and asyncio.get_running_loop().time() < ends_s:
            await asyncio.sleep(AGAIN_S)
            missing = await self._fetch(missing)
        return missing

    async def _fetch(self, names: Iterable[str]) -> dict[str, str]:
        carrier, turns, missing = self._carrier, asyncio.Semaphore(BROUGHT_AT_ONCE), {}
        assert carrier is not None

        async def fetch(name: str) -> None:
            async with turns:
                try:
                    await carrier.fetch(name)
                except (NotCarried, StoreError) as fault:
                    missing[name] = str(fault)

        async with asyncio.TaskGroup() as group:
            for name in names:
                group.create_task(fetch(name))
        return missing

    async def stage(self, names: Iterable[str], directory: Path) -> dict[str, Path]:
        """Copy the files that are here to ``directory/<sha256>/<original name>``. Raises StoreError, OSError.

        A link would let a program that runs as root, or as the worker's user, change the store's copy.
        """
        staged = {sha256: await asyncio.to_thread(self._stage, sha256, directory) for sha256 in names}
        return {sha256: path for sha256, path in staged.items() if path is not None}

    def _stage(self, sha256: str, directory: Path) -> Path | None:
        store = self.files.store
        if not store.has(sha256):
            return None
        name = store.name(sha256)
        path = directory / sha256 / (sha256 if name is None else name.text)
        store.check_room(store.size(sha256), f"the copy of the input {path.name}")
        directory.parent.mkdir(mode=0o700, exist_ok=True)
        path.parent.mkdir(parents=True)
        copy_file(store.path(sha256), path, 0o444)
        path.parent.chmod(0o555)
        return path

    async def send(self, names: Sequence[str], *, is_learned_from: bool = False) -> None:
        """Have these files at other nodes too. Raises NotCarried, StoreError."""
        if self._carrier is None:
            return
        for first in range(0, len(names), BROUGHT_AT_ONCE):
            some = names[first : first + BROUGHT_AT_ONCE]
            sent = (self._carrier.deliver(name, is_learned_from=is_learned_from) for name in some)
            for outcome in await asyncio.gather(*sent, return_exceptions=True):
                if isinstance(outcome, BaseException):
                    raise outcome

    async def keep(self, listed: Any, sources: Sources, tell: Callable[[str], None]) -> Kept:
        """Put the listed and the collected artifacts into this node's store. Raises StoreError, naming the file."""
        if not isinstance(listed, list):
            if not sources.collect:
                return Kept(listed)
            if listed is not None:
                raise BadArtifacts("artifacts in the result is not a list; list the files, or leave it out")
        found = await asyncio.to_thread(find_artifacts, listed or [], sources)
        for note in found.notes:
            tell(note)
        entries, files = [], []
        for artifact in found.artifacts:
            entry = artifact.entry
            if artifact.path is not None:
                try:
                    stored = await self.files.keep(artifact.path, sources.uid)
                except StoreError as error:
                    raise StoreError(f"{entry['name']}: {error}") from error
                if not sources.collect and artifact.path.is_relative_to(sources.output):
                    await self.files.on_disk(mark, artifact.path)
                entry = entry | {"sha256": stored.sha256, "bytes": stored.size_bytes}
            sha256 = entry.get("sha256") if isinstance(entry, dict) else None
            if isinstance(sha256, str) and SHA256.match(sha256) and await self.files.has(sha256):
                files.append(sha256)
            entries.append(entry)
        return Kept(entries, tuple(dict.fromkeys(files)))


def failure_of(error: Exception) -> dict[str, Any]:
    """The report of an attempt whose artifacts were not stored."""
    message = f"an artifact cannot be kept: {error}"[:ERROR_CHARS_MAX]
    return {"error": message, "retryable": not isinstance(error, BadArtifacts)}


def named_files(progress: Any) -> list[str]:
    """The files that a report of progress names in ``files``, such as a checkpoint."""
    named = progress.get("files") if isinstance(progress, dict) else None
    if not isinstance(named, list):
        return []
    return [name for name in named[:PROGRESS_FILES_MAX] if isinstance(name, str) and SHA256.match(name)]
