"""Copies archived items, game results and the audit log from other voters to a voter that started from a snapshot.

Such a voter never saw the finished items that were moved to the archive before the snapshot. It reads the other voters'
archives once, until it has read a complete archive or all of them. The last page has the totals of folded items.
Until then its archive refuses reads, so that no answer, backup or deletion rests on a part of the history.
"""

from __future__ import annotations

import base64
import binascii
import logging
import sqlite3
from contextlib import suppress
from functools import partial
from typing import Final

import aiohttp

from ringraft.archive import folding
from ringraft.archive.row import ArchiveRow
from ringraft.archive.store import ArchiveBusy
from ringraft.consensus.base import ProposalError
from ringraft.duties.copying.audit_log import AuditLog
from ringraft.duties.copying.peers import Ask, PeerError
from ringraft.duties.copying.results import ResultSync
from ringraft.duties.voter_node import VoterNode
from ringraft.responses.parts import Json

log = logging.getLogger(__name__)

ARCHIVE_SYNC_S: Final = 0.25
"""How often a voter looks whether its archive is incomplete. One with a complete archive sends no requests."""
BARRIER_S: Final = 5.0
ARCHIVE_SYNC_DEADLINE_S: Final = 900.0
"""The time limit of one sync. An interrupted sync keeps the rows that it copied, and the next one continues."""
ANSWER_BYTES_MAX: Final = 64 << 20
"""The totals take about 400 kB for each loop of the last week, and 100 bytes for each generation."""


class ArchiveSync:
    """Fills the gaps in this voter's archive of finished items from the other voters' archives."""

    def __init__(self, node: VoterNode, ask: Ask, results: ResultSync, audit_log: AuditLog) -> None:
        self._node = node
        self._ask = ask
        self._results = results
        self._audit_log = audit_log
        self._positions: dict[tuple[str, str], int] = {}
        """By voter and the id of its data directory: the last row that was read."""

    async def run(self) -> None:
        """Fetch the missing rows, if there are any."""
        archive = self._node.archive
        if not archive.is_lacking:
            return
        index = archive.lacks_until
        fault = await self._copy(index)
        if fault is not None and fault != archive.copy_fault:
            log.info("cannot copy the history yet action=archive_unread fault=%s", fault)
        archive.copy_fault = fault
        # Another snapshot may have arrived meanwhile, and the finished items in the snapshot must be stored too.
        if fault is None and index == archive.lacks_until and archive.archived_index >= index:
            self._positions.clear()
            with suppress(ArchiveBusy, sqlite3.Error):  # The next write of the archive records it too.
                await archive.filled()
            log.info("the archive is complete action=archive_filled")

    async def _copy(self, index: int) -> str | None:
        """Copy the history up to a log index. Returns why some of it may still be missing."""
        own_id, replica = self._node.settings.node.node_id, self._node.replica
        table, fault = replica.voter_table, None
        connected = {voter.node_id for voter in replica.status().voters if voter.connected}
        for node_id, record in sorted(table.voters.items()):
            if node_id == own_id or not record.is_voter:
                continue
            if node_id not in connected:
                fault = f"{node_id} is down"
                continue
            try:
                is_whole = await self._read(node_id, record.data_id, index)
                await self._results.copy_from(node_id)
                await self._audit_log.copy_from(node_id)
            except (PeerError, ArchiveBusy, TimeoutError, aiohttp.ClientError, OSError, sqlite3.Error) as error:
                fault = f"copying from {node_id} failed: {str(error) or type(error).__name__}"
                continue
            if is_whole:
                return None
        if fault is not None:
            return fault
        # These were all voters only if the list is current. A snapshot may have an old one.
        try:
            await replica.read_barrier(deadline_s=BARRIER_S)
        except ProposalError:
            return "there is no leader"
        return None if replica.voter_table.changed_index == table.changed_index else "the voters have changed"

    async def _read(self, node_id: str, data_id: str, index: int) -> bool:
        """Copy one voter's archive. Returns whether that archive is complete."""
        archive = self._node.archive
        while True:
            after = self._positions.get((node_id, data_id), 0)
            response = await self._ask(node_id, "/work/archive", {"after": after}, bytes_max=ANSWER_BYTES_MAX)
            rows, last = rows_of(response), response.get("last")
            if type(last) is not int or last < after:
                raise PeerError(f"{node_id} returned an archive page with an invalid position")
            await archive.add(rows)
            self._positions[node_id, data_id] = last
            archive.copied_share = last / max(1, last, response.get("end", 0))
            if last == after or response.get("totals") is not None:
                break
            archive.copy_fault = None
        if response.get("archived_index", index) < index:
            raise PeerError(f"it has not yet archived the log up to entry {index}")
        if (totals := response.get("totals")) is not None and not folding.is_well_formed(totals):
            raise PeerError(f"{node_id} returned malformed totals of folded items")
        await archive.write(partial(folding.adopt, totals=totals))
        return response.get("is_whole") is True


def rows_of(response: Json) -> list[ArchiveRow]:
    """Decode a page of another voter's archive of finished items. Raises PeerError."""
    rows = []
    try:
        for key, state, work_type, group, node_id, finished_wall_ms, body in response["rows"]:
            texts = (key, state, work_type, group or "", node_id or "", body)
            if not all(isinstance(text, str) for text in texts) or type(finished_wall_ms) is not int:
                raise PeerError("another voter sent a malformed archive row")
            packed = base64.b64decode(body, validate=True)
            rows.append(ArchiveRow(key, state, work_type, group, node_id, finished_wall_ms, packed))
    except (KeyError, TypeError, ValueError, binascii.Error) as fault:
        raise PeerError(f"another voter sent a malformed archive page: {fault!r}") from None
    return rows
