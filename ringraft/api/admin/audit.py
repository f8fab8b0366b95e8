"""Routes that read the audit log and add a note to it."""

from __future__ import annotations

from typing import Any

from aiohttp import web

from ringraft.api.server.audit import PATH, append_entry
from ringraft.api.server.query import PAGE_DEFAULT, PAGING
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.archive.audit import ARCHIVED_MAX
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import INTEGER_MAX, NODE_ID, Choice, Field, Integer, Object, String
from ringraft.bounds import AUDIT_DETAIL_CHARS_MAX
from ringraft.duties.copying.audit_log import PEER_PATH, AuditLog
from ringraft.responses.admin import Audited, AuditEntry
from ringraft.responses.parts import Items, Page
from ringraft.state.cluster.decide.audit import CLUSTER
from ringraft.state.cluster.decide.credential import ROLES
from ringraft.state.view import rfc3339

TEXT_MAX = String(AUDIT_DETAIL_CHARS_MAX, 0, None, "a string")

NOTE = Object(
    {
        "action": Field(String(128, 1, r"^[ -~]+$", "printable characters"), "The action to record.", required=True),
        "detail": Field(TEXT_MAX, "Details of the action."),
        "node_id": Field(NODE_ID, "The node concerned. Default: the node that receives this request."),
    }
)
AUDIT_LOG: web.AppKey[AuditLog] = web.AppKey("audit_log", AuditLog)


async def audit(call: Call) -> Page[AuditEntry]:
    """Return a page of the audit log, newest first."""
    cursor, limit = call.query.get("cursor", str(INTEGER_MAX)), call.query.get("limit", PAGE_DEFAULT)
    if not (cursor.isascii() and cursor.isdigit()):
        raise Problem("invalid_field", f"{cursor!r} is not a valid cursor: use next_cursor from the previous page")
    entries = await call.request.app[AUDIT_LOG].newest(before=int(cursor), limit=limit + 1, role=call.query.get("role"))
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
    return {"items": await call.request.app[AUDIT_LOG].page_for_voter(call.query["before"])}


def routes() -> list[Route]:
    return [
        Route("GET", PATH, audit, (Role.ADMIN,), "List the audit log", "admin",
              query={**PAGING, "role": Field(Choice((*ROLES, CLUSTER)), "Only the entries of authors with this role.")},
              answers=[Answer(200, f"A page, newest first. Each role keeps its newest {ARCHIVED_MAX:,} entries.",
                              Page[AuditEntry])],
              consistency=Consistency.STALE,
              problems=("invalid_field", "rate_limited"),
              doc="Every request that requires the admin or developer role and changes something is recorded before it "
                  "is executed, with its caller, action, body (without tokens) and target node. Any other request is "
                  "recorded when its command is applied, if that has `effects` which matter."),
        Route("GET", PEER_PATH, archived, (Role.PEER,), "Read this voter's part of the audit log", "admin",
              query={"before": Field(Integer(0, INTEGER_MAX), "The lowest number already read.", required=True)},
              answers=[Answer(200, "Entries as lists, newest first.", Items[list[Any]])], problems=("rate_limited",)),
        Route("POST", PATH, append_entry, (Role.ADMIN,), "Add a note to the audit log", "admin", writes=True,
              body=NOTE,
              answers=[Answer(200, "The note was recorded.", Audited)],
              body_example={"action": "replaced the disk", "detail": "of n2"}),
    ]  # fmt: skip
