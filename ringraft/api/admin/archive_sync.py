"""Copies archived items from other voters to a voter that started from a snapshot.

Such a voter never saw the finished items that were moved to the archive before the snapshot. It reads the other voters'
archives once, until it has read a complete archive or all of them. The last page has the totals of folded items.
"""

from __future__ import annotations

import base64
import binascii
import logging
import sqlite3
from functools import partial
from typing import Final

import aiohttp

from ringraft.api.server.peer_call import PeerError, ask_voter
from ringraft.api.server.route import Answer, Call, Route
from ringraft.api.server.service import Service
from ringraft.archive import folding
from ringraft.archive.row import ArchiveRow
from ringraft.archive.store import ArchiveBusy
from ringraft.auth.principals import Role
from ringraft.base.schema import Field, Integer
from ringraft.responses.parts import Json
from ringraft.responses.work import ArchiveRows

log = logging.getLogger(__name__)

ARCHIVE_SYNC_S: Final = 60.0
"""The retry interval while the archive is incomplete. A voter with a complete archive sends no requests."""
ARCHIVE_SYNC_DEADLINE_S: Final = 900.0
"""The time limit of one sync. An interrupted sync keeps the rows that it copied, and the next one continues."""
PAGE_ROWS: Final = 500
PAGE_BYTES: Final = 1024 * 1024
"""The size limit of the item bodies in one page. A page with a single item may exceed it."""
ANSWER_BYTES_MAX: Final = 64 << 20
"""The totals take about 400 kB for each loop of the last week, and 100 bytes for each generation."""


class ArchiveSync:
    """Fills the gaps in this voter's archive of finished items from the other voters' archives."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._positions: dict[str, int] = {}

    async def run(self) -> None:
        """Fetch the missing rows, if there are any."""
        archive = self._service.node.archive
        if not archive.is_lacking:
            return
        others = [one.node_id for one in self._service.status().voters if one.node_id != self._service.node_id]
        unread: list[str] = []
        for node_id in sorted(others):
            try:
                if await self._read(node_id):
                    unread.clear()
                    break
            except (PeerError, ArchiveBusy, TimeoutError, aiohttp.ClientError, OSError, sqlite3.Error) as fault:
                log.info(
                    "could not finish reading a voter's archive action=archive_unread from=%s fault=%r", node_id, fault
                )
                unread.append(node_id)
        if others and not unread:
            await archive.filled()
            self._positions.clear()
            log.info("finished copying archived items from the other voters action=archive_filled")

    async def _read(self, node_id: str) -> bool:
        """Copy one voter's archive. Returns whether that archive is complete."""
        while True:
            after = self._positions.get(node_id, 0)
            response = await ask_voter(
                self._service, node_id, "/work/archive", {"after": after}, bytes_max=ANSWER_BYTES_MAX
            )
            rows, last = rows_of(response), response.get("last")
            if type(last) is not int or last < after:
                raise PeerError(f"{node_id} returned an archive page with an invalid position")
            await self._service.node.archive.add(rows)
            self._positions[node_id] = last
            if last == after:
                if (totals := response.get("totals")) is not None and not folding.is_well_formed(totals):
                    raise PeerError(f"{node_id} returned malformed totals of folded items")
                await self._service.node.archive.write(partial(folding.adopt, totals=totals))
                return response.get("is_whole") is True


async def page(call: Call) -> ArchiveRows:
    """Return rows of this voter's archive in insertion order."""
    archive = call.node.archive
    after = call.query.get("after", 0)
    rows, last = await archive.page_of_bytes(after, PAGE_ROWS, PAGE_BYTES)
    items = [[*row[:-1], base64.b64encode(row.body).decode()] for row in rows]
    totals = None if rows else await archive.read(folding.shared)
    return {"rows": items, "last": last, "is_whole": not archive.is_lacking, "totals": totals}


def rows_of(response: Json) -> list[ArchiveRow]:
    """Decode a page of another voter's archive of finished items. Raises PeerError."""
    found = []
    try:
        for key, state, work_type, group, node_id, finished_wall_ms, body in response["rows"]:
            texts = (key, state, work_type, group or "", node_id or "", body)
            if not all(isinstance(text, str) for text in texts) or type(finished_wall_ms) is not int:
                raise PeerError("another voter sent a malformed archive row")
            packed = base64.b64decode(body, validate=True)
            found.append(ArchiveRow(key, state, work_type, group, node_id, finished_wall_ms, packed))
    except (KeyError, TypeError, ValueError, binascii.Error) as fault:
        raise PeerError(f"another voter sent a malformed archive page: {fault!r}") from None
    return found


def routes() -> list[Route]:
    return [
        Route("GET", "/work/archive", page, (Role.PEER,), "Read this voter's archive", "work", is_local=True,
              answers=[Answer(200, "A page of rows, or after the last one the totals.", ArchiveRows)],
              problems=("rate_limited",),
              query={"after": Field(Integer(0, 2**53), "The position of the last row already read.")}),
    ]  # fmt: skip
