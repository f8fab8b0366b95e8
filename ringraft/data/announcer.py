"""Reports this node's files to the leader and carries out the leader's replication orders.

The orders are to fetch a file or to delete one. The node opens every connection itself, so replication also works
behind NAT.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import Callable, Mapping
from typing import Any, Final, Protocol

from ringraft.base.clock import wall_s
from ringraft.client import ClientError
from ringraft.client.fields import fields_of, if_given
from ringraft.data.download import Peer
from ringraft.data.files import NEWEST_MAX, Files
from ringraft.data.inventory import Changes, Folder, Inventory, changes
from ringraft.data.plan import ONLY_HERE_MAX
from ringraft.data.store import IDLE_S, StoreError
from ringraft.data.transfer import COPY, TransferFailed, Transfers
from ringraft.requests.files import (
    FAULT_CHARS_MAX,
    FAULTS_ANNOUNCED_MAX,
    AnnouncedFile,
    FailedDownload,
    FileAnnouncement,
)

log = logging.getLogger(__name__)

PATH: Final = "/data/announce"
FILES_PER_ANNOUNCEMENT: Final = 500
"""The leader needs a few milliseconds to validate and record this many."""
LOOK_S: Final = 0.5
"""How often a node checks whether the leader has changed."""
WORKER_PACES: Final = 4
"""In a large cluster a worker announces once in this many heartbeats. The voters announce what it has delivered."""
FETCHES_AT_ONCE: Final = 2


class Leader(Protocol):
    """The part of the cluster client that the announcer uses."""

    async def post(self, path: str, body: Mapping[str, Any]) -> Any: ...


class Announcer:
    """Reports this node's files to the leader, and fetches or deletes files as the leader orders."""

    def __init__(
        self,
        node_id: str,
        files: Files,
        transfers: Transfers,
        leader: Leader,
        *,
        locate: Callable[[str], Peer | None],
        every_s: float,
        leader_id: Callable[[], str | None] = lambda: None,
        pace_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """``locate`` returns the address of a node, or None if it is unknown."""
        self._node_id = node_id
        self._files = files
        self.transfers = transfers
        self._leader = leader
        self._locate = locate
        self._every_s = every_s
        self._leader_id = leader_id
        self._pace_s = pace_s
        self._inventory = Inventory(files)
        self._is_listed = False
        self._catalog: str | None = None
        """The id of the leader's catalog that has received ``_announced``; None before the first announcement."""
        self._announced: dict[str, Folder] = {}
        self._has_backlog = False
        """Whether changes of the last scan are still to be announced."""
        self._faults: list[Any] = []
        self._fetching: dict[str, asyncio.Task[None]] = {}
        self._ordered: set[str] = set()
        """The files that the leader last told this node to fetch. It repeats that order until they are announced."""
        self._fetch_slots = asyncio.Semaphore(FETCHES_AT_ONCE)
        self._changed = asyncio.Event()
        self._tells_room_files = self._tells_deficit = False
        self._again_s = math.inf
        """The leader wants the next announcement within this time."""
        files.only_here = None

    def has(self, sha256: str) -> bool:
        """Whether the file was in the store at the last scan. Does not read the disk."""
        return sha256 in self._files.newest() or self._inventory.had(sha256)

    async def run(self) -> None:
        """Report this node's files to the leader and carry out its copy and delete orders, until cancelled."""
        try:
            while True:
                leader_id = self._leader_id()
                if not await self.announce():
                    await self._rest(leader_id)
        finally:
            for task in self._fetching.values():
                task.cancel()

    async def _rest(self, leader_id: str | None) -> None:
        """Wait for the next round. A new leader knows no files, so it is told at once."""
        self._changed.clear()
        pace_s = 0.0 if self.transfers.is_durable else self._pace_s()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(min(self._again_s, max(self._every_s, WORKER_PACES * pace_s))):
                while not self._changed.is_set() and self._leader_id() in (leader_id, None):
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(LOOK_S):
                            await self._changed.wait()

    async def announce(self) -> bool:
        """Report the changes in this node's files to the leader, and accept its orders.

        Returns whether more changes wait.
        """
        self._again_s = math.inf
        try:
            changes = await self._changes()
            room_bytes = await self._files.on_disk(self._files.store.offered_bytes)
            room_files = await self._files.on_disk(self._files.store.room_files)
        except OSError as fault:
            log.error("cannot list the content store action=files_unlisted fault=%s", fault)
            return False
        faults, self._has_backlog = self._faults[:FAULTS_ANNOUNCED_MAX], False
        now_s = wall_s()
        announced = fields_of(lambda: AnnouncedFile)
        body = fields_of(lambda: FileAnnouncement)(
            node_id=self._node_id,
            catalog=self._catalog,
            is_all=changes.is_all,
            room_bytes=max(0, room_bytes),
            files=[
                announced(sha256=name, size_bytes=file.size_bytes, age_s=round(max(0.0, now_s - file.used_wall_s), 1))
                for name, file in changes.new.items()
            ],
            gone=changes.gone,
            faults=faults,
            room_files=if_given(max(0, room_files) if self._tells_room_files and room_files is not None else None),
            deficit_bytes=if_given(max(0, -room_bytes) if self._tells_deficit else None),
            deficit_files=if_given(max(0, -(room_files or 0)) if self._tells_deficit else None),
        )
        try:
            answer = await self._leader.post(PATH, body)
        except ClientError as fault:
            log.info("cannot announce files to the leader action=announce_waits error=%s", fault)
            return False
        self._tells_room_files = answer.get("takes_room_files", False)
        self._tells_deficit = answer.get("takes_deficit", False)
        if not answer["is_known"]:
            # The leader has changed, and the new one needs the full inventory.
            self._catalog, self._announced = None, {}
            return True
        self._catalog = answer["catalog"]
        self._announced |= changes.announced
        self._has_backlog = not changes.is_all
        del self._faults[: len(faults)]
        self._again_s = answer.get("again_s") or math.inf
        await self._carry_out(answer)
        return await self._remove(answer) or self._has_backlog

    async def _changes(self) -> Changes:
        if not self._has_backlog:
            await self._inventory.scan()
        if not self._is_listed:
            self._files.note_earlier(await self._files.on_disk(self._inventory.newest, NEWEST_MAX))
            self._is_listed = True
        hidden = set() if self.transfers.is_durable else await self._files.on_disk(self._being_uploaded)
        folders = self._inventory.folders
        return await self._files.on_disk(changes, folders, self._announced, hidden, FILES_PER_ANNOUNCEMENT)

    def _being_uploaded(self) -> set[str]:
        """The files that a worker does not announce yet: the leader would order a voter to fetch them a second time."""
        store, hidden = self._files.store, self._files.unsent()
        for sha256 in store.checkpoint_files():
            with contextlib.suppress(FileNotFoundError):
                if wall_s() - store.path(sha256).stat().st_mtime < IDLE_S:
                    hidden.add(sha256)
        return hidden - self._ordered

    async def _carry_out(self, answer: Mapping[str, Any]) -> None:
        if not self.transfers.is_durable and (only_here := answer.get("only_here", ())) is not None:
            self._files.only_here = frozenset(only_here) if len(only_here) < ONLY_HERE_MAX else None
        if "has_store" in answer:
            self.transfers.note_store(has_store=answer["has_store"])
        self._ordered = {order["sha256"] for order in answer["fetch"]}
        for order in answer["fetch"]:
            if order["sha256"] not in self._fetching:
                task = asyncio.create_task(self._fetch(order["sha256"], order["from"]))
                self._fetching[order["sha256"]] = task

    async def _remove(self, answer: Mapping[str, Any]) -> bool:
        """Delete the files that the leader names. Returns whether the next scan will find any of them gone."""
        if not answer["remove"]:
            return False
        gone = await self._files.expire(answer["remove"], answer.get("idle_s", {}))
        if gone:
            log.info("deleted files action=file_removed count=%d first=%s", len(gone), gone[0])
        return any(map(self._inventory.had, gone))

    async def _fetch(self, sha256: str, source: str) -> None:
        try:
            async with self._fetch_slots:
                peer = self._locate(source)
                await self.transfers.fetch(sha256, first=() if peer is None else (peer,), why=COPY)
        except (TransferFailed, StoreError) as fault:
            log.warning("cannot fetch a replica action=copy_failed sha256=%s fault=%s", sha256, fault)
            self._faults.append(fields_of(lambda: FailedDownload)(sha256=sha256, detail=str(fault)[:FAULT_CHARS_MAX]))
        finally:
            del self._fetching[sha256]
            if not self._fetching:
                self._changed.set()
