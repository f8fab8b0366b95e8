"""The route from which another voter copies this one's archive."""

from __future__ import annotations

import base64
import sqlite3
from typing import Final

from ringraft.api.server.route import Answer, Call, Route
from ringraft.archive import folding
from ringraft.archive.store import last_position, rows_after
from ringraft.auth.principals import Role
from ringraft.requests.admin import ArchiveCopyQuery
from ringraft.responses.work import ArchiveRows

PAGE_ROWS: Final = 500
PAGE_BYTES: Final = 1024 * 1024
"""The size limit of the item bodies in one page. A page with a single item may exceed it."""


async def page(call: Call) -> ArchiveRows:
    """Return rows of this voter's archive in insertion order."""
    archive = call.node.archive
    # Taken before the rows, so that they promise no row which is stored meanwhile.
    is_whole, archived_index = not archive.is_lacking, archive.archived_index

    def read(connection: sqlite3.Connection) -> ArchiveRows:
        rows, last = rows_after(connection, call.query_as(ArchiveCopyQuery).after, PAGE_ROWS, PAGE_BYTES)
        end = last_position(connection)
        return {
            "rows": [[*row[:-1], base64.b64encode(row.body).decode()] for row in rows],
            "last": last,
            "end": end,
            "archived_index": archived_index,
            "is_whole": is_whole,
            # A busy voter has new rows at each request, so a distant reader would never get an empty page.
            "totals": folding.shared(connection) if last >= end else None,
        }

    found: ArchiveRows = await archive.read_present(read)
    return found


def routes() -> list[Route]:
    return [
        Route("GET", "/work/archive", page, (Role.PEER,), "Read this voter's archive", "work", is_local=True,
              answers=[Answer(200, "A page of rows. The last one has the totals.", ArchiveRows)],
              problems=("rate_limited",), query=ArchiveCopyQuery.schema()),
    ]  # fmt: skip
