"""Every node's part in keeping files: it tells the leader what lies here, and does what it is asked to.

Asked for is only what a node can do by itself: fetch a file, or forget one. So a node that takes no connections
takes part like any other, and nobody writes to its disk.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Mapping
from itertools import islice
from typing import Any, Final, Protocol

from ringraft.client import ClientError
from ringraft.data.download import Place
from ringraft.data.files import Files
from ringraft.data.inventory import Inventory, differences
from ringraft.data.store import StoreError
from ringraft.data.transfer import COPY, Courier, NotCarried

log = logging.getLogger(__name__)

PATH: Final = "/data/announce"
FILES_PER_WORD: Final = 2000
"""About 200 KiB of JSON."""
FETCHES_AT_ONCE: Final = 2
FAULTS_TOLD_MAX: Final = 64
FAULT_CHARS_MAX: Final = 300


class Leader(Protocol):
    """What it uses of a client of the cluster."""

    async def post(self, path: str, body: Mapping[str, Any]) -> Any: ...


class Announcer:
    """Of one node."""

    def __init__(
        self,
        node_id: str,
        files: Files,
        courier: Courier,
        leader: Leader,
        *,
        place: Callable[[str], Place | None],
        every_s: float,
    ) -> None:
        """``place`` says how a node is asked; None when nobody knows."""
        self._node_id = node_id
        self._files = files
        self.courier = courier
        self._leader = leader
        self._place = place
        self._every_s = every_s
        self._inventory = Inventory(files.store)
        self._catalog: str | None = None
        """The memory that ``_told`` was told to; None before the first word."""
        self._told: dict[str, float] = {}
        """When each file had come or been used."""
        self._faults: list[dict[str, str]] = []
        self._fetching: dict[str, asyncio.Task[None]] = {}
        self._turns = asyncio.Semaphore(FETCHES_AT_ONCE)
        self._news = asyncio.Event()
        self.trainers: tuple[str, ...] = ()
        """Where files of games are wanted first, as the leader says."""

    def has(self, sha256: str) -> bool:
        """Whether a file lies here, as it was when this node looked last; reads no disk."""
        return sha256 in self._files.newest() or self._inventory.had(sha256)

    async def run(self) -> None:
        """Tell and do, until cancelled."""
        try:
            while True:
                if not await self.tell():
                    self._news.clear()
                    try:
                        async with asyncio.timeout(self._every_s):
                            await self._news.wait()
                    except TimeoutError:
                        pass
        finally:
            for task in self._fetching.values():
                task.cancel()

    async def tell(self) -> bool:
        """Say what is new and take the answer; whether there is more to say at once."""
        try:
            lying = await self._files.on_disk(self._inventory.look)
            room_bytes = await self._files.on_disk(self._files.store.room_bytes)
        except OSError as fault:
            log.error("the files here cannot be listed action=files_unlisted fault=%s", fault)
            return False
        new, gone = await self._files.on_disk(differences, lying, self._told)
        some = dict(islice(new.items(), FILES_PER_WORD))
        gone, faults = gone[:FILES_PER_WORD], self._faults[:FAULTS_TOLD_MAX]
        now_s = time.time()
        body = {
            "node_id": self._node_id,
            "catalog": self._catalog,
            "is_all": len(some) == len(new),
            "room_bytes": max(0, room_bytes),
            "files": [
                {"sha256": name, "size_bytes": each.size_bytes, "age_s": round(max(0.0, now_s - each.used_wall_s), 1)}
                for name, each in some.items()
            ],
            "gone": gone,
            "faults": faults,
        }
        try:
            answer = await self._leader.post(PATH, body)
        except ClientError as fault:
            log.info("nobody hears what lies here action=announce_waits error=%s", fault)
            return False
        if not answer["is_known"]:
            # Another leader: it is told everything from the beginning.
            self._catalog, self._told = None, {}
            return True
        self._catalog = answer["catalog"]
        self._told |= {name: each.used_wall_s for name, each in some.items()}
        for name in gone:
            del self._told[name]
        del self._faults[: len(faults)]
        await self._do(answer)
        return len(some) < len(new)

    async def _do(self, answer: Mapping[str, Any]) -> None:
        self.trainers = tuple(answer["trainers"])
        for order in answer["fetch"]:
            if order["sha256"] not in self._fetching:
                task = asyncio.create_task(self._fetch(order["sha256"], order["from"]))
                self._fetching[order["sha256"]] = task
        for sha256 in answer["remove"]:
            if await self._files.expire(sha256):
                log.info("forgot a file action=file_removed sha256=%s", sha256)
                self._news.set()

    async def _fetch(self, sha256: str, source: str) -> None:
        try:
            async with self._turns:
                place = self._place(source)
                await self.courier.fetch(sha256, first=() if place is None else (place,), why=COPY)
        except (NotCarried, StoreError) as fault:
            log.warning("a copy was not made action=copy_failed sha256=%s fault=%s", sha256, fault)
            self._faults.append({"sha256": sha256, "detail": str(fault)[:FAULT_CHARS_MAX]})
        finally:
            del self._fetching[sha256]
            self._news.set()
