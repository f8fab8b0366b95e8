"""The leader finishes deletions, and lets the files of deleted runs expire early.

A deletion lists the files that its runs made and that nothing else referred to. What has an owner is taken out of that
list anew for each collection, so a file that has found one since keeps its usual time.
"""

from __future__ import annotations

import asyncio
import logging
from array import array
from collections.abc import Sequence
from typing import Final

from ringraft.archive.store import ArchiveBusy
from ringraft.base.filenames import FileName
from ringraft.client.admin import BACKUP_LOCK_PREFIX
from ringraft.data import whole_files
from ringraft.data.fingerprints import among, fingerprint
from ringraft.data.store import IDLE_S
from ringraft.data.transfer import Transfers
from ringraft.data.volumes import VolumeFiles
from ringraft.duties.duty import Duty, DutyContext
from ringraft.duties.file_replication import COLLECT_EVERY_S, FileReplicator
from ringraft.duties.retention import Archive, Released, longest_retention_s
from ringraft.duties.run_files import FILES_AT_ONCE, RunFiles
from ringraft.settings.tree import DataSettings
from ringraft.state.commands import AdvanceDeletion
from ringraft.state.model import Done
from ringraft.state.payloads import SHA256_BYTES
from ringraft.state.records import DeletionRecord
from ringraft.state.tables import Tables

log = logging.getLogger(__name__)

EVERY_S: Final = 1.0
DEADLINE_S: Final = 1800.0
LIST_NAME: Final = FileName("deleted-files.list")
"""Such a file has only hashes, of 32 bytes each."""
LISTED_MAX: Final = 100_000
"""The most hashes in one list."""


def running_backups(tables: Tables, before_wall_ms: int) -> list[str]:
    """Return who makes each backup that began before this time, and is still copying files."""
    locks = (lock for name, lock in tables.locks.items() if name.startswith(BACKUP_LOCK_PREFIX))
    return [lock.holder for lock in locks if lock.granted_wall_ms <= before_wall_ms]


class Deletions(Duty):
    def __init__(
        self,
        context: DutyContext,
        archive: Archive,
        transfers: Transfers,
        replicator: FileReplicator,
        settings: DataSettings,
    ) -> None:
        super().__init__(context)
        self._archive, self._transfers, self._replicator = archive, transfers, replicator
        self._longest_s = longest_retention_s(settings)
        self._released: list[DeletionRecord] = []
        self._due_s = 0.0
        self._fault: str | None = None

    async def advance(self) -> None:
        """Take the steps that the request of a deletion has left, because of its time limit or of an election."""
        for number in [number for number, deletion in self._tables.deletions.items() if not deletion.is_done]:
            while self.leads():
                outcome = await self._try(AdvanceDeletion(number))
                if not isinstance(outcome, Done) or outcome.value["is_done"]:
                    break

    async def release(self) -> None:
        """Tell garbage collection which files of deleted runs may go, and forget the deletions that have none left."""
        tables, replicator = self._tables, self._replicator
        done = [deletion for deletion in tables.deletions.values() if deletion.is_done] if self.leads() else []
        done = [deletion for deletion in done if not running_backups(tables, deletion.wall_ms)]
        if not done:
            self._released, replicator.released, replicator.release_fault = [], (), None
            return
        if done == self._released and self._clock.monotonic_s() < self._due_s:
            return
        if not replicator.has_settled() or not await self._is_current():
            return
        self._released, self._due_s = done, self._clock.monotonic_s() + COLLECT_EVERY_S
        self._fault = None
        try:
            owned = await self._owned_files()
        except ArchiveBusy as fault:
            self._note_fault(str(fault))
            owned = None
        released: list[Released] = []
        for deletion in done:
            files = None if owned is None else await self._files_of(deletion, owned, released)
            if files is not None:
                released.append(files)
            if self._is_over(deletion, files):
                await self._try(AdvanceDeletion(deletion.number, are_files_gone=True))
        replicator.released, replicator.release_fault = tuple(released), self._fault

    def _note_fault(self, fault: str) -> None:
        log.warning("the files of deleted runs stay for now action=duty_waits fault=%s", fault)
        self._fault = fault

    async def _owned_files(self) -> Sequence[int] | None:
        """Return the sorted fingerprints of what any owner has. None if a volume cannot be read now."""
        tables, transfers = self._tables, self._transfers
        volumes = VolumeFiles(transfers, self._replicator.objects)
        runs, keys = RunFiles(tables, self._archive, volumes, self._replicator, transfers.files), array("Q")
        async for batch in runs.all():
            keys.extend(map(fingerprint, batch.files))
        faults = [fault for name, fault in runs.unread.items() if name.hex() not in self._replicator.missing.files]
        if faults:
            self._note_fault(faults[0])
            return None
        return await asyncio.to_thread(_sorted, keys)

    async def _files_of(
        self, deletion: DeletionRecord, owned: Sequence[int], earlier: Sequence[Released]
    ) -> Released | None:
        """Return the listed files that have no other owner. None if a list cannot be read now."""
        keys, sizes = array("Q"), array("q")
        for name in deletion.lists:
            try:
                content = await whole_files.read(self._transfers, self._replicator.objects, name.hex())
            except whole_files.FAULTS as fault:
                self._note_fault(f"a list of deleted files cannot be read ({fault})")
                return None
            for number, start in enumerate(range(0, len(content), SHA256_BYTES)):
                sha256 = content[start : start + SHA256_BYTES]
                keys.append(fingerprint(sha256))
                size_bytes = self._replicator.size_of(sha256.hex())
                sizes.append(-1 if size_bytes is None else size_bytes)
                if number % FILES_AT_ONCE == 0:
                    await asyncio.sleep(0)
        return await asyncio.to_thread(_unowned, deletion, keys, sizes, owned, earlier)

    def _is_over(self, deletion: DeletionRecord, files: Released | None) -> bool:
        """Return whether the files have gone from every voter, or have had their usual time anyway."""
        age_s = (self._clock.wall_ms() - deletion.wall_ms) / 1000
        if age_s > self._longest_s + IDLE_S:
            return True
        up = {name.lower() for name, site in self._replicator.sites().items() if site.is_up}
        knows_all = self._replicator.knows_every_file() and up >= self._tables.voters.keys()
        return files is not None and not files.stored_files and knows_all and age_s > COLLECT_EVERY_S


def _sorted(keys: array[int]) -> Sequence[int]:
    import numpy as np

    return np.unique(np.asarray(keys)).data


def _unowned(
    deletion: DeletionRecord, keys: array[int], sizes: array[int], owned: Sequence[int], earlier: Sequence[Released]
) -> Released:
    import numpy as np

    unique, places = np.unique(np.asarray(keys), return_index=True)
    is_unowned = ~among(owned, unique)
    unique_sizes = np.asarray(sizes)[places]
    is_stored = is_unowned & (unique_sizes >= 0)
    is_counted = is_stored.copy()
    for other in earlier:
        is_counted &= ~among(other.keys, unique)
    stored_bytes = int(unique_sizes[is_counted].sum())
    return Released(unique[is_unowned].data, deletion.wall_ms, int(is_stored.sum()), stored_bytes)
