"""The leader seals the older pages of datasets into volumes, and follows each volume until its games have expired.

Garbage collection needs a digest of each volume that may still have games. A new leader makes them again, and until
then keeps a file that may be a game as long as either kind is kept.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from pathlib import Path
from typing import Final

from ringraft.data.volumes import VolumeFault, VolumeFiles
from ringraft.duties.duty import Duty, DutyContext
from ringraft.duties.file_references import needed_positions
from ringraft.duties.file_replication import FileReplicator
from ringraft.duties.game_ages import digest_of, write_digest
from ringraft.duties.retention import games_retention_s, treats_games_apart
from ringraft.problems.problem import listed
from ringraft.settings.tree import DataSettings
from ringraft.state.commands import ExpireVolume, SealGames
from ringraft.state.model import Done
from ringraft.state.records import DatasetRecord, VolumeRecord
from ringraft.state.training import volumes
from ringraft.state.training.datasets import played_from
from ringraft.state.training.pages import items_of, rows_of

log = logging.getLogger(__name__)

TURN_S: Final = 60.0
"""Each kind of work stops after about this time, and goes on in the next round."""
DEADLINE_S: Final = 900.0
STAYING_OPEN_MAX: Final = volumes.OPENED_MAX - 10
"""With this many open volumes, sealing stops at a waiting training's window. A rollback's window needs the rest."""


class Sealer(Duty):
    """Seals pages, makes the digests of volumes, and marks those whose games are gone."""

    def __init__(
        self, context: DutyContext, store: VolumeFiles, files: FileReplicator, settings: DataSettings, directory: Path
    ) -> None:
        """``directory`` is for the digests alone."""
        super().__init__(context)
        self._store, self._files, self._settings, self._directory = store, files, settings, directory
        self._is_clean = False
        self._witnesses: dict[bytes, str] = {}
        """For each volume that is due to expire: one of its files that is still there."""

    async def run(self) -> None:
        """Do the work that is due."""
        digests = self._files.ages.digests
        if not self._is_clean:  # Fingerprints do not outlast a process.
            await asyncio.to_thread(shutil.rmtree, self._directory, ignore_errors=True)
            self._is_clean = True
        live = {one.sha256: one for one in self._tables.volumes.values() if not one.is_expired}
        self._witnesses = {name: file for name, file in self._witnesses.items() if name in live}
        for name in digests.keys() - live.keys():
            if (path := digests.pop(name, None)) is not None:
                await asyncio.to_thread(path.unlink, missing_ok=True)
        self._files.volume_fault = self._files.volume_fault if self.leads() else None
        if not self.leads():
            return
        faults = await self._seal_all()
        if treats_games_apart(self._settings):
            faults += await self._digest_all()
        faults += await self._expire_all()
        if faults and faults[0] != self._files.volume_fault:
            log.warning("%s action=volume_failed", faults[0])
        self._files.volume_fault = faults[0] if faults else None

    async def _seal_all(self) -> list[str]:
        until_s = self._clock.monotonic_s() + TURN_S
        faults: list[str] = []
        for key in list(self._tables.datasets):
            try:
                while (dataset := self._tables.datasets.get(key)) and await self._seal(dataset):
                    if self._clock.monotonic_s() >= until_s:
                        return faults
            except VolumeFault as fault:
                faults.append(f"the older games of {key} cannot be moved out of the state: {fault}")
                if self._clock.monotonic_s() >= until_s:
                    break
        return faults

    async def _seal(self, dataset: DatasetRecord) -> bool:
        """Seal the dataset's oldest pages if that is due, and return whether it was done."""
        tables, key = self._tables, dataset.key
        if volumes.sealable_end(tables, dataset, dataset.totals.items) == dataset.first_page:
            return False
        needed = await needed_positions(tables, key)
        if (current := tables.datasets.get(key)) is None:
            return False
        may_stay_open = len(current.opened) < STAYING_OPEN_MAX
        first = needed.first
        if not may_stay_open:
            first = min([first, *(window.start for window in needed.queued.values())])
        end = volumes.sealable_end(tables, current, first)
        if not (pages := [tables.game_pages[key, number] for number in range(current.first_page, end)]):
            if len(current.opened) >= STAYING_OPEN_MAX and volumes.sealable_end(tables, current, needed.first) > end:
                names = listed(needed.trainings_in(0, needed.first))
                raise VolumeFault(f"the windows of {names} hold too many of them, until they have run or are cancelled")
            return False
        end_position, summing = tables.game_pages[key, end].before.items, volumes.SummaryBuilder()
        for page in pages:
            summing.add(items_of(page))
            await asyncio.sleep(0)
        sha256 = await self._store.write(pages, needs_other=len(tables.voters) > 1)
        needed = await needed_positions(self._tables, key)  # An exclusion may have moved a window meanwhile.
        stays_open = bool(needed.trainings_in(pages[0].before.items, end_position))
        if needed.first < end_position or (stays_open and not may_stay_open):
            return False
        last = rows_of(pages[-1])[-1]
        times = rows_of(pages[0])[0][0], last[0] + len(last[3])
        op = SealGames(key, current.born, current.first_page, end, sha256, *times, summing.packed(), stays_open)
        return isinstance(await self._try(op), Done)

    def _live(self) -> list[VolumeRecord]:
        return [one for one in self._tables.volumes.values() if not one.is_expired]

    async def _digest_all(self) -> list[str]:
        """The newest come first, because the limit of bytes counts from them."""
        until_s, digests, faults = self._clock.monotonic_s() + TURN_S, self._files.ages.digests, []
        for volume in sorted(self._live(), key=lambda one: -one.newest_wall_ms):
            if volume.sha256 in digests or volume.sha256.hex() in self._files.missing.files:
                continue
            path = self._directory / volume.sha256.hex()
            try:
                await asyncio.to_thread(write_digest, path, await digest_of(await self._store.read(volume)))
                digests[volume.sha256] = path
            except (VolumeFault, OSError) as fault:
                faults.append(f"some older games do not expire as set: {fault}")
            if self._clock.monotonic_s() >= until_s:
                break
        return faults

    async def _expire_all(self) -> list[str]:
        until_s, faults = self._clock.monotonic_s() + TURN_S, []
        due_ms = self._clock.wall_ms() - 1000 * games_retention_s(self._settings)
        due_ms = max(due_ms, self._files.retention.games.cutoff_wall_ms)
        for volume in [one for one in self._live() if one.newest_wall_ms <= due_ms or self._is_evicted(one)]:
            if self._clock.monotonic_s() >= until_s or not self._files.knows_every_file():
                break
            try:
                if await self._is_gone(volume) and self._files.knows_every_file():
                    await self._try(ExpireVolume(volume.key, volume.number, volume.sha256))
            except VolumeFault as fault:
                faults.append(str(fault))
            await asyncio.sleep(0)
        return faults

    def _is_evicted(self, volume: VolumeRecord) -> bool:
        """Whether an eviction has passed all of a volume's games, and none of them was imported."""
        dataset = self._tables.datasets.get(volume.key)
        if dataset is None or volume.before.items < played_from(dataset):
            return False
        return volume.after.items <= self._files.evicted.positions.get(volume.key, 0)

    async def _is_gone(self, volume: VolumeRecord) -> bool:
        """Whether none of a volume's games is left, or the volume itself is lost.

        A game that is still in use counts too. Only its volume tells that it is a game, and so when it expires.
        """
        if volume.sha256.hex() in self._files.missing.files:
            return not self._files.missing.down
        dataset = self._tables.datasets.get(volume.key)
        if dataset is not None and volumes.opened_pages(dataset, volume.number):
            return False
        if (witness := self._witnesses.get(volume.sha256)) and self._files.exists(witness):
            return False
        for page in reversed(await self._store.read(volume)):
            files = (sha256.hex() for row in reversed(rows_of(page)) for sha256, _ in row[3])
            if witness := next(filter(self._files.exists, files), None):
                self._witnesses[volume.sha256] = witness
                return False
            await asyncio.sleep(0)
        return True
