"""Routes that read the audit log and add a note to it."""

from __future__ import annotations

from typing import Any

from aiohttp import web

from ringraft.api.server.audit import PATH, append_entry
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.archive.audit import ARCHIVED_MAX
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import INTEGER_MAX, Choice
from ringraft.duties.copying.audit_log import PEER_PATH, AuditLog
from ringraft.requests.admin import AuditCopyQuery, AuditNote, AuditQuery
from ringraft.responses.admin import Audited, AuditEntry
from ringraft.responses.parts import Items, Page
from ringraft.state.cluster.decide.audit import CLUSTER
from ringraft.state.cluster.decide.credential import ROLES
from ringraft.state.view import rfc3339

AUDIT_LOG: web.AppKey[AuditLog] = web.AppKey("audit_log", AuditLog)


async def audit(call: Call) -> Page[AuditEntry]:
    """Return a page of the audit log, newest first."""
    query = call.query_as(AuditQuery)
    cursor, limit = query.cursor or str(INTEGER_MAX), query.limit
    if not (cursor.isascii() and cursor.isdigit()):
        raise Problem("invalid_field", f"{cursor!r} is not a valid cursor: use next_cursor from the previous page")
    entries = await call.request.app[AUDIT_LOG].newest(before=int(cursor), limit=limit + 1, role=query.role)
    rows: list[AuditEntry] = [
        {
            "number": entry.number,
            "at": rfc3339(entry.at_wall_ms),
            "by": entry.by,
            "action": entry.action,
            "effects": list(entry.effects),
            "detail": entry.detail,
            "node_id": entry.node_id,
            "request_id": entry.request_id,
        }
        for entry in entries[:limit]
    ]
    return {"items": rows, "next_cursor": str(rows[-1]["number"]) if len(entries) > limit else None}


async def archived(call: Call) -> Items[list[Any]]:
    """Return this voter's entries to a voter that lacks them."""
    return {"items": await call.request.app[AUDIT_LOG].page_for_voter(call.query_as(AuditCopyQuery).before)}


def routes() -> list[Route]:
    return [
        Route("GET", PATH, audit, (Role.ADMIN,), "List the audit log", "admin",
              query=AuditQuery.schema(role=Choice((*ROLES, CLUSTER))),
              answers=[Answer(200, f"A page, newest first. Each role keeps its newest {ARCHIVED_MAX:,} entries.",
                              Page[AuditEntry])],
              consistency=Consistency.STALE,
              problems=("invalid_field", "rate_limited"),
              doc="Every request that requires the admin or developer role and changes something is recorded before it "
                  "is executed, with its caller, action, body (without tokens) and target node. Any other request is "
                  "recorded when its command is applied, if that has `effects` which matter."),
        Route("GET", PEER_PATH, archived, (Role.PEER,), "Read this voter's part of the audit log", "admin",
              query=AuditCopyQuery.schema(),
              answers=[Answer(200, "Entries as lists, newest first.", Items[list[Any]])], problems=("rate_limited",)),
        Route("POST", PATH, append_entry, (Role.ADMIN,), "Add a note to the audit log", "admin", writes=True,
              body=AuditNote.schema(),
              answers=[Answer(200, "The note was recorded.", Audited)],
              body_example={"action": "replaced the disk", "detail": "of n2"}),
    ]  # fmt: skip
