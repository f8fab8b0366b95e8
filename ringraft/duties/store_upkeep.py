"""The leader's work on the object store: it lists the store, writes backups to it, and deletes expired files.

The three run one after another, so a deletion never overlaps a backup whose list of files is not written yet. As on
voters, the references are read behind a read barrier before each deletion, so a deposed leader deletes nothing.
"""

from __future__ import annotations

import asyncio
import io
import logging
import math
import sqlite3
from collections.abc import AsyncGenerator, Awaitable, Callable, Container, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Final

from ringraft.archive.store import ArchiveBusy, HistoryIncomplete
from ringraft.consensus.base import NotLeader, ProposalError
from ringraft.data.checkpoints import HEADER_BYTES_MAX, TRAINER_STATE, Origin
from ringraft.data.file_set import FileSet
from ringraft.data.objects import backups
from ringraft.data.objects.backups import Backup, Part, PartStore
from ringraft.data.objects.bucket import NoSuchKey, StoreFault
from ringraft.data.objects.index import SHARDS, Entry, Index
from ringraft.data.objects.layout import file_key
from ringraft.data.objects.service import ObjectStore
from ringraft.data.objects.trial import keeps_versions
from ringraft.data.objects.writer import Writer
from ringraft.data.store import IDLE_S
from ringraft.duties.duty import PROPOSE_S, Duty, DutyContext
from ringraft.duties.file_references import merge_into, referenced
from ringraft.duties.file_replication import COLLECT_EVERY_S, FileReplicator
from ringraft.duties.retention import Retention
from ringraft.duties.store_owner import OWNER_EVERY_S, FolderLeft, StoreOwner
from ringraft.identity.datadir import DirectoryLocation
from ringraft.settings.tree import Settings
from ringraft.state.model import TOKENS_PER_ENTRY
from ringraft.state.tables import Tables
from ringraft.state.view import rfc3339

log = logging.getLogger(__name__)

ROUND_S: Final = 1.0
TASK_S: Final = 3600.0
"""The time limit of one listing, backup or collection."""
RETRY_S: Final = 60.0
LIST_EVERY_S: Final = 6 * 3600.0
"""The leader lists the store again this often, to notice objects that someone else has deleted."""
TURN_S: Final = 60.0
"""A long listing or collection stops after about this time and goes on later, so that backups are on time."""
VERSIONS_EVERY_S: Final = 3600.0
INCOMING_KEPT_S: Final = 86_400.0
"""An upload that was not committed within this time is deleted."""
ABANDONED_S: Final = TASK_S
"""A part of no backup is deleted after this time, when the task that uploaded it has surely ended."""
REPLACED_KEPT_S: Final = 900.0
"""How long a replaced checkpoint stays, because an export or a backup may be copying it."""
DELETED_AT_ONCE: Final = 1000
CHOSEN_AT_ONCE: Final = 20_000
"""The files that are compared with the backups' lists in one pass. It bounds the memory of a collection."""
DELETE_S: Final = 60.0

LISTING: Final = "listing the store"
DELETING: Final = "deleting files"

Garbage = dict[str, Entry]


@dataclass(frozen=True, slots=True)
class _Saves:
    """Which checkpoint saves can still be recorded, as of one log index."""

    newest_token: int
    recorded: Mapping[int, tuple[int, int]]
    """By the token of each running attempt: the token and serial of its newest save."""

    @classmethod
    def of(cls, tables: Tables, index: int) -> _Saves:
        recorded = {copy.grant.token: (0, 0) for copy in tables.copies.values()}
        for work_id in chain.from_iterable(tables.indexes.leases.values()):
            if (item := tables.item(work_id)) is not None and item.grant is not None:
                recorded |= dict.fromkeys((item.grant.token, *(one.token for one in item.members)), (0, 0))
                for save in reversed(() if item.checkpoint is None else item.checkpoint.kept):
                    if save.token in recorded:
                        recorded[save.token] = (save.token, save.serial)
                if item.checkpoint is not None and (output := item.checkpoint.output) and output.token in recorded:
                    recorded[output.token] = max(recorded[output.token], (output.token, output.serial))
        return cls((index + 1) * TOKENS_PER_ENTRY - 1, recorded)

    def is_over(self, origin: Origin) -> bool:
        if origin.token in self.recorded:
            return origin.serial > 0 and (origin.token, origin.serial) <= self.recorded[origin.token]
        return origin.token <= self.newest_token


class StoreUpkeep(Duty):
    """Runs on every voter that has a store, and acts only on the leader."""

    def __init__(
        self,
        context: DutyContext,
        store: ObjectStore,
        *,
        files: FileReplicator,
        backup: Callable[[Container[bytes]], AsyncGenerator[Part, None]],
        settings: Settings,
        cache: Path,
        where: DirectoryLocation,
    ) -> None:
        """``backup`` yields the parts of a backup (``rescue.live``). ``cache`` is a directory of its own."""
        self._store = store
        self._bucket = store.bucket
        self.writer = Writer(store, context.leads)
        super().__init__(context)
        self._owner = StoreOwner(context, store, where)
        self._folder: str | None = None
        self._files = files
        self._backup = backup
        self._parts = PartStore(self._bucket)
        self._settings = settings
        self._cache = cache
        self._epoch: object = ()
        self._due_s: dict[str, float] = {}
        self._outdated_s = self._clock.monotonic_s()
        self._next_shard: dict[str, int] = {}
        """By folder: where an unfinished collection goes on."""
        self._replaced_s: dict[str, float] = {}
        """When each checkpoint file was first seen to be obsolete."""

    async def run(self) -> None:
        """Do the work that is due."""
        store, epoch = self._store, self._consensus.status().epoch if self.leads() else None
        folder = store.folder if store.is_readable else self._folder
        if epoch != self._epoch or folder != self._folder:
            self._folder = folder
            self._epoch, store.upkeep_faults, store.last_backup, store.keeps_versions = epoch, {}, None, False
            self._outdated_s, self._next_shard = self._clock.monotonic_s(), {}
            await store.drop_indexes()
            self._parts = PartStore(self._bucket)
            self._due_s = {DELETING: self._clock.monotonic_s() + COLLECT_EVERY_S}
        if not store.is_readable:
            return
        try:
            async with self._bucket.within(DELETE_S):
                await self.writer.delete_committed()
                if epoch is None:
                    await self._owner.follow()
        except StoreFault:
            store.suspect()  # The probe shows why. These keys are deleted with the abandoned uploads instead.
        if epoch is None:
            return
        with suppress(FolderLeft):
            await self._when_due("the check for copies of this cluster", self._check_owner)
            await self._when_due(LISTING, self._list)
            if store.is_ready:
                await self._when_due("the backup", self._back_up)
                await self._when_due("the check for old versions", self._check_versions)
            await self._when_due(DELETING, self._collect)

    async def _when_due(self, name: str, task: Callable[[], Awaitable[float]]) -> None:
        """``task`` returns the seconds until it is due again."""
        if self._clock.monotonic_s() < self._due_s.get(name, 0.0):
            return
        try:
            async with self._bucket.within(TASK_S):
                again_s = await task()
        except ProposalError:
            return
        except HistoryIncomplete:
            # The store is not at fault, and the voter's health shows this.
            again_s = min(RETRY_S, self._settings.data.sync_s)
        except (StoreFault, ArchiveBusy, sqlite3.Error) as fault:
            log.warning("%s failed action=store_upkeep_failed fault=%s", name, fault)
            self._store.upkeep_faults[name], again_s = str(fault), min(RETRY_S, self._settings.data.sync_s)
            self._store.suspect()
        else:
            self._store.upkeep_faults.pop(name, None)
        self._due_s[name] = self._clock.monotonic_s() + again_s

    async def _check_owner(self) -> float:
        await self._owner.renew()
        return OWNER_EVERY_S

    async def _list(self) -> float:
        if self._clock.monotonic_s() - self._outdated_s >= LIST_EVERY_S:
            self._outdated_s = self._clock.monotonic_s()
            for index in self._store.indexes.values():
                index.outdate()
        if self._store.is_stale:
            await self._store.list_stale(TURN_S)
        return 0.0

    async def _check_versions(self) -> float:
        self._store.keeps_versions = await keeps_versions(self._bucket, self._clock.wall_ms() / 1000)
        return VERSIONS_EVERY_S

    # Backups.

    async def _back_up(self) -> float:
        every_s, folder = self._settings.backup.every_s, self._store.folder
        if not every_s:
            return math.inf
        stored = [one for one in await backups.backups_in(self._bucket, folder) if one.size_bytes]
        now_s = self._clock.wall_ms() / 1000
        if stored and 0 <= now_s - stored[-1].made_wall_s < every_s:
            self._show(stored[-1])
            return stored[-1].made_wall_s + every_s - now_s
        await self._owner.renew()
        # The names must sort in order, also after a leader whose clock was ahead.
        backup = backups.new_backup(folder, max(now_s, stored[-1].made_wall_s + 0.001 if stored else 0.0))
        # The oldest backup lends no parts, because a leader that follows this one deletes it next.
        await self._parts.begin(folder, stored[-max(1, self._settings.backup.keep - 1) :])
        await self._write(backup)
        self._show(backup)
        log.info("wrote a backup to the object store action=store_backup key=%s", backup.key)
        for own in await self._own_folders():
            await self._prune(own, backup)
        return every_s

    async def _write(self, backup: Backup) -> None:
        await self._consensus.read_barrier(deadline_s=PROPOSE_S)
        before = await referenced(self._tables)
        store, entries = self._store, []

        async def add(part: Part) -> None:
            entry, uploaded_bytes = await self._parts.add(backup, part)
            entries.append(entry)
            store.backup_uploaded_bytes += uploaded_bytes

        async with aclosing(self._backup(self._parts.stored)) as parts:
            head = await anext(parts)
            # The scans are time-sliced, so the state changes during each. Together they cover the moment between them.
            after = await referenced(self._tables)
            files = await merge_into(await merge_into(before, after), await self._files.permanent_files())
            store.backup_uploaded_bytes += await backups.write_files(self._bucket, backup, files)
            del before, after, files
            await add(head)
            async for part in parts:
                await add(part)
        await self._confirm_office()
        store.backup_uploaded_bytes += await self._parts.commit(backup, entries)

    async def _confirm_office(self) -> None:
        """Raises ProposalError if another voter has led meanwhile, which may have deleted what this one relies on."""
        await self._owner.confirm()
        await self._consensus.read_barrier(deadline_s=PROPOSE_S)
        if not self.leads() or self._consensus.status().epoch != self._epoch:
            raise NotLeader(None)

    def _show(self, backup: Backup) -> None:
        made_at = rfc3339(round(backup.made_wall_s * 1000))
        self._store.last_backup = {"url": f"{self._store.url}/{backup.key}", "made_at": made_at}

    async def _prune(self, folder: str, newest: Backup) -> None:
        """Delete a folder's oldest backups and unfinished ones. An adopted folder's count as older than all others."""
        stored = await backups.backups_in(self._bucket, folder)
        own = stored if folder == newest.folder else await backups.backups_in(self._bucket, newest.folder)
        kept = [one for one in (*(() if stored is own else stored), *own) if one.size_bytes][
            -self._settings.backup.keep :
        ]
        old = [one for one in stored if one not in kept and one.name < newest.name]
        await self._confirm_office()
        whole = [one for one in stored if one.size_bytes and one not in old]
        await self._parts.delete(folder, old, whole, backups.new_backup(folder, newest.made_wall_s - ABANDONED_S))

    async def _own_folders(self) -> list[str]:
        """The folders in which this cluster may delete now."""
        if not self._owner.may_delete:
            return []
        own, *relatives = await self._store.folders()
        return [own, *(folder for folder in relatives if folder in self._settings.data.store_adopts)]

    async def foreign_folders(self) -> list[str]:
        """The folders whose files and backups this cluster will never delete. Raises StoreFault."""
        _, *relatives = await self._store.folders()
        return [folder for folder in relatives if folder not in self._settings.data.store_adopts]

    async def backed_up(self, folder: str) -> FileSet:
        """The files that a folder's backups refer to. Raises StoreFault."""
        files = FileSet()
        for backup in await backups.backups_in(self._bucket, folder):
            async for some in backups.read_files(self._bucket, backup, self._cache):
                files.update(some)
        return files

    # Deletion.

    def collect_soon(self) -> None:
        """Delete expired files in the next round."""
        self._due_s[DELETING] = 0.0

    async def _collect(self) -> float:
        if not self._store.is_listed or not self._owner.may_delete:
            return RETRY_S
        await self._store.probe()
        await self._owner.confirm()
        now_s, until_s = await self._store.now_wall_s(), self._clock.monotonic_s() + TURN_S
        own = await self._own_folders()
        for index in [one for one in self._store.indexes.values() if one.folder in own]:
            if not await self._collect_in(index, now_s, until_s):
                return RETRY_S
        if self._next_shard:
            return 0.0
        for folder in own:
            async for page in self._bucket.pages(f"{folder}/incoming"):
                await self._bucket.delete([one.key for one in page if now_s - one.stored_wall_s > INCOMING_KEPT_S])
        indexes = self._store.indexes.values()
        self._replaced_s = {name: at for name, at in self._replaced_s.items() if any(one.get(name) for one in indexes)}
        return COLLECT_EVERY_S

    async def _collect_in(self, index: Index, now_s: float, until_s: float) -> bool:
        """Delete a folder's expired files until ``until_s``, and at least some. False if nothing may be deleted now."""
        await self._consensus.read_barrier(deadline_s=PROPOSE_S)
        seq, saves = self._tables.items.newest_seq, _Saves.of(self._tables, self._replica.machine.index)
        if (in_use := await self._files.references()) is None:
            return False
        retention, number = self._files.retention, self._next_shard.pop(index.folder, 0)
        while number < SHARDS:
            garbage, checkpoints, number = await self._unreferenced(index, number, in_use, retention, now_s)
            await self._spare_backups(garbage, checkpoints)
            for sha256, entry in checkpoints.items():
                if sha256 in self._replaced_s or await self._is_replaced(index, sha256, entry, saves):
                    since_s = self._replaced_s.setdefault(sha256, self._clock.monotonic_s())
                    if self._clock.monotonic_s() - since_s >= REPLACED_KEPT_S:
                        garbage[sha256] = entry
            await self._delete(index, list(garbage.items()), seq)
            if number < SHARDS and self._clock.monotonic_s() >= until_s:
                self._next_shard[index.folder] = number
                break
        return True

    async def _unreferenced(
        self, index: Index, number: int, in_use: Container[str], retention: Retention, now_s: float
    ) -> tuple[Garbage, Garbage, int]:
        """Search some shards from ``number`` on.

        Returns the unreferenced files that have expired, the other unreferenced checkpoints, and the next shard.
        """
        expired: Garbage = {}
        checkpoints: Garbage = {}
        while number < SHARDS and len(expired) < CHOSEN_AT_ONCE:
            async for some in index.search(number, now_s, lambda keys: retention.of_all(keys).clip(min=IDLE_S)):
                for sha256, entry in some:
                    if sha256 in in_use or sha256 in retention.last_checkpoints:
                        self._replaced_s.pop(sha256, None)
                    if sha256 in in_use:
                        continue
                    if now_s - entry.used_wall_s > max(IDLE_S, retention.of(sha256)):
                        expired[sha256] = entry
                    elif entry.is_checkpoint and sha256 not in retention.last_checkpoints:
                        checkpoints[sha256] = entry
            number += 1
        return expired, checkpoints, number

    async def _spare_backups(self, *candidates: Garbage) -> None:
        """Drop the files that a backup of this cluster or of a relative refers to."""
        kept: list[Backup] = []
        for folder in await self._store.folders():
            kept += await backups.backups_in(self._bucket, folder)
        for backup in kept if any(candidates) else ():
            async for some in backups.read_files(self._bucket, backup, self._cache):
                for files in candidates:
                    for sha256 in files.keys() & some:
                        del files[sha256]
        await asyncio.to_thread(backups.prune_cache, self._cache, kept)

    async def _is_replaced(self, index: Index, sha256: str, entry: Entry, saves: _Saves) -> bool:
        """Whether an unreferenced file is from a checkpoint save that can no longer be recorded."""
        if not entry.size_bytes:
            return False
        try:
            start = await self._bucket.read_range(file_key(index.folder, sha256), 0, HEADER_BYTES_MAX)
            origin = Origin.read(io.BytesIO(start))
        except (NoSuchKey, ValueError):
            return False
        return origin != TRAINER_STATE and saves.is_over(origin)

    async def _delete(self, index: Index, garbage: Sequence[tuple[str, Entry]], seq: int) -> None:
        """``seq`` is the newest item at the time of the full scan for references."""
        for first in range(0, len(garbage), DELETED_AT_ONCE):
            await self._owner.confirm()
            await self._consensus.read_barrier(deadline_s=PROPOSE_S)
            in_use = await referenced(self._tables, seq)
            if not self.leads() or self._consensus.status().epoch != self._epoch:
                return
            async with self._bucket.within(DELETE_S):
                some = [one for one in garbage[first : first + DELETED_AT_ONCE] if one[0] not in in_use]
                count = await self.writer.delete(index, some)
            log.info("deleted files from the object store action=store_files_go count=%d", count)
