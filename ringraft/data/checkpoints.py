"""Checkpoint files in the content store, and the deletion of those that a newer checkpoint has replaced.

Each such file starts with a line that names its item and the save that created it. Its hash therefore never equals that
of an artifact or an upload with the same content, and deleting it early affects nothing else.

A save refers only to new files and to files of a save that the item still lists. So a file is garbage once the item is
completed, or once the item lists a save that is at least as new and none with the file. It never becomes live again,
so the rule needs no clock, and a stale read of the item is safe. A job's saved output is one more such save.

The files of a trainer's state follow the same rule, with their dataset in place of the item, and with the kept states
of earlier generations among the saves. They are deleted only after a delay, because an export or a backup may be
copying them.
"""

from __future__ import annotations

import hashlib
import logging
import re
import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, BinaryIO, Final, NamedTuple, Protocol

from ringraft.base.clock import wall_s
from ringraft.client import ApiError, ClientError
from ringraft.data.files import Files
from ringraft.data.store import CHECKPOINT_MAGIC, NoSuchFile

log = logging.getLogger(__name__)

HEADER: Final = re.compile(re.escape(CHECKPOINT_MAGIC) + rb"([A-Za-z0-9][A-Za-z0-9._-]{0,63}) (\d{1,16}) (\d{1,16})\n")
HEADER_BYTES_MAX: Final = 256
SWEEP_S: Final = 2.0
RECHECK_S_MAX: Final = 60.0
"""Maximum interval between two reads of an item. The interval grows while the item's files stay the same."""
FINAL_RECHECK_S: Final = 3600.0
"""Maximum interval between two reads of a failed or cancelled item, which keeps its checkpoint for a retry."""
STATE_PREFIX: Final = "trainer-state-"
REPLACED_STATE_KEPT_S: Final = 900.0
"""How long the files of a trainer's state stay after a newer state has replaced it."""


class Origin(NamedTuple):
    """Identifies the checkpoint save that created a file: the item, the attempt's fencing token, and a counter."""

    work_id: str
    token: int
    serial: int

    def header(self) -> bytes:
        return CHECKPOINT_MAGIC + f"{self.work_id} {self.token} {self.serial}\n".encode()

    @classmethod
    def read(cls, file: BinaryIO) -> Origin:
        """Read the header, leaving the file at its content. Raises ValueError."""
        if (found := HEADER.fullmatch(file.readline(HEADER_BYTES_MAX))) is None:
            raise ValueError("the file has no checkpoint header")
        return cls(found[1].decode(), int(found[2]), int(found[3]))


TRAINER_STATE: Final = Origin("trainer-state", 10**16 - 1, 0)
"""The origin of the files of an imported trainer's state. No token is that large, so they expire like other files."""


def state_origin(dataset: str, token: int) -> Origin:
    """The origin of the files that the attempt with ``token`` adds to the state of ``dataset``."""
    return Origin(STATE_PREFIX + hashlib.sha256(dataset.encode()).hexdigest()[:32], token, 0)


def is_garbage(sha256: str, origin: Origin, item: Mapping[str, Any]) -> bool:
    """Whether no present or future checkpoint of the item can need the file."""
    current = item.get("checkpoint")
    if current is None:
        # The token is compared because an earlier item may have had the same id.
        return item["state"] == "COMPLETED" and any(one["token"] >= origin.token for one in item["history"])
    saves = list(current.get("saves") or [current])
    if "output" in current:
        saves.append(current["output"])
    # The members of a gang have consecutive tokens, and each counts its own saves.
    return all(sha256 not in save["files"] for save in saves) and any(
        origin.serial <= save["serial"]
        if origin.token == save["token"]
        else origin.token < save["token"] - save.get("rank", 0)
        for save in saves
    )


class Cluster(Protocol):
    async def get(self, path: str, **options: Any) -> Any: ...


@dataclass(slots=True)
class _Watch:
    """The files of one item on this node, and when to read the item again."""

    files: set[str]
    due_s: float = 0.0
    pause_s: float = SWEEP_S / 2


class CheckpointSweeper:
    """Deletes this node's garbage checkpoint files and abandoned uploads. Files of unknown items stay."""

    def __init__(self, files: Files, cluster: Cluster) -> None:
        self._files = files
        self._cluster = cluster
        self._origins: dict[str, Origin] = {}
        self._watches: dict[str, _Watch] = {}
        self._replaced_s: dict[str, float] = {}
        """When each file of a trainer's state was first seen to be garbage."""

    async def run(self) -> None:
        """Delete obsolete checkpoint files once. A node without checkpoint files sends no request to the cluster."""
        try:
            self._origins = await self._files.on_disk(self._list)
        except OSError as error:
            log.warning("cannot list checkpoint files action=checkpoints_unlisted error=%s", error)
            return
        self._replaced_s = {name: since_s for name, since_s in self._replaced_s.items() if name in self._origins}
        by_item: dict[str, set[str]] = {}
        for sha256, origin in self._origins.items():
            if origin != TRAINER_STATE:
                by_item.setdefault(origin.work_id, set()).add(sha256)
        self._watches = {
            work_id: known if (known := self._watches.get(work_id)) and known.files >= files else _Watch(files)
            for work_id, files in by_item.items()
        }
        for work_id, watch in self._watches.items():
            if watch.due_s <= time.monotonic():
                try:
                    sweep = self._sweep_state if work_id.startswith(STATE_PREFIX) else self._sweep
                    await sweep(work_id, by_item[work_id], watch)
                except ClientError:
                    return

    async def _sweep(self, work_id: str, files: set[str], watch: _Watch) -> None:
        try:
            item = await self._cluster.get(f"/work/item/{work_id}", params={"consistency": "stale"})
        except ApiError as error:
            if error.code != "not_found":
                raise
            item = None
        is_final = item is None or item["finished_at"] is not None
        watch.pause_s = min(FINAL_RECHECK_S if is_final else RECHECK_S_MAX, watch.pause_s * 1.3)
        watch.due_s = time.monotonic() + watch.pause_s
        for sha256 in files:
            if item is not None and is_garbage(sha256, self._origins[sha256], item):
                await self._files.remove(sha256)
                log.debug("deleted an old checkpoint file action=checkpoint_removed sha256=%s", sha256)

    async def _sweep_state(self, name: str, files: set[str], watch: _Watch) -> None:
        now_s, stale = time.monotonic(), {"consistency": "stale"}
        watch.due_s = now_s + RECHECK_S_MAX
        keys = (row["dataset"] for row in (await self._cluster.get("/datasets", params=stale))["items"])
        key = next((key for key in keys if state_origin(key, 0).work_id == name), None)
        if key is None or not (state := await self._states_of(key)):
            return
        for sha256 in files.difference(state["files"]):
            # An attempt with an older token can no longer replace the state.
            if self._origins[sha256].token < state["token"]:
                if now_s - self._replaced_s.setdefault(sha256, now_s) >= REPLACED_STATE_KEPT_S:
                    await self._files.remove(sha256)
                    log.debug("deleted a file of a replaced state action=state_removed sha256=%s", sha256)

    async def _states_of(self, key: str) -> Mapping[str, Any] | None:
        """The dataset's ``token``, and the ``files`` in use. None if there is no such dataset."""
        try:
            states: Mapping[str, Any] = await self._cluster.get(
                f"/datasets/{key}/states", params={"consistency": "stale"}
            )
        except ApiError as error:
            if error.status != 404:
                raise
            return None
        return states

    def _list(self) -> dict[str, Origin]:
        self._files.store.sweep(wall_s())
        origins = {}
        for sha256 in self._files.store.checkpoint_files():
            try:
                if sha256 in self._origins:
                    origins[sha256] = self._origins[sha256]
                else:
                    with self._files.store.open(sha256) as file:
                        origins[sha256] = Origin.read(file)
            except (NoSuchFile, ValueError):
                continue
        return origins
