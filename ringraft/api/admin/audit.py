"""Routes that read the audit log and add a note to it."""

from __future__ import annotations

from ringraft.api.server.audit import PATH, append_entry
from ringraft.api.server.query import PAGE_DEFAULT, PAGING
from ringraft.api.server.responses import AT, COUNT, TEXT, page, shape
from ringraft.api.server.route import Answer, Call, Consistency, Reply, Route
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import NODE_ID, Field, Object, String
from ringraft.state.decide.audit import AUDIT_MAX, DETAIL_CHARS_MAX
from ringraft.state.view import rfc3339

TEXT_MAX = String(DETAIL_CHARS_MAX, 0, None, "a text")

NOTE = Object(
    {
        "action": Field(String(128, 1, r"^[ -~]+$", "printable characters"), "What was asked for.", required=True),
        "detail": Field(TEXT_MAX, "With what."),
        "node_id": Field(NODE_ID, "At which node; the one asked when left out."),
    }
)


async def audit(call: Call) -> Reply:
    """A page of what was asked for, the newest first."""
    stored = call.node.replica.machine.tables.audit
    cursor, limit = call.query.get("cursor"), call.query.get("limit", PAGE_DEFAULT)
    if cursor is not None and not (cursor.isascii() and cursor.isdigit()):
        raise Problem("invalid_field", f"{cursor!r} is no cursor: take next_cursor of the page before")
    numbers = [number for number in reversed(stored) if cursor is None or number < int(cursor)]
    rows = [
        {
            "number": one.number,
            "at": rfc3339(one.at_wall_ms),
            "by": one.by,
            "action": one.action,
            "detail": one.detail,
            "node_id": one.node_id,
            "request_id": one.request_id,
        }
        for one in map(stored.__getitem__, numbers[:limit])
    ]
    return Reply({"items": rows, "next_cursor": str(numbers[limit - 1]) if len(numbers) > limit else None})


def routes() -> list[Route]:
    """The rows of the audit log."""
    row = shape({"number": COUNT, "at": TEXT, "by": TEXT, "action": TEXT, "detail": TEXT, "node_id": TEXT,
                 "request_id": TEXT})  # fmt: skip
    example = {"number": 12, "at": AT, "by": "admin", "action": "POST /admin/drain", "detail": '{"node_id": "w1"}',
               "node_id": "n2", "request_id": "1f2e3d4c5b6a7980"}  # fmt: skip
    return [
        Route("GET", PATH, audit, (Role.ADMIN,), "What administrators asked for", "admin", query=PAGING,
              answers=[Answer(200, f"A page, the newest first; the newest {AUDIT_MAX} are kept.", page(row),
                              {"items": [example], "next_cursor": None})], consistency=Consistency.STALE,
              problems=("invalid_field",),
              doc="Every request that needs the role admin and changes something is entered before it is done: who, "
                  "what, with which body (tokens left out), at which node."),
        Route("POST", PATH, append_entry, (Role.ADMIN,), "Put a note into the audit log", "admin", writes=True,
              body=NOTE,
              answers=[Answer(200, "It is there.", shape({"number": COUNT}), {"number": 12})],
              body_example={"action": "replaced the disk", "detail": "of n2"}),
    ]  # fmt: skip
