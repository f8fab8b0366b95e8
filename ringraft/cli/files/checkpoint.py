"""Fetches an item's newest checkpoint for a download, and unpacks it."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from ringraft.base.byte_sizes import HIGHEST_FILE_LIMIT_BYTES
from ringraft.base.filenames import safe_name
from ringraft.base.scratch import scratch_directory
from ringraft.cli.support import items
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import plural, printed, render, transfer_bar
from ringraft.cli.support.reasons import warn
from ringraft.client import ApiError, Client
from ringraft.client.artifacts import CHECKPOINT_DIRECTORY
from ringraft.client.transfer import get_file
from ringraft.data.store import Store, StoreError
from ringraft.worker.files.checkpoint_files import BadCheckpoint, unpack

TRIES: Final = 3
"""A running item may replace its checkpoint during a download, which then goes on with the new one."""


async def download_checkpoints(client: Client, found: Sequence[items.Item], to: Path, *, by_item: bool) -> None:
    """Unpack the checkpoint of each item that has one, and print where it is. Raises CommandFailed, OSError."""
    saved = [item for item in found if item.get("checkpoint")]
    if not saved:
        what = "the group has" if by_item else f"the {found[0]['state']} item {found[0]['work_id']} has"
        why = "one is stored every worker.checkpoint_s, and deleted when its item completes"
        raise CommandFailed(ExitCode.NOT_FOUND, f"{what} no checkpoint: {why}; see ringraft work show")
    paths = [(to / safe_name(item["work_id"]) if by_item else to) / CHECKPOINT_DIRECTORY for item in saved]
    if taken := next((path for path in paths if path.exists()), None):
        raise CommandFailed(ExitCode.ERROR, f"{taken} exists; remove it, or name another directory with --to")
    rows = []
    for item, path in zip(saved, paths, strict=True):
        checkpoint = await _download(client, item, path)
        rows.append({"work_id": item["work_id"], "path": str(path), "saved_at": checkpoint["saved_at"]})
    without = [item["work_id"] for item in found if not item.get("checkpoint")]
    left_out = f"; {len(without)} of {len(found)} items have none" if without else ""
    told = f"{plural(len(rows), 'checkpoint')} in {to}{left_out}"
    render({"items": rows, "without_checkpoint": without}, *map(printed, paths), told)


async def unpack_or_warn(client: Client, item: items.Item, path: Path) -> None:
    """For a plain download, in which a lost checkpoint must not hold back the files of other items."""
    try:
        await _download(client, item, path)
    except CommandFailed as error:
        warn([str(error)])


async def _download(client: Client, item: items.Item, path: Path) -> Mapping[str, Any]:
    """Return the checkpoint that is now in ``path``."""
    work_id, checkpoint = item["work_id"], item["checkpoint"]
    await asyncio.to_thread(path.parent.mkdir, parents=True, exist_ok=True)
    with scratch_directory(path.parent) as scratch:
        store = Store(scratch / "files", file_bytes_max=HIGHEST_FILE_LIMIT_BYTES, free_bytes_min=0)
        for _ in range(TRIES):
            saves = _newest_of_each_rank(checkpoint)
            if await _fetch(client, store, saves, work_id):
                try:
                    await asyncio.to_thread(_unpack, store, saves, scratch / CHECKPOINT_DIRECTORY, path)
                except (BadCheckpoint, StoreError) as error:
                    raise CommandFailed(ExitCode.ERROR, f"{work_id}'s checkpoint cannot be unpacked: {error}") from None
                return dict(checkpoint)
            if (newer := (await items.read(client, work_id)).get("checkpoint")) in (None, checkpoint):
                break
            checkpoint = newer
    message = f"a file of {work_id}'s checkpoint has expired, was replaced, or is on no running node; try again later"
    raise CommandFailed(ExitCode.NOT_FOUND, message)


def _newest_of_each_rank(checkpoint: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    newest: dict[int, Mapping[str, Any]] = {}
    for save in checkpoint.get("saves") or [checkpoint]:
        newest.setdefault(save.get("rank", 0), save)
    return [newest[rank] for rank in sorted(newest)]


async def _fetch(client: Client, store: Store, saves: Sequence[Mapping[str, Any]], label: str) -> bool:
    """Download the files that ``store`` lacks. Returns False if no node has one of them."""
    total, done = sum(save["bytes"] for save in saves), 0
    with transfer_bar(label) as progress:

        def report(part: int, _size: int) -> None:
            progress(done + part, max(total, done + part))

        for sha256 in dict.fromkeys(name for save in saves for name in save["files"]):
            try:
                if not store.has(sha256):
                    await get_file(client, sha256, store.path(sha256), report)
            except ApiError as error:
                if error.status != 404:
                    raise
                return False
            done += store.size(sha256)
    return True


def _unpack(store: Store, saves: Sequence[Mapping[str, Any]], scratch: Path, path: Path) -> None:
    """``path`` appears only when it is complete."""
    first, *others = (save["files"][0] for save in saves)
    scratch.mkdir()
    unpack(store, first, scratch, None, others)
    scratch.rename(path)
