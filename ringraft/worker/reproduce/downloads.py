"""Downloads an item's inputs into a store on the user's machine, where a second run finds them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import Final, NamedTuple

from ringraft.base.filenames import FileName
from ringraft.client import ApiError, Client
from ringraft.client.transfer import Progress, get_file
from ringraft.data.files import Files
from ringraft.worker.files.staging import NAMES_SHOWN, TRANSFERS_MAX
from ringraft.worker.reproduce.inputs import InputsGone

DIRECTORY: Final = "downloads"
"""In the store: a directory for each unfinished download."""

ProgressBar = Callable[[str], AbstractContextManager[Progress]]


class Wanted(NamedTuple):
    """The files of one input."""

    label: str
    files: Sequence[str]
    size_bytes: int = 0
    """0 if that is unknown."""


async def download(client: Client, files: Files, inputs: Sequence[Wanted], show: ProgressBar) -> None:
    """Store the files of all inputs. Raises InputsGone with each that no node has, ClientError, StoreError, OSError."""
    faults = []
    for wanted in inputs:
        lacking = [sha256 for sha256 in dict.fromkeys(wanted.files) if not await files.has(sha256)]
        gone = []
        if lacking:
            with show(wanted.label) as progress:
                size_bytes = wanted.size_bytes if len(lacking) == len(wanted.files) else 0
                gone = await _download_all(client, files, lacking, size_bytes, progress)
        if gone:
            faults.append(_describe(wanted, gone))
        for sha256 in wanted.files:
            files.note_elsewhere(sha256)
    if faults:
        raise InputsGone(f"these inputs have expired, or no running node has them: {'; '.join(faults)}")


def _describe(wanted: Wanted, gone: Sequence[str]) -> str:
    names = ", ".join(gone[:NAMES_SHOWN])
    if len(wanted.files) == 1:
        return f"{wanted.label} ({names})"
    more = f" and {len(gone) - NAMES_SHOWN} more" if len(gone) > NAMES_SHOWN else ""
    return f"{len(gone)} of the {len(wanted.files)} files of {wanted.label} ({names}{more})"


async def _download_all(
    client: Client, files: Files, names: Sequence[str], size_bytes: int, progress: Progress
) -> list[str]:
    """Download the files, and return those that no node has."""
    left, gone = iter(names), []
    done_bytes = known_bytes = 0
    reported: dict[str, tuple[int, int]] = {}

    def report(sha256: str, done: int, total: int) -> None:
        nonlocal done_bytes, known_bytes
        earlier_done, earlier_total = reported.get(sha256, (0, 0))
        reported[sha256] = done, total
        done_bytes += done - earlier_done
        known_bytes += total - earlier_total
        progress(done_bytes, max(size_bytes, known_bytes))

    async def download_next() -> None:
        for sha256 in left:
            if not await _download(client, files, sha256, partial(report, sha256)):
                gone.append(sha256)

    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(TRANSFERS_MAX):
                group.create_task(download_next())
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return sorted(gone)


async def _download(client: Client, files: Files, sha256: str, progress: Progress) -> bool:
    """Store one file under its original name. Returns False if no node has it."""
    directory = files.store.root / DIRECTORY / sha256
    await asyncio.to_thread(directory.mkdir, parents=True, exist_ok=True)
    try:
        path = await get_file(client, sha256, directory, progress)
    except ApiError as error:
        if error.status != 404:
            raise
        return False
    await files.set_name(sha256, FileName.of(path.name))
    await files.on_disk(files.store.install, path, sha256)
    await asyncio.to_thread(directory.rmdir)
    return True
