"""The option ``--files`` of ``ringraft backup``: copies the files that a backup's state refers to."""

from __future__ import annotations

import asyncio
import secrets
import socket
from collections import Counter
from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ringraft.cli.files.check import in_parallel
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import count_bar, echo_err, plural
from ringraft.cli.support.sizes import size
from ringraft.client import ApiError, Client, ClientError
from ringraft.client.admin import BACKUP_LOCK_PREFIX, BACKUP_LOCK_S
from ringraft.client.errors import TransferError
from ringraft.client.lock import Lock
from ringraft.client.transfer import get_file
from ringraft.duties.file_references import CHECKPOINT, KINDS, Reference, lacking, references
from ringraft.rescue.file_copies import FileCopies
from ringraft.rescue.restore import machine_of
from ringraft.state.tables import Tables

REFERENCES_SHOWN: Final = 10
LOCK_WAIT_S: Final = 3.0
KIND_NAMES: Final = {
    "checkpoint": "checkpoints", "state": "trainers' states", "bundle": "games' code", "best_model": "models",
    "input": "inputs", "pin": "pinned files", "model": "models", "games": "games", "artifact": "artifacts",
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class ReferencedFiles:
    """The files that a backup refers to."""

    tables: Tables
    files: Sequence[str]
    """All of them, in the order in which to copy them."""
    certain: Counter[str]
    """By kind: the number of those that are certainly files."""

    @classmethod
    async def of(cls, backup: Path) -> ReferencedFiles:
        """Raises BackupDamaged, RescueRefused."""
        return await cls.by((await asyncio.to_thread(machine_of, backup, for_files=True)).tables)

    @classmethod
    async def by(cls, tables: Tables) -> ReferencedFiles:
        ranks: dict[str, int] = {}
        async for one in references(tables):
            rank = KINDS.index(one.kind)
            ranks.update((sha256, min(rank, ranks.get(sha256, rank))) for sha256 in one.files)
        certain = Counter(KINDS[rank] for rank in sorted(ranks.values()) if KINDS[rank] in KIND_NAMES)
        return cls(tables, sorted(ranks, key=ranks.__getitem__), certain)

    async def view(self, present: Collection[str], directory: Path) -> dict[str, Any]:
        """The JSON of a ``directory`` that has the files in ``present``."""
        missing = await lacking(self.tables, lambda sha256: sha256 not in present)
        return {"directory": str(directory), "count": len(present), "missing": [_row(one) for one in missing]}

    def json(self, view: dict[str, Any] | None) -> dict[str, Any]:
        """``files`` is null if the command did not handle files."""
        return {"refers_to": dict(self.certain), "files": view}

    def described(self) -> str:
        """Such as ``23 files (models, games)``."""
        kinds = ", ".join(dict.fromkeys(KIND_NAMES[kind] for kind in self.certain))
        return f"{plural(self.certain.total(), 'file')} ({kinds})" if kinds else "no files"


def _row(one: Reference) -> dict[str, Any]:
    return {"kind": one.kind, "by": one.by, "count": len(one.files), "files": list(one.files)}


@asynccontextmanager
async def keeping_files(client: Client) -> AsyncIterator[None]:
    """Keep the files of runs that are deleted meanwhile. A backup also works without this, as without a leader."""
    lock = Lock(client, BACKUP_LOCK_PREFIX + secrets.token_hex(4), holder=socket.gethostname(), ttl_s=BACKUP_LOCK_S)
    stack = AsyncExitStack()
    with suppress(ClientError, TimeoutError):
        await asyncio.wait_for(stack.enter_async_context(lock), LOCK_WAIT_S)
    try:
        yield
    finally:
        with suppress(ClientError, TimeoutError):
            await asyncio.wait_for(stack.aclose(), LOCK_WAIT_S)


async def download(client: Client, wanted: ReferencedFiles, copies: FileCopies) -> dict[str, Any]:
    """Download the files that ``copies`` lacks, and return the JSON. Raises ClientError, OSError."""
    present: set[str] = set()
    counts: Counter[str] = Counter()

    async def copy(left: Iterator[str]) -> None:
        for sha256 in left:
            if await asyncio.to_thread(copies.has, sha256):
                present.add(sha256)
            elif (path := await _get(client, sha256, await asyncio.to_thread(copies.incoming, sha256))) is not None:
                size_bytes = await asyncio.to_thread(copies.add, sha256, path)
                counts.update(new=1, new_bytes=size_bytes)
                present.add(sha256)
            counts["done"] += 1
            progress(counts["done"], len(wanted.files))

    with count_bar("copying files") as progress:
        await in_parallel(copy, wanted.files)
    await asyncio.to_thread(copies.finish)
    view = await wanted.view(present, copies.root)
    return view | {"new": counts["new"], "new_bytes": counts["new_bytes"], "pruned": 0}


async def _get(client: Client, sha256: str, to: Path) -> Path | None:
    """None if no node has an intact copy."""
    try:
        return await get_file(client, sha256, to)
    except TransferError as error:
        echo_err(f"warning: {error}")
    except ApiError as error:
        if error.status != 404:
            raise
    return None


def is_complete(view: dict[str, Any]) -> bool:
    """Checkpoints do not count: a running item replaces its checkpoint all the time, and can start without one."""
    return all(one["kind"] == CHECKPOINT for one in view["missing"])


async def verify(wanted: ReferencedFiles, directory: Path) -> tuple[dict[str, Any], set[str]]:
    """Read the backup's files. Returns the JSON and the intact files. Raises RescueRefused, OSError."""
    with count_bar("verifying files") as progress:
        intact = await asyncio.to_thread(FileCopies(directory).intact, wanted.files, progress)
    return await wanted.view(intact, directory), intact


class Restore:
    """Copies a backup's files from ``directory``, if one is given. ``view`` is then the JSON. Raises RescueRefused."""

    def __init__(self, wanted: ReferencedFiles, directory: Path | None, *, may_link: bool) -> None:
        self.wanted = wanted
        self.view: dict[str, Any] | None = None
        self._copies = None if directory is None else FileCopies(directory)
        self._may_link = may_link

    def copy_to(self, root: Path) -> None:
        if self._copies is not None:
            with count_bar("restoring files") as progress:
                copied = self._copies.copy_to(root, self.wanted.files, progress, may_link=self._may_link)
            self.view = asyncio.run(self.wanted.view(copied, self._copies.root))


def say_created(wanted: ReferencedFiles, view: dict[str, Any] | None) -> None:
    if view is None:
        if wanted.certain:
            echo_err(f"warning: this backup leaves out the {wanted.described()} that the state refers to")
            echo_err("  unless the cluster has an object store, add --files DIR to copy them")
        return
    pruned = f"; {view['pruned']} others were deleted" if view["pruned"] else ""
    new = f"{view['new']} new ({size(view['new_bytes'])})"
    echo_err(f"{view['directory']}: {plural(view['count'], 'file')}, {new}, verified{pruned}")
    say_missing(view, "not in the backup, because no node has it")


def fail_if_incomplete(view: dict[str, Any], message: str) -> None:
    """Name the files that the directory lacks. Raises CommandFailed."""
    say_missing(view, f"missing or damaged in {view['directory']}")
    if not is_complete(view):
        raise CommandFailed(ExitCode.ERROR, message)


def say_missing(view: dict[str, Any], where: str) -> None:
    """Name what refers to the files that a copy lacks."""
    for one in view["missing"][:REFERENCES_SHOWN]:
        more = f" and {one['count'] - 1} more" if one["count"] > 1 else ""
        echo_err(f"warning: {one['by']} is {where}: {one['files'][0]}{more}")
    if (others := len(view["missing"]) - REFERENCES_SHOWN) > 0:
        echo_err(f"warning: and {others} more; --json lists all")
