"""Counts which owners have which files, for ``data usage`` and for a deletion.

Another cluster's folder in the object store is an owner too, because it holds files without any end. The leader's
collection does not treat it as one, so those files go as soon as that hold has ended.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection
from itertools import islice, product
from typing import Final

from ringraft.api.files.sync import leader_replicator
from ringraft.api.server.route import Call
from ringraft.data.objects import backups
from ringraft.data.objects.bucket import StoreFault
from ringraft.data.objects.index import SHARDS
from ringraft.data.store import IDLE_S
from ringraft.data.volumes import VolumeFiles
from ringraft.duties.file_references import references
from ringraft.duties.run_files import FILES_AT_ONCE, UNUSED, Batch, Ownership, Part, RunFiles

UNUSED_MAX: Final = 200_000
"""One count finds about this many unused files at most, which bounds its memory."""


class Count:
    """One count on the leader. Raises Problem on any other node."""

    def __init__(self, call: Call) -> None:
        node = self._node = call.node
        self._replicator = leader_replicator(call)
        volumes = VolumeFiles(node.transfers, node.objects)
        self.files = RunFiles(node.replica.machine.tables, node.archive, volumes, self._replicator, node.files)
        self.ownership = Ownership()
        self.holds: dict[str, str] = {}
        """By the owner that stands for a folder: why it holds files, and the step that ends that."""
        self._faults: list[str] = []

    async def batches(self, singled_out: Collection[str] = ()) -> AsyncIterator[Batch]:
        """Fill ``ownership``, and yield the files of this cluster's owners meanwhile. Raises ArchiveBusy."""
        await self._node.replica.wait_archived()
        folders = await self._add_backups()
        indexes = self._node.objects.indexes if self._node.objects else {}
        stored_in = [indexes[folder] for folder in folders if folder in indexes]
        async for batch in self.files.all(singled_out):
            await self._add(batch)
            for index in stored_in if batch.is_made else ():
                held = [sha256 for sha256 in batch.files if index.get(sha256.hex()) is not None]
                await self._add(Batch(_owner_of(index.folder), batch.part, held, is_old=True))
            yield batch

    async def _add(self, batch: Batch) -> None:
        names = list(map(bytes.hex, batch.files))
        self.ownership.add(batch, names, await self.files.sizes(names, is_old=batch.is_old))

    async def add_unused(self) -> list[bytes]:
        """After ``batches``, give the files that nothing has or refers to the owner ``UNUSED``, and return them.

        A file that was used within ``IDLE_S`` may be a part of an upload in progress. Raises ArchiveBusy.
        """
        if self.files.unread:
            return []
        names = await self._idle_without_owner()
        if names:
            async for reference in references(self._node.replica.machine.tables):
                names.difference_update(reference.files)
        permanent = await self._replicator.permanent_files() if names else ()
        unused: list[bytes] = []
        left = iter(names)
        while some := list(islice(left, FILES_AT_ONCE)):
            files = [bytes.fromhex(name) for name in some if name not in permanent]
            await self._add(Batch(UNUSED, Part.RECORDS, files, is_made=True, is_old=True))
            unused += files
            await asyncio.sleep(0)
        return unused

    async def _idle_without_owner(self) -> set[str]:
        unowned, names = await asyncio.to_thread(self.ownership.unowned), set[str]()
        catalog, now_s, store = self._replicator.catalog, self._node.clock.monotonic_s(), self._node.objects
        for shard in catalog.names():
            names.update(name for name in unowned(shard) if catalog.age_s(name, now_s) > IDLE_S)
            if len(names) >= UNUSED_MAX:
                return names
            await asyncio.sleep(0)
        if store is None:
            return names
        try:
            now_wall_s = await store.now_wall_s()
        except StoreFault as fault:
            self._faults.append(f"the unused files in the store are not counted: {fault}")
            return names
        for index, number in product(list(store.indexes.values()), range(SHARDS)):
            async for some in index.search(number, now_wall_s, lambda keys: 0.0 * keys + IDLE_S):
                names.update(unowned([name for name, entry in some if now_wall_s - entry.used_wall_s > IDLE_S]))
                if len(names) >= UNUSED_MAX:
                    return names
        return names

    async def _add_backups(self) -> list[str]:
        """Add the files of the backups that nothing will replace. Returns the other clusters' folders."""
        store, upkeep = self._node.objects, self._node.store_upkeep
        if store is None or upkeep is None:
            return []
        try:
            foreign = await upkeep.foreign_folders()
            for folder in (*foreign, *(() if self._node.settings.backup.every_s else [store.folder])):
                self.holds[_owner_of(folder)] = await self._why_held(folder)
                names = iter(await upkeep.backed_up(folder))
                while some := list(map(bytes.fromhex, islice(names, FILES_AT_ONCE))):
                    await self._add(Batch(_owner_of(folder), Part.RECORDS, some, is_old=True))
                    await asyncio.sleep(0)
        except StoreFault as fault:
            self._faults.append(f"what the backups in the store hold is not counted: {fault}")
            return []
        return foreign

    async def _why_held(self, folder: str) -> str:
        store = self._node.objects
        assert store is not None
        if folder == store.folder:
            return "its backups have them, and none is replaced while backup.every_s is 0"
        adoption = f"if this cluster has replaced that one, add {folder} to data.store_adopts"
        whole = [backup for backup in await backups.backups_in(store.bucket, folder) if backup.size_bytes]
        maker = await backups.maker_of(store.bucket, whole[-1]) if whole else None
        if maker is None:
            return f"it belongs to another cluster; {adoption}"
        removal = f"if nobody needs its backups, run 'ringraft backup remove {store.url}/{folder}'"
        return f"it belongs to the cluster {maker.cluster_id}; {adoption}, or {removal}"

    def warnings(self) -> list[str]:
        """Return why the sizes may be wrong."""
        warnings = [f"some games are not counted: {fault}" for fault in list(self.files.unread.values())[:1]]
        if not self._replicator.has_settled():
            warnings.append("the nodes are still reporting their files to the leader, so the sizes may be too low")
        return [*warnings, *self._faults]


def _owner_of(folder: str) -> str:
    return f"the store's folder {folder}"
