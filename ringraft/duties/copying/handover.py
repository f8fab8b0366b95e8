"""Copies what lives beside the log when the voters change: the archive, the results, the output and the files.

A *handover* runs on the voter that is to have them, and reads from its *sources*: the voter that leaves, or for a new
voter all others. The node that serves the change starts it and polls it with the same request. Nothing about it is
stored, because a repeated handover skips what is already there.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import sqlite3
import time
from collections.abc import AsyncIterator, Collection, Sequence
from typing import Final

from ringraft.archive.store import ArchiveBusy
from ringraft.consensus.base import ProposalError
from ringraft.data.objects.bucket import StoreFault
from ringraft.data.plan import VOTER_COPIES_MIN
from ringraft.data.store import StoreError
from ringraft.data.transfer import COPY, TransferFailed
from ringraft.duties.copying.output import PEER_FAULTS, OutputSync
from ringraft.duties.copying.peers import Ask, PeerError
from ringraft.duties.copying.results import ResultSync
from ringraft.duties.voter_node import VoterNode
from ringraft.responses.consensus import Copying

log = logging.getLogger(__name__)

ANSWER_S: Final = 0.25
"""A poll waits this long for the handover to end."""
BARRIER_S: Final = 5.0
RETRY_S: Final = 1.0
VALID_S: Final = 30.0
"""A finished handover counts for this long after the last poll. One that fails is given up after the same time."""
FILES_PER_PAGE: Final = 1000
FETCHES_AT_ONCE: Final = 4
FAULTS: Final = (*PEER_FAULTS, ProposalError, ArchiveBusy, sqlite3.Error, TransferFailed, StoreError, StoreFault)


def takers_of(sha256: str, holders: Collection[str], keepers: Collection[str], copies: int) -> list[str]:
    """Return the keepers that must fetch a file so that ``copies`` of them hold it. All of them choose alike."""
    lacking = [name for name in keepers if name not in holders]
    lacking.sort(key=lambda name: hashlib.sha256(f"{sha256}{name}".encode()).digest())
    return lacking[: max(0, copies - len(holders))]


class _Listing:
    """One voter's files, read page by page in the order of their hashes."""

    def __init__(self, ask: Ask, node_id: str) -> None:
        self._ask = ask
        self._node_id = node_id
        self._page: set[str] = set()
        self._cursor: str | None = ""

    async def _turn_page(self) -> None:
        query = {"limit": FILES_PER_PAGE, "cursor": self._cursor} if self._cursor else {"limit": FILES_PER_PAGE}
        page = await self._ask(self._node_id, "/data/catalog", query)
        self._page = {file["sha256"] for file in page["items"]}
        self._cursor = page["next_cursor"]

    async def pages(self) -> AsyncIterator[list[str]]:
        while self._cursor is not None:
            await self._turn_page()
            yield sorted(self._page)

    async def has(self, sha256: str) -> bool:
        """Call it with rising hashes."""
        while self._cursor is not None and self._cursor < sha256:
            await self._turn_page()
        return sha256 in self._page


class _Handover:
    def __init__(
        self,
        node: VoterNode,
        ask: Ask,
        results: ResultSync,
        output: OutputSync,
        sources: Sequence[str],
        keepers: Sequence[str],
    ) -> None:
        self._node = node
        self._ask = ask
        self._results = results
        self._output = output
        self._sources = sources
        self._keepers = keepers
        self._part = "archive"
        self._fault: str | None = None
        self._fetched = 0
        self._files_share = 0.0
        self.used_s = time.monotonic()
        """The time of the last poll, or of the end if that is later."""
        self.task = asyncio.create_task(self._run())

    def progress(self) -> Copying:
        archive = self._node.archive
        shares = {
            "archive": archive.copied_share,
            "results": self._results.share,
            "output": self._output.share,
            "files": self._files_share,
        }
        fault = archive.copy_fault if archive.is_lacking else self._fault
        return {
            "node_id": self._node.settings.node.node_id,
            "part": self._part,
            "share": shares[self._part],
            "fault": fault,
        }

    async def _run(self) -> bool:
        """Return whether everything was copied."""
        while time.monotonic() - self.used_s < VALID_S:
            try:
                await self._copy_all()
                # The sources still take uploads. This round is short, and gets those that came during the first.
                await self._copy_all()
            except FAULTS as fault:
                self._fault = str(fault) or type(fault).__name__
                log.info("a handover waits action=handover_waits part=%s fault=%s", self._part, self._fault)
                await asyncio.sleep(RETRY_S)
            else:
                log.info("a handover is complete action=handover_done files=%d", self._fetched)
                self.used_s = time.monotonic()
                return True
        return False

    async def _copy_all(self) -> None:
        node = self._node
        self._part = "archive"
        await node.replica.read_barrier(deadline_s=BARRIER_S)
        await node.archive.wait_whole(None)
        await node.replica.wait_archived()
        if node.archive.fault is not None:
            raise ArchiveBusy(node.archive.fault)
        for source in self._sources:
            self._part = "results"
            await self._results.copy_from(source)
            self._part = "output"
            await self._output.copy_from(source)
            self._part = "files"
            await self._copy_files(source)
        self._fault = None

    async def _copy_files(self, source: str) -> None:
        own_id, files = self._node.settings.node.node_id, self._node.files
        others = {name: _Listing(self._ask, name) for name in self._keepers if name != own_id}
        copies = min(VOTER_COPIES_MIN, self._node.settings.data.copies)
        faults: list[str] = []
        async for page in _Listing(self._ask, source).pages():
            wanted = []
            for sha256 in await files.on_disk(self._absent, page):
                holders = [name for name, listing in others.items() if await listing.has(sha256)]
                if own_id in takers_of(sha256, holders, self._keepers, copies):
                    wanted.append(sha256)
            wanted.reverse()
            await asyncio.gather(*(self._fetch(wanted, faults) for _ in range(FETCHES_AT_ONCE)))
        if faults:
            raise PeerError(faults[0])

    def _absent(self, files: Sequence[str]) -> list[str]:
        return [sha256 for sha256 in files if not self._node.files.store.has(sha256)]

    async def _fetch(self, wanted: list[str], faults: list[str]) -> None:
        """Take files from the end of ``wanted``. One that fails does not hold up the others."""
        node = self._node
        while wanted:
            sha256 = wanted.pop()
            try:
                if node.objects is None or await node.objects.locate(sha256) is None:
                    await node.transfers.fetch(sha256, why=COPY)
                    self._fetched += 1
                    self._fault = None
            except FAULTS as fault:
                self._fault = str(fault)
                faults[:] = [self._fault]
            # Hashes are spread evenly, so a hash tells how far the list has been read.
            self._files_share = int(sha256[:8], 16) / 16**8


class Handovers:
    """The handovers to this voter."""

    def __init__(self, node: VoterNode, ask: Ask, results: ResultSync, output: OutputSync) -> None:
        self._node = node
        self._ask = ask
        self._results = results
        self._output = output
        self._running: dict[tuple[int, tuple[str, ...], tuple[str, ...]], _Handover] = {}

    async def close(self) -> None:
        for handover in self._running.values():
            handover.task.cancel()

    async def poll(self, sources: Sequence[str], keepers: Sequence[str]) -> Copying | None:
        """Start a handover unless it runs, and return its progress. None when it is complete."""
        changed_index = self._node.replica.voter_table.changed_index
        for key, handover in list(self._running.items()):
            is_old = handover.task.done() and time.monotonic() - handover.used_s >= VALID_S
            if is_old or key[0] != changed_index:
                self._running.pop(key).task.cancel()
        key = (changed_index, tuple(sources), tuple(keepers))
        if key not in self._running:
            self._running[key] = _Handover(self._node, self._ask, self._results, self._output, sources, keepers)
        handover = self._running[key]
        handover.used_s = time.monotonic()
        await asyncio.wait([handover.task], timeout=ANSWER_S)
        if handover.task.done() and not handover.task.cancelled() and handover.task.result():
            return None
        return handover.progress()
