"""``{state}``: the directory that each training of a dataset leaves to the next, at ``files/states/<dataset>``.

The directory is a working copy. The state itself is the packed one that the dataset names, and only the log entry that
completes a training replaces that. So whatever a failed or killed attempt left here is discarded by the next one.

The path is the same for every training, because trainers write absolute paths into their checkpoints.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import threading
from collections import defaultdict
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ringraft.base.clock import wall_s
from ringraft.client import ApiError, ClientError
from ringraft.data.checkpoints import state_origin
from ringraft.data.store import Store, StoreError
from ringraft.data.transfer import TransferFailed
from ringraft.items.checkpoint_archive import BadCheckpoint
from ringraft.responses.training import Dataset, TrainerState
from ringraft.worker.files.artifacts import BadArtifacts
from ringraft.worker.files.checkpoint_files import STATE, Changed, Packed, Packer, Tree, scan, unpack
from ringraft.worker.files.scratch import in_thread, remove_tree
from ringraft.worker.files.staging import Staging
from ringraft.worker.item import StoredItem, read_item
from ringraft.worker.machine.user import User
from ringraft.worker.reporting.reports import Cluster

DIRECTORY: Final = "states"
UNUSED_S: Final = 7 * 86_400.0
"""The copy of a state is deleted after this long without a training."""
ENTRY_BYTES: Final = 2048
"""What each file adds to the size of a packed state."""
NAMES_SHOWN: Final = 3


@dataclass(frozen=True, slots=True)
class Restored:
    """A state that an attempt has for itself."""

    key: str
    directory: Path
    packed: Packed | None
    """None if the dataset has no state yet."""
    work_id: str | None = None
    """The training that left the state, unless it was imported."""
    token: int = 0
    """The fencing token of that training's attempt, if this worker has saved the state last. Otherwise 0."""


@dataclass(frozen=True, slots=True)
class Saved:
    """A state in this node's store."""

    field: dict[str, Any]
    """The completion's ``trainer_state``."""
    new_files: list[str]
    """The files that the restored state did not have."""


class TrainerStates:
    """Restores and saves the state of each training on this worker."""

    def __init__(self, staging: Staging, cluster: Cluster) -> None:
        self._staging = staging
        self._cluster = cluster
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._packed: dict[str, Packed] = {}
        """By dataset, what its directory held when it was last restored or saved."""
        self._last_saves: dict[str, tuple[str, list[str], int]] = {}
        """By dataset, the work id, the files and the token of the last save."""
        self._removing = threading.Lock()

    async def restore(
        self, key: str, user: User | None, note: Callable[[str], None], until: contextlib.ExitStack
    ) -> Restored:
        """Make the directory equal to the dataset's state, and reserve it until ``until`` closes.

        Raises ClientError, TransferFailed, StoreError, OSError.
        """
        # An attempt that has lost its lease may still be running here.
        await self._locks[key].acquire()
        until.callback(self._locks[key].release)
        root = Path(await asyncio.to_thread(os.path.realpath, self._staging.root / DIRECTORY))
        state = await self._state_of(key)
        directory, files, packed = root / _name(key), state["files"] if state else [], self._packed.pop(key, None)
        await in_thread(self._prune, root, user)
        if packed is None or packed.files[:1] != files[:1] or not await in_thread(_holds, directory, packed.tree):
            if missing := await self._staging.fetch(files, note):
                raise TransferFailed(
                    f"the trainer's state cannot be fetched: {next(iter(missing.values()))}. If it is lost, go back "
                    f"to an earlier one with 'ringraft model rollback {key}@N', or replace it "
                    f"with 'ringraft dataset import {key} --state DIR'; an empty DIR starts afresh"
                )
            packed = await in_thread(_unpacked, self._staging.files.store, files, directory, user)
        if packed is not None:
            self._packed[key] = packed
        if state is None:
            return Restored(key, directory, packed)
        work_id, saved_files, token = self._last_saves.get(key, ("", [], 0))
        is_own = (work_id, saved_files) == (state["work_id"], files)
        return Restored(key, directory, packed, state["work_id"], token if is_own else 0)

    def release(self, wanted_bytes: float) -> None:
        """Delete the working copies that no training has. The next one restores its own. Blocks on the disk."""
        with self._removing:
            for path in list((self._staging.root / DIRECTORY).glob("*")):
                if path.name not in self._in_use():
                    remove_tree(path)

    def _prune(self, root: Path, user: User | None) -> None:
        with self._removing:  # From here on, ``release`` sees that this training runs.
            _prune(root, self._in_use(), user)

    def _in_use(self) -> list[str]:
        return [_name(key) for key, lock in self._locks.copy().items() if lock.locked()]

    async def has_new_games(self, restored: Restored, item: StoredItem) -> bool:
        """Whether a training is known to get games that the training which left its state did not get."""
        if restored.packed is None or not restored.packed.tree:
            return True
        if not restored.work_id:
            return False
        try:
            earlier = read_item(await self._cluster.get(f"/work/item/{restored.work_id}"))
        except ClientError:
            return False
        old, new = earlier.window, item.window
        return bool(old and new and old["end"] < new["end"])

    async def _state_of(self, key: str) -> TrainerState | None:
        """The dataset's state, if it has one. The read is linearizable, so it is at least as new as the lease."""
        try:
            dataset: Dataset = await self._cluster.get(f"/datasets/{key}")
        except ApiError as error:
            if error.status != 404:
                raise
            return None
        if dataset["state"] is not None and "files" not in dataset["state"]:
            raise TransferFailed("the trainer's state is withheld from this worker, because its lease has ended")
        return dataset["state"]

    async def save(self, restored: Restored, work_id: str, token: int, uid: int | None) -> Saved:
        """Pack the directory into this node's store. Raises StoreError."""
        store, cancelled = self._staging.files.store, threading.Event()
        packer = Packer(store, restored.directory, state_origin(restored.key, token), uid, cancelled, STATE)
        try:
            tree = await asyncio.to_thread(scan, restored.directory, STATE)
            check_size(tree, store.file_bytes_max)
            packed = restored.packed
            if packed is None or packed.tree != tree:
                packed = await asyncio.to_thread(packer.pack, tree, packed)
        except Changed:
            message = "{state} changed after train had finished; end every process that writes to it first"
            raise StoreError(message) from None
        except BadCheckpoint as error:
            raise BadArtifacts(str(error)) from None
        except (StoreError, OSError) as error:
            raise StoreError(f"{{state}}: {error}") from error
        finally:
            cancelled.set()
        self._packed[restored.key] = packed
        self._last_saves[restored.key] = work_id, packed.files, token
        known = restored.packed.files if restored.packed else []
        new_files = [sha256 for sha256 in packed.files if sha256 not in known]
        return Saved({"files": packed.files, "bytes": packed.size_bytes}, new_files)


def check_size(tree: Tree, limit: int) -> None:
    """Raise BadCheckpoint if a state is too large."""
    if (size := sum(entry.size + ENTRY_BYTES for entry in tree.values())) > limit:
        largest = ", ".join(sorted(tree, key=lambda name: -tree[name].size)[:NAMES_SHOWN])
        raise BadCheckpoint(
            f"{{state}} takes {size} bytes, and the limit is {limit}; its largest files are {largest}. Have train "
            "delete what the next training does not need, or raise data.file_bytes_max on every node"
        )


def _name(key: str) -> str:
    return key.replace(":", "+")  # Many programs split paths at colons.


def _prune(root: Path, in_use: Collection[str], user: User | None) -> None:
    root.mkdir(mode=0o700, exist_ok=True)
    if user is not None:
        user.grant_traverse(root)
    for path in root.iterdir():
        with contextlib.suppress(FileNotFoundError):
            if path.name in in_use:
                os.utime(path, follow_symlinks=False)
            elif wall_s() - path.lstat().st_mtime > UNUSED_S:
                remove_tree(path)


def _holds(directory: Path, tree: Tree) -> bool:
    try:
        return directory.is_dir() and scan(directory, STATE) == tree
    except (BadCheckpoint, OSError):
        return False


def _unpacked(store: Store, files: list[str], directory: Path, user: User | None) -> Packed | None:
    remove_tree(directory)
    directory.mkdir(mode=0o700)
    try:
        packed = unpack(store, files[0], directory, user) if files else None
    except BadCheckpoint as error:
        raise StoreError(f"the trainer's state cannot be restored: {error}; import another with --state") from error
    if user is not None:
        os.chown(directory, user.uid, user.gid)
    return packed
