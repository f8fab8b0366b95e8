"""A voter's connection to the store: finds and reads files, and tests whether the store works."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ringraft.base.clock import Clock
from ringraft.base.filenames import FileName
from ringraft.client import presigned
from ringraft.data.objects.access import Access, BadAccess
from ringraft.data.objects.bucket import Bucket, Object, StoreFault
from ringraft.data.objects.index import Index
from ringraft.data.objects.layout import USED, file_key, parts_of, relatives_of
from ringraft.data.objects.trial import try_everything
from ringraft.responses.parts import Store, StoredBackup

log = logging.getLogger(__name__)

ANSWER_S: Final = 10.0
"""A store that takes longer for a probe or a lookup counts as failing."""
REPROBE_S: Final = 1.0
"""The pause between probes while the store fails, and the shortest pause at all."""
PROBE_EVERY_S: Final = 30.0
"""The default of ``data.sync_s``. It also stands for a stored probe that does not state its interval."""
PROBE_LATE_S: Final = 60.0
"""A voter whose probe is overdue by this long counts as stopped. That allows for a slow store and for a restart."""
TRIAL_EVERY_S: Final = 600.0
"""How often a probe goes on to try every kind of request. It does so each time while something fails."""
REPORT_S: Final = 60.0
"""How long another node's report that it cannot upload is shown, unless it is repeated."""
SHOWN_MAX: Final = 20


@dataclass(frozen=True, slots=True)
class Located:
    """A file in the store."""

    folder: str
    sha256: str
    size_bytes: int
    new_name: FileName | None
    """The name that replaces the one with which the file was first uploaded."""

    def key_at(self, offset: int) -> str:
        return file_key(self.folder, self.sha256, offset // presigned.PART_BYTES)


class ObjectStore:
    """The store as one voter sees it. Methods that ask the store raise StoreFault."""

    def __init__(
        self,
        access: Callable[[], Access],
        *,
        node_id: str,
        folder: Callable[[], str | None],
        clock: Clock,
        directory: Path,
    ) -> None:
        """``folder`` returns the cluster's folder, or None before the cluster has formed. Raises BadAccess.

        ``directory`` is for the indexes alone.
        """
        self._directory = directory
        self._access = access
        try:
            self.bucket = Bucket(access())
        except StoreFault as fault:
            raise BadAccess(str(fault)) from None
        self.url = self.bucket.access.url
        self.clock = clock
        self._node_id = node_id
        self._folder = folder
        self._relatives: list[str] | None = None
        self._relatives_of: str | None = None
        """The cluster's folder when ``_relatives`` was listed."""
        self._probe_now = asyncio.Event()
        self._probe_every_s = PROBE_EVERY_S
        self._listing = asyncio.Lock()
        self.probe_fault: str | None = None
        self._trial_fault: str | None = None
        self._trial_due_s = -math.inf
        self.keeps_versions = False
        """Whether deleting frees no space. Only the leader finds that out."""
        self.is_readable = False
        """Whether the last probe could list the store. A full store can still be read, and deleted from."""
        self.upkeep_faults: dict[str, str] = {}
        """By the leader's task: why it last failed."""
        self._reports: dict[str, tuple[str, float]] = {}
        self.damaged: set[str] = set()
        """Stored files that were read and did not match their hash."""
        self.indexes: dict[str, Index] = {}
        """By folder. Empty unless this voter leads."""
        self.last_backup: StoredBackup | None = None
        self.backup_uploaded_bytes = 0
        self.unmoved = 0
        """The files on this voter's disk that are not known to be in the store."""

    @property
    def folder(self) -> str:
        """The folder that this cluster writes to."""
        if (folder := self._folder()) is None:
            raise StoreFault(f"the object store {self.url} is not in use until the cluster has formed")
        return folder

    @property
    def is_ready(self) -> bool:
        """Whether the cluster has formed, and the last probe succeeded."""
        return self._relatives is not None and self.probe_fault is None

    async def folders(self) -> list[str]:
        """The folders to read from: this cluster's, and then its relatives'."""
        folder = self.folder
        if self._relatives is None or self._relatives_of != folder:
            self._relatives = relatives_of(folder, await self.bucket.folders())
            self._relatives_of = folder
        return [folder, *self._relatives]

    # What the leader has listed.

    async def relist(self) -> None:
        """List the files of all folders. Call it only on the leader."""
        async with self._listing:
            for index in self.indexes.values():
                index.outdate()
            await self._list(math.inf)

    async def list_stale(self, for_s: float) -> None:
        """Go on with what is left to list, for about ``for_s``, unless ``relist`` runs. Call it only on the leader."""
        if not self._listing.locked():
            async with self._listing:
                await self._list(for_s)

    async def _list(self, for_s: float) -> None:
        folders = await self.folders()
        self.indexes = {
            one: self.indexes[one] if one in self.indexes else Index(one, self._directory / one) for one in folders
        }
        for index in self.indexes.values():
            if index.is_stale:
                await index.list(self.bucket, for_s)

    @property
    def is_stale(self) -> bool:
        """Whether something is left to list."""
        is_known = bool(self.indexes) and self.indexes.keys() >= set(self._relatives or ())
        return not is_known or any(index.is_stale for index in self.indexes.values())

    async def drop_indexes(self) -> None:
        """Forget what was listed. Another leader may have changed the store."""
        self.indexes = {}
        await asyncio.to_thread(shutil.rmtree, self._directory, ignore_errors=True)

    @property
    def is_listed(self) -> bool:
        """Whether ``size`` knows every stored file."""
        return bool(self.indexes) and all(index.is_listed for index in self.indexes.values())

    def size(self, sha256: str) -> int | None:
        """The size of a stored file, or None. This sends no request."""
        for index in self.indexes.values() if sha256 not in self.damaged else ():
            if (entry := index.get(sha256)) is not None:
                return entry.size_bytes
        return None

    # Reading.

    async def locate(self, sha256: str) -> Located | None:
        try:
            async with self.bucket.within(ANSWER_S):
                for folder in await self.folders():
                    if (found := await self._locate(folder, sha256)) is not None:
                        return found
        except StoreFault:
            self.suspect()
            raise
        return None

    async def _locate(self, folder: str, sha256: str) -> Located | None:
        entry = self.indexes[folder].get(sha256) if folder in self.indexes else None
        if entry is not None and not entry.has_note and entry.size_bytes < presigned.PART_BYTES:
            return Located(folder, sha256, entry.size_bytes, None)
        if (parts := await parts_of(self.bucket, folder, sha256)) is None:
            return None
        note = await self.bucket.read(file_key(folder, sha256, USED)) or b""
        return Located(
            folder, sha256, sum(part.size_bytes for part in parts), FileName.of(note.decode(errors="replace"))
        )

    async def name(self, file: Located) -> FileName | None:
        async with self.bucket.within(ANSWER_S):
            return file.new_name or FileName.parse(await self.bucket.disposition(file.key_at(0)))

    async def read(self, file: Located, offset: int, length: int) -> bytes:
        """Read a range, which is shorter at the end of the file."""
        data, end = b"", min(file.size_bytes, offset + length)
        while (at := offset + len(data)) < end:
            first = at % presigned.PART_BYTES
            data += await self.bucket.read_range(file.key_at(at), first, min(end - at, presigned.PART_BYTES - first))
        return data

    # Health.

    async def watch(self, every_s: float) -> None:
        """Probe the store until cancelled: every ``every_s``, and sooner after a failure."""
        self._probe_every_s = every_s
        while True:
            self._probe_now.clear()
            await self.probe()
            await self.try_when_due()
            await asyncio.sleep(min(REPROBE_S, every_s))
            if self.probe_fault is None and self.is_readable:
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(self._probe_now.wait(), max(0.0, every_s - REPROBE_S))

    def suspect(self) -> None:
        """A request has failed, so probe the store soon."""
        self._probe_now.set()
        self._trial_due_s = -math.inf

    async def try_when_due(self) -> None:
        """Try every kind of request. A failure is shown, but stops no upload: that kind may not concern it."""
        if not self.is_ready:
            self._trial_fault, self._trial_due_s = None, -math.inf
        elif self._trial_fault is not None or self.clock.monotonic_s() >= self._trial_due_s:
            self._trial_due_s = self.clock.monotonic_s() + TRIAL_EVERY_S
            try:
                await try_everything(self.bucket, f"{self.folder}/trial-{self._node_id}")
            except StoreFault as fault:
                if self._trial_fault != str(fault):
                    log.warning("%s action=store_fails", fault)
                self._trial_fault = str(fault)
            else:
                self._trial_fault = None

    async def probe(self) -> None:
        """Load changed credentials, list the prefix and write an object. Sets ``probe_fault``."""
        is_readable = False
        try:
            if (access := await asyncio.to_thread(self._access)) != self.bucket.access:
                await asyncio.to_thread(self.bucket.use, access)
            async with self.bucket.within(ANSWER_S):
                # Listing comes first, because some stores create a misspelled bucket when it is written to.
                names = await self.bucket.folders()
                if (folder := self._folder()) is not None:
                    self._relatives, is_readable = relatives_of(folder, names), True
                    self._relatives_of = folder
                    await self.bucket.write(f"{folder}/probe-{self._node_id}", b"%d" % math.ceil(self._probe_every_s))
        except (StoreFault, BadAccess) as fault:
            if self.probe_fault != str(fault):
                log.warning("%s action=store_fails", fault)
            self.probe_fault = str(fault)
        else:
            if self.probe_fault is not None:
                log.info("the object store works again action=store_works")
            self.probe_fault = None
        self.is_readable = is_readable

    def check_writable(self) -> None:
        """Raises StoreFault if the last probe failed, so that no one sends bytes that would be refused."""
        if self.probe_fault is not None:
            raise StoreFault(self.probe_fault)

    async def now_wall_s(self) -> float:
        """The earlier of this voter's time and the store's, so that one wrong clock expires no file."""
        probe = await self.bucket.head(f"{self.folder}/probe-{self._node_id}")
        return min(self.clock.wall_ms() / 1000, 0.0 if probe is None else probe.stored_wall_s)

    def report(self, who: str, fault: str | None) -> None:
        """Record why ``who`` cannot upload, or with None that it has succeeded."""
        self._reports.pop(who, None)
        if fault is not None:
            self.suspect()
            self._reports[who] = fault, self.clock.monotonic_s()
            if len(self._reports) > SHOWN_MAX:
                del self._reports[next(iter(self._reports))]

    @property
    def fault(self) -> str | None:
        """The most important thing that is wrong with the store, or None."""
        since_s = self.clock.monotonic_s() - REPORT_S
        reports = [f"{who} cannot upload: {why}" for who, (why, at_s) in self._reports.items() if at_s > since_s]
        upkeep = [f"{task} failed: {why}" for task, why in self.upkeep_faults.items()]
        damaged = [
            f"the stored file {sha256} is damaged; upload it again with: ringraft data put" for sha256 in self.damaged
        ]
        return self.probe_fault or self._trial_fault or next(iter(reports[-1:] + upkeep + damaged), None)

    def status(self) -> Store:
        """The store's part of ``/status``. Only the leader knows the totals and the last backup."""
        indexes = self.indexes.values()
        return {
            "url": self.url,
            "folder": self._folder(),
            "fault": self.fault,
            "files": sum(map(len, indexes)) if self.is_listed else None,
            "size_bytes": sum(index.size_bytes for index in indexes) if self.is_listed else None,
            "keeps_versions": self.keeps_versions,
            "unmoved": self.unmoved,
            "last_backup": self.last_backup,
        }


async def find_running_voter(bucket: Bucket, folder: str, on_wait: Callable[[float], None]) -> str | None:
    """Return a voter that still writes its probe into a folder, or None once all are overdue. Raises StoreFault.

    A recent probe may be a voter's last, so this waits for the next one, and tells ``on_wait`` the most seconds.
    """
    prefix = f"{folder}/probe-"

    async def list_probes() -> set[Object]:
        return {stored for stored in await bucket.direct_objects(folder) if stored.key.startswith(prefix)}

    # The time is the store's own. This also fails if the store is full, when no voter can write a probe.
    await bucket.write(f"{folder}/clock", b"clock")
    clock = await bucket.head(f"{folder}/clock")
    await bucket.delete([f"{folder}/clock"])
    probes, wait_s = await list_probes(), 0.0
    for probe in probes:
        content = await bucket.read(probe.key) or b""
        every_s = int(content) if content.isdigit() else PROBE_EVERY_S
        age_s = 0.0 if clock is None else clock.stored_wall_s - probe.stored_wall_s
        wait_s = max(wait_s, every_s + PROBE_LATE_S - age_s)
    if wait_s:
        on_wait(wait_s)
    for _ in range(math.ceil(wait_s / REPROBE_S)):
        await asyncio.sleep(REPROBE_S)
        if written := await list_probes() - probes:
            return min(written).key.removeprefix(prefix)
    return None
