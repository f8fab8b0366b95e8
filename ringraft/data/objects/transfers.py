"""A node's transfers in a cluster that may have a store. Without one, files go to and come from other nodes."""

from __future__ import annotations

import asyncio
import contextlib
import io
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from ringraft.base.filenames import FileName
from ringraft.client import ApiError, Client, ClientError, presigned
from ringraft.client.small_files import SMALL_FILE_BYTES_MAX, fetch_many
from ringraft.data.download import PIECE_BYTES, Peer
from ringraft.data.files import Gap
from ringraft.data.small_files import STORED_TOGETHER
from ringraft.data.store import CHECKPOINT_MAGIC, HashMismatch, NoRoom, SmallFile, StoreError
from ringraft.data.transfer import (
    PATIENCE_S,
    RESULT,
    RESUMES_MAX,
    STORE_LABEL,
    StoreUnavailable,
    TransferFailed,
    Transfers,
)

UNFINISHED_MAX: Final = 1024
"""The most failed uploads whose digests and progress are remembered for the next try."""
AT_ONCE: Final = 8
"""Uploads, and downloads, of one node. On a slow link more would take the link from heartbeats and renewals."""


class StoreTransfers(Transfers):
    """Transfers that use the cluster's object store if it has one."""

    def __init__(self, *arguments: Any, cluster: Client, node_id: str, ask_every_s: float, **options: Any) -> None:
        """A cluster without a store is asked again after ``ask_every_s``."""
        super().__init__(*arguments, **options)
        self._keeping = asyncio.Lock()
        self._cluster = cluster
        self._node_id = node_id
        self._ask_every_s = ask_every_s
        self._ask_at_s = 0.0
        self._unfinished: dict[str, presigned.Sending] = {}
        self._uploads, self._downloads = asyncio.Semaphore(AT_ONCE), asyncio.Semaphore(AT_ONCE)
        self._through_voter: set[str] = set()
        """Files whose upload broke off on a slow link. They go to a voter, which keeps what has arrived."""

    def note_store(self, *, has_store: bool) -> None:
        """The leader says so in each round of announcements, so the question is asked only if one is missed."""
        self.files.has_store |= has_store
        self._ask_at_s = self._clock.monotonic_s() + 2 * self._ask_every_s

    async def _uses_store(self) -> bool:
        if not self.files.has_store and self._clock.monotonic_s() >= self._ask_at_s:
            self.files.has_store = await presigned.has_store(self._cluster)
            self._ask_at_s = self._clock.monotonic_s() + self._ask_every_s
        return self.files.has_store

    async def _fetch(self, sha256: str, first: Sequence[Peer]) -> int:
        """Download from the store. Other nodes are asked for a file that is not moved yet, or if the store fails."""
        fault: Exception | None = None
        if not first and await self._uses_store():
            try:
                if (size := await self._download(sha256)) is not None:
                    self.files.note_elsewhere(sha256)
                    return size
            except presigned.NoStore:
                self.files.has_store = False
            except HashMismatch:
                await presigned.report_damage(self._cluster, sha256)
                fault = TransferFailed(f"the copy of file {sha256} in the object store is damaged, and no node has one")
            except StoreError as error:
                raise TransferFailed(f"file {sha256} cannot be fetched: this node: {error}") from None
            except ClientError as error:
                fault = StoreUnavailable(f"file {sha256} cannot be fetched: {presigned.reason(error)}")
        try:
            return await super()._fetch(sha256, first)
        except TransferFailed:
            if fault is None:
                raise
        raise fault

    async def fetch_small(self, sizes: Mapping[str, int]) -> None:
        if not await self._uses_store():
            await super().fetch_small(sizes)
            return
        arrived: list[SmallFile] = []
        await fetch_many(sizes, lambda sha256: self._download_small(sha256, arrived))
        with contextlib.suppress(StoreError):
            await self._keep_arrived(arrived)

    async def _download_small(self, sha256: str, arrived: list[SmallFile]) -> bool:
        """Add a file to ``arrived``, and store those if they are a batch. False if the store or the disk fails."""
        try:
            source = await presigned.locate(self._cluster, sha256)
            if source is not None and source.size_bytes <= SMALL_FILE_BYTES_MAX:
                data = b"".join([piece async for piece in source.pieces(0, SMALL_FILE_BYTES_MAX)])
                self.traffic.count(in_bytes=len(data))
                name = "" if source.name is None else source.name.text
                arrived.append(SmallFile(sha256, name, data))
                await self._keep_arrived(arrived, files_min=STORED_TOGETHER)
        except (presigned.NoStore, ClientError, StoreError):
            return False
        return True

    async def _keep_arrived(self, arrived: list[SmallFile], files_min: int = 1) -> None:
        """Move the files from ``arrived`` to the disk, if there are enough. Raises StoreError."""
        if len(arrived) < files_min:
            return
        async with self._keeping:  # Downloads wait here for a slow disk, which bounds their memory.
            if len(arrived) >= files_min:
                batch = arrived.copy()
                arrived.clear()
                await self._keep_small(batch, Peer(STORE_LABEL))

    async def _download(self, sha256: str) -> int | None:
        """Return the file's size once it is on this node, or None if the store lacks it."""
        if (source := await presigned.locate(self._cluster, sha256)) is None:
            return None
        for _ in range(RESUMES_MAX):
            offset = await self.files.arrived(sha256, source.size_bytes)
            try:
                await self._receive(source, offset)
            except Gap:
                continue  # A concurrent upload to this node has moved the offset.
            except HashMismatch:
                if not offset:
                    raise
            except presigned.Vanished:
                return None
            else:
                return source.size_bytes
        return None

    async def _receive(self, source: presigned.Source, offset: int) -> None:
        if offset == source.size_bytes:
            await self.files.append(source.sha256, offset, offset, b"", source.name)
        async with self._downloads, contextlib.aclosing(source.pieces(offset, PIECE_BYTES)) as pieces:
            async for piece in pieces:
                self.traffic.count(in_bytes=len(piece))
                if (await self.files.append(source.sha256, offset, source.size_bytes, piece, source.name)).is_whole:
                    return
                offset += len(piece)

    async def deliver(self, sha256: str) -> int:
        """Upload the file to the store, or without one to other nodes. Raises TransferFailed, StoreError."""
        if not await self._uses_store():
            return await super().deliver(sha256)
        if sha256 in self._through_voter:
            errors: dict[str, str] = {}
            # The voter puts the file into the store, and the upload below then finds it there.
            for voter in await self._upload_to_voters(sha256, 1, errors, self._clock.monotonic_s() + PATIENCE_S):
                await self._have_replicated(voter, sha256)
                self._unfinished.pop(sha256, None)  # The leader looks for the stored file only at an upload's start.
            self._through_voter.discard(sha256)
        with contextlib.suppress(presigned.NoStore):
            await self.upload(sha256)
            return 1
        return await super().deliver(sha256)

    async def upload_batches(self, sizes: Mapping[str, int]) -> Counter[str]:
        return Counter() if await self._uses_store() else await super().upload_batches(sizes)

    async def replicate(self, sha256: str, name: FileName | None, *, needs_other: bool) -> list[str]:
        """The user has sent the file to this node already, so other voters take copies while the store fails."""
        if await self._uses_store():
            await self.files.set_name(sha256, name)
            with contextlib.suppress(presigned.NoStore, StoreUnavailable):
                return [await self.upload(sha256, renames=name is not None)]
        return await super().replicate(sha256, name, needs_other=needs_other)

    async def upload(self, sha256: str, *, renames: bool = False, age_s: float = 0.0) -> str:
        """Upload a file of this node, and return the store's URL. Raises NoStore, StoreUnavailable, StoreError."""
        name, file = await self.files.open_with_name(sha256)
        with file:
            sending = self._unfinished.pop(sha256, None)
            if sending is None:
                sending = await self.files.on_disk(presigned.Sending.of, file, self._node_id)
                if sending.sha256 != sha256:
                    raise HashMismatch(f"the copy of file {sha256} on this node does not match its hash")
                await self.files.on_disk(file.seek, 0, io.SEEK_SET)
                sending.is_checkpoint = await self.files.on_disk(file.read, len(CHECKPOINT_MAGIC)) == CHECKPOINT_MAGIC
            sending.name, sending.age_s, before = name and replace(name, renames=renames), age_s, sending.sent_bytes
            try:
                async with self._uploads:
                    url = await presigned.upload(self._cluster, file, sending)
            except presigned.NoStore:
                self.files.has_store = False
                raise
            except ClientError as error:
                if isinstance(error, ApiError) and error.code == "too_large":
                    raise NoRoom(error.detail) from None
                if len(self._unfinished) < UNFINISHED_MAX:
                    self._unfinished[sha256] = sending
                    if isinstance(error, presigned.Interrupted) and not self.is_durable:
                        self._through_voter.add(sha256)
                raise StoreUnavailable(f"file {sha256} cannot be uploaded: {presigned.reason(error)}") from None
            finally:
                self.synced_bytes[RESULT] += sending.sent_bytes - before
                self.traffic.count(out_bytes=sending.sent_bytes - before)
        self.files.note_elsewhere(sha256)
        return url
