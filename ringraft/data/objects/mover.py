"""Moves a voter's files to the store: those from before it was set, and those that earlier releases still send."""

from __future__ import annotations

import asyncio
import logging
import random
from typing import Final

from ringraft.base.clock import wall_s
from ringraft.client.presigned import NoStore
from ringraft.data.inventory import RACY_S
from ringraft.data.objects.service import REPROBE_S, ObjectStore
from ringraft.data.objects.transfers import StoreTransfers
from ringraft.data.store import NoSuchFile, StoreError
from ringraft.data.transfer import TransferFailed

log = logging.getLogger(__name__)

MOVES_AT_ONCE: Final = 4
SETTLE_S: Final = 60.0
"""A voter keeps a file for this long after its last use, because the request that sent it may not be finished."""
CACHED_AGE_S: Final = 1e10
"""The age given for a file in a cache, so that a download does not count as a new upload of it."""


class Mover:
    """Uploads the files on this voter's disk, and deletes each once the leader has confirmed that it is stored."""

    def __init__(self, store: ObjectStore, transfers: StoreTransfers, *, keeps_cache: bool) -> None:
        """With ``keeps_cache`` the voter is a worker too, whose cache decides when a file goes."""
        self._store = store
        self._transfers = transfers
        self._files = transfers.files
        self._keeps_cache = keeps_cache
        self._done: dict[str, set[str]] = {}
        """By directory: the files on the disk that were uploaded, or that are in ``_unfit``."""
        self._unfit: set[str] = set()
        """Damaged or oversized files. They stay on the disk until they expire."""
        self._seen_s: dict[str, float] = {}
        """By directory: its modification time when nothing was left to do in it."""
        self._waiting: dict[str, int] = {}

    async def run(self, every_s: float) -> None:
        """Move files until cancelled."""
        while True:
            await self.move()
            await asyncio.sleep(min(every_s, SETTLE_S, every_s if self._store.is_ready else REPROBE_S))

    async def move(self) -> None:
        """Go through the disk once. Stops at the store's first failure, which the next run takes up again."""
        begun_s, changed_s = wall_s(), await self._files.on_disk(self._files.store.folders)
        folders = [folder for folder in changed_s if changed_s[folder] != self._seen_s.get(folder)]
        for folder in folders:
            if folder not in self._waiting:
                await self._list(folder)
        # The voters hold the same files. In different orders, they rarely upload one at the same time.
        random.shuffle(folders)
        try:
            for folder in folders:
                await self._move_all(folder)
                if (self._keeps_cache or not self._done[folder]) and begun_s - changed_s[folder] > RACY_S:
                    self._seen_s[folder] = changed_s[folder]
        except (NoStore, TransferFailed) as fault:
            log.debug("files wait to be moved to the object store action=move_waits fault=%s", fault)

    async def _list(self, folder: str) -> list[tuple[str, int, float]]:
        present = await self._files.on_disk(self._files.store.folder, folder)
        self._done[folder] = self._done.get(folder, set()) & {sha256 for sha256, _, _ in present}
        self._count(folder, len(present) - len(self._done[folder]))
        return present

    def _count(self, folder: str, waiting: int) -> None:
        self._store.unmoved += waiting - self._waiting.get(folder, 0)
        self._waiting[folder] = waiting

    async def _move_all(self, folder: str) -> None:
        left = iter(await self._list(folder))

        async def move_some() -> None:
            for sha256, _, used_wall_s in left:
                await self._move(folder, sha256, max(0.0, wall_s() - used_wall_s))

        if self._waiting[folder] or (self._done[folder] and not self._keeps_cache):
            for outcome in await asyncio.gather(*(move_some() for _ in range(MOVES_AT_ONCE)), return_exceptions=True):
                if outcome is not None:
                    raise outcome

    async def _move(self, folder: str, sha256: str, age_s: float) -> None:
        is_new, may_go = sha256 not in self._done[folder], not self._keeps_cache and age_s > SETTLE_S
        if not is_new and (not may_go or sha256 in self._unfit):
            return
        if not self._store.is_ready:
            raise TransferFailed(self._store.probe_fault or "the object store was not probed yet")
        try:
            url = await self._transfers.upload(sha256, age_s=CACHED_AGE_S if self._keeps_cache else age_s)
            self._unfit.discard(sha256)
            if url != self._store.url:
                self._store.report("this voter", f"its data.store is {self._store.url}, but the leader's is {url}")
                raise TransferFailed("the leader uses another store")
            if may_go:
                await self._files.remove(sha256)
        except NoSuchFile:
            pass
        except StoreError as fault:
            log.error("a file is not moved to the object store action=move_failed fault=%s", fault)
            self._unfit.add(sha256)
        self._done[folder].add(sha256)
        self._count(folder, self._waiting[folder] - is_new)
