"""Writes a dataset into a directory.

``games/<number>/<name>`` are the files of games in order of play, and ``items.jsonl`` has their counts and origins.
``models/``, ``state/`` and ``records/<generation>/`` hold the rest, and ``dataset.json`` describes the whole.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from ringraft.base.atomic_file import write_durably
from ringraft.base.byte_sizes import HIGHEST_FILE_LIMIT_BYTES
from ringraft.base.scratch import scratch_directory
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err
from ringraft.client import ApiError, Client, artifacts
from ringraft.client.errors import TransferError
from ringraft.client.training import Datasets, Models
from ringraft.client.transfer import get_file, hash_file
from ringraft.data.store import Store, StoreError
from ringraft.worker.files.checkpoint_files import BadCheckpoint, unpack
from ringraft.worker.files.scratch import remove_tree

MANIFEST, ITEMS, STATE = "dataset.json", "items.jsonl", "state"
FORMAT_KEY, FORMAT = "ringraft_dataset", 1
TRANSFERS_MAX: Final = 4


def manifest_in(directory: Path) -> dict[str, Any] | None:
    """The description of the export in ``directory``; None if there is none."""
    try:
        found = json.loads((directory / MANIFEST).read_bytes())
    except (OSError, ValueError, RecursionError):
        return None
    return found if isinstance(found, dict) and FORMAT_KEY in found else None


async def export_to(client: Client, name: str, to: Path, progress: Callable[[int, int], None]) -> dict[str, Any]:
    """Download the dataset as it is now, and return what was written. Raises CommandFailed, ClientError, OSError."""
    found = await Datasets(client).get(name)
    if not (found["items"] or found["model"] or found["trained"] or found["state"]):
        raise CommandFailed(
            ExitCode.NOT_FOUND, f"{found['dataset']} has no games or models; see `ringraft dataset list`"
        )
    manifest = {FORMAT_KEY: FORMAT, "dataset": found["dataset"], "born": found["window"]["born"]}
    await asyncio.to_thread(_begin, to, manifest)
    export = _Export(client, to, lambda done: progress(done, found["files"] - found["expired"]["files"]))
    # Models and the state come first, because the next training may replace them.
    hashes = dict.fromkeys(filter(None, (*found["trained"], found["model"])))
    models = {sha256: path for sha256 in hashes if (path := await export.file(sha256, f"models/{sha256}"))}
    has_state = found["state"] is not None and await export.state(found["state"]["files"])
    export.counts["missing"] += len(hashes) - len(models) + (found["state"] is not None and not has_state)
    await export.games(found)
    await export.records(found["dataset"])
    manifest |= {
        "window_size": found["window_size"],
        "model": models.get(found["model"] or ""),
        "trained": [models[sha256] for sha256 in found["trained"] if sha256 in models],
        "state": STATE if has_state else None,
        "is_complete": True,
    }
    await asyncio.to_thread(write_durably, to / MANIFEST, json.dumps(manifest, indent=2).encode() + b"\n")
    counts = {name: export.counts[name] for name in ("files", "bytes", "expired", "missing", "excluded", "records")}
    totals: dict[str, Any] = {name: found[name] for name in ("dataset", "games", "rows")}
    totals["games"] -= found["excluded"]["games"] if counts["excluded"] else 0
    return totals | counts | {"models": len(models), "state": has_state, "directory": str(to)}


def _begin(to: Path, manifest: Mapping[str, Any]) -> None:
    """Mark the export as incomplete. Raises CommandFailed if it would overwrite anything but an earlier export."""
    earlier = manifest_in(to)
    taken = [name for name in (MANIFEST, ITEMS, STATE, "games", "models") if os.path.lexists(to / name)]
    if taken and (earlier is None or any(earlier.get(name) != value for name, value in manifest.items())):
        message = f"{to / taken[0]} exists and is not from an export of this dataset; export into a new directory"
        raise CommandFailed(ExitCode.USAGE, message)
    to.mkdir(parents=True, exist_ok=True)
    write_durably(to / MANIFEST, json.dumps(manifest).encode())


class _Export:
    def __init__(self, client: Client, to: Path, progress: Callable[[int], None]) -> None:
        self._client = client
        self._to = to
        self._progress = progress
        self._turn = asyncio.Semaphore(TRANSFERS_MAX)
        self.counts: Counter[str] = Counter()

    async def file(self, sha256: str, folder: str) -> str | None:
        """Download a file into its own folder unless it is there. Returns its relative path; None if no node has it."""
        directory = self._to / folder
        async with self._turn:
            path = await asyncio.to_thread(_downloaded, directory, sha256) or await self._get(sha256, directory)
        if path is None:
            await asyncio.to_thread(remove_tree, directory)
        return None if path is None else f"{folder}/{path.name}"

    async def _get(self, sha256: str, to: Path) -> Path | None:
        try:
            return await get_file(self._client, sha256, to)
        except ApiError as error:
            if error.status != 404:
                raise
            return None

    async def state(self, files: list[str]) -> bool:
        """Download and unpack the trainer's state. Returns False if no node has one of its files."""
        with scratch_directory(self._to) as scratch:
            store = Store(Path(scratch, "files"), file_bytes_max=HIGHEST_FILE_LIMIT_BYTES, free_bytes_min=0)
            unpacked = Path(scratch, STATE)
            for sha256 in files:
                if await self._get(sha256, store.path(sha256)) is None:
                    return False
            await asyncio.to_thread(unpacked.mkdir)
            try:
                await asyncio.to_thread(unpack, store, files[0], unpacked, None)
            except (BadCheckpoint, StoreError) as error:
                raise CommandFailed(ExitCode.ERROR, f"the trainer's state cannot be unpacked: {error}") from None
            await asyncio.to_thread(remove_tree, self._to / STATE)
            await asyncio.to_thread(unpacked.rename, self._to / STATE)
        return True

    async def records(self, key: str) -> None:
        """Download the game records that are kept. No run needs them, so a lost one is only a warning."""
        sampled = await Models(self._client).records(key)
        wanted = artifacts.plan_records(sampled, self._to / "records")
        try:
            await artifacts.download(self._client, wanted, self._to, None)
        except TransferError as error:
            echo_err(f"warning: some game records are left out: {error}")
        self.counts["records"] = await asyncio.to_thread(lambda: sum(file.path.exists() for file in wanted))

    async def games(self, dataset: Mapping[str, Any]) -> None:
        """Download the files of games, and write their list. An item stays in it without the files that are gone.

        So does an excluded item, without any file, because its rows count in ``{total_rows}``.
        """
        window, unlisted = dataset["window"], dataset["expired"]
        first, number = unlisted["items"], unlisted["files"]
        with await asyncio.to_thread((self._to / ITEMS).open, "w", encoding="ascii") as lines:
            if first:
                print(json.dumps({"games": unlisted["games"], "rows": unlisted["rows"], "time_ms": 0, "files": []}),
                      file=lines)  # fmt: skip
            while first is not None:
                bounds = {"first": first, "end": window["end"], "born": window["born"]}
                page = await Datasets(self._client).items(dataset["dataset"], **bounds, excluded=True)
                saving = []
                for position, item in enumerate(page["items"], first):
                    saving.append(self._item(item, number, "missing" if position >= window["first"] else "expired"))
                    number += len(item["files"])
                lines.writelines(json.dumps(item) + "\n" for item in await asyncio.gather(*saving))
                first = page["next"]

    async def _item(self, item: Mapping[str, Any], first_number: int, if_gone: str) -> dict[str, Any]:
        paths = []
        for number, file in enumerate(item["files"]):
            if item.get("excluded"):  # An earlier export may have it.
                await asyncio.to_thread(remove_tree, self._to / f"games/{first_number + number:09d}")
                self.counts["excluded"] += 1
                continue
            path = await self.file(file["sha256"], f"games/{first_number + number:09d}")
            if path is not None:
                paths.append(path)
                self.counts["bytes"] += await asyncio.to_thread(_dated, self._to / path, item["time_ms"] + number)
            self.counts[if_gone if path is None else "files"] += 1
            self._progress(sum(self.counts[name] for name in ("files", "expired", "missing", "excluded")))
        return {**{name: item[name] for name in item if name != "position"}, "files": paths}


def _downloaded(directory: Path, sha256: str) -> Path | None:
    """The file that an earlier export left in ``directory``, which is created if needed."""
    directory.mkdir(parents=True, exist_ok=True)
    for path in directory.iterdir():
        if not path.name.startswith(".ringraft-"):
            with path.open("rb") as file:
                if hash_file(file) == sha256:
                    return path
    return None


def _dated(path: Path, time_ms: int) -> int:
    """Set a file's modification time, and return its size."""
    os.utime(path, ns=(time_ms * 1_000_000,) * 2)
    return path.stat().st_size
