"""Replicates the output and metrics of attempts between voters, outside the Raft log.

A worker uploads to any voter. That voter stores the upload, forwards it to the others, and answers once a majority has
it or ``PEERS_S`` have passed. Each voter also polls the others for changes, so one that was down or is new catches up.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import sqlite3
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, TypeVar

import aiohttp

from ringraft.archive.store import HistoryIncomplete
from ringraft.auth.problems import Problem
from ringraft.client.fields import fields_of
from ringraft.data.output import Position, Update
from ringraft.data.output_store import OUTPUT_FILE, OutputStore
from ringraft.duties.copying.peers import Ask, PeerError
from ringraft.duties.voter_node import VoterNode
from ringraft.requests.output import OutputChangesQuery, OutputStreamQuery

log = logging.getLogger(__name__)

OUTPUT_SYNC_S: Final = 5.0
OUTPUT_SYNC_DEADLINE_S: Final = 3600.0
PEERS_S: Final = 1.0
"""The time that an upload or a read of output waits for other voters."""
CHANGES_PER_PAGE: Final = 500
PEER_FAULTS: Final = (PeerError, TimeoutError, aiohttp.ClientError, OSError, Problem, ValueError, KeyError, TypeError)
T = TypeVar("T")


class OutputSync:
    """Runs a voter's store of item output in a separate thread, and replicates it to the other voters."""

    def __init__(self, node: VoterNode, ask: Ask) -> None:
        settings = node.settings
        self._node = node
        self._ask = ask
        self.store = OutputStore(
            settings.node.data_dir.absolute() / OUTPUT_FILE,
            bytes_max=settings.data.output_bytes_max,
            retention_s=settings.data.retention_s,
            free_bytes_min=settings.data.free_bytes_min,
        )
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="output")
        self._forwards: set[asyncio.Task[bool]] = set()
        self._behind: set[str] = set()
        """The voters that have had output which this one lacked."""
        self._caught_up: set[str] = set()
        """The voters whose changes have been read to their end at least once."""
        self.share = 0.0
        """How far the last page was into its voter's changes."""

    async def on_disk(self, function: Callable[..., T], *arguments: object) -> T:
        """Call a method of the database of item output in that database's thread. Raises Problem."""
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._guarded, function, *arguments)

    def _guarded(self, function: Callable[..., T], *arguments: object) -> T:
        try:
            return function(*arguments)
        except (sqlite3.Error, OSError) as error:
            if getattr(error, "sqlite_errorcode", 0) & 0xFF in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
                log.error(
                    "the item output database is damaged; will refill it from peers action=output_damaged error=%s",
                    error,
                )
                with contextlib.suppress(OSError):
                    self.store.discard()
            node_id = self._node.settings.node.node_id
            raise Problem("disk_full", f"{node_id} cannot use {OUTPUT_FILE}: {error}") from None

    async def close(self) -> None:
        for task in self._forwards:
            task.cancel()
        await asyncio.get_running_loop().run_in_executor(self._thread, self.store.close)

    def _peers(self) -> list[str]:
        own_id, voters = self._node.settings.node.node_id, self._node.replica.status().voters
        return [voter.node_id for voter in voters if voter.node_id != own_id and voter.connected]

    async def forward(self, send: Callable[[str], Coroutine[Any, Any, bool]]) -> None:
        """Send an upload to the other voters and wait for a majority. The remaining sends finish in the background."""
        tasks = {asyncio.create_task(send(node_id)) for node_id in self._peers()}
        self._forwards |= tasks
        for task in tasks:
            task.add_done_callback(self._forwards.discard)
        needed = len(self._node.replica.status().voters) // 2
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PEERS_S):
                while tasks and needed > 0:
                    done, tasks = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                    needed -= sum(not task.cancelled() and task.result() for task in done)

    async def run(self) -> None:
        """One periodic round: catch up with the other voters, and delete expired output."""
        await asyncio.gather(*map(self._pull, self._peers()))
        with contextlib.suppress(Problem):
            await self.on_disk(self.store.evict)

    async def refresh(self) -> None:
        """Catch up with the other voters for at most ``PEERS_S``, before a read.

        Raises HistoryIncomplete if this voter has not yet caught up since its start, and knows of missing output.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PEERS_S):
                await asyncio.gather(*map(self._pull, self._peers()))
        if self._behind.intersection(self._peers()) - self._caught_up:
            raise HistoryIncomplete

    async def copy_from(self, node_id: str) -> None:
        """Fetch all output that one voter has and this one lacks. Raises one of ``PEER_FAULTS``."""
        while await self._pull_page(node_id):
            pass
        self._caught_up.add(node_id)

    async def _pull(self, node_id: str) -> None:
        try:
            await self.copy_from(node_id)
        except PEER_FAULTS as error:
            log.debug(
                "cannot fetch item output from another voter action=output_unread from=%s error=%r", node_id, error
            )

    async def _pull_page(self, node_id: str) -> bool:
        """Read a voter's next page of changes and fetch the output missing here. Returns whether more pages follow."""
        store_id, after = await self.on_disk(self.store.cursor, node_id)
        query = fields_of(lambda: OutputChangesQuery)(after=after, store_id=store_id or "none")
        page = await self._ask(node_id, "/work/output/changes", query)
        if not page["items"]:
            return False
        for work_id, token, have in await self.on_disk(self._find_missing, page["items"]):
            self._behind.add(node_id)
            query = fields_of(lambda: OutputStreamQuery)(
                work_id=work_id, token=token, size=have.size, points=have.points
            )
            if (found := (await self._ask(node_id, "/work/output/stream", query))["stream"]) is not None:
                update = await self.on_disk(Update.from_json, found["update"])
                await self.on_disk(self.store.apply, [(update, found["created_at"], found["updated_s"])])
        await self.on_disk(self.store.set_cursor, node_id, page["store_id"], page["last"])
        self.share = page["last"] / max(1, page["last"], page.get("end", 0))
        return len(page["items"]) == CHANGES_PER_PAGE

    def _find_missing(self, changes: list[Any]) -> list[tuple[str, int, Position]]:
        missing = []
        for work_id, token, *position in changes:
            stream = self.store.stream(work_id, token)
            have = Position() if stream is None else stream.position
            if have.lacks(Position(*position)):
                missing.append((work_id, token, have))
        return missing
