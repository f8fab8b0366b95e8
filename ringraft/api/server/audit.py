"""What administrators ask for enters the log before it is done, and everybody can read who asked for what."""

from __future__ import annotations

import asyncio
import json
import logging
from dataclasses import replace
from typing import Any

from ringraft.api.server.call import Call, Reply
from ringraft.api.server.forward import Passed
from ringraft.api.server.responses import AT, COUNT, TEXT, page, shape
from ringraft.api.server.route import Answer, Consistency, Route
from ringraft.api.work.routes import PAGE_DEFAULT, PAGING
from ringraft.auth.principals import Role
from ringraft.auth.problems import KINDS, Problem
from ringraft.base.schema import NODE_ID, Field, Object, String
from ringraft.state.commands import Audit
from ringraft.state.decide.audit import AUDIT_MAX, DETAIL_CHARS_MAX
from ringraft.state.model import Command
from ringraft.state.view import rfc3339

log = logging.getLogger(__name__)

PATH = "/admin/audit"
LOCAL_S = 1.0
"""How long what goes not through the log waits for it: a node must be stoppable, and an election begin, without a
leader."""

HIDDEN = frozenset({"token", "secret", "sha256"})
TEXT_MAX = String(DETAIL_CHARS_MAX, 0, None, "a text")
NOTE = Object(
    {
        "action": Field(String(128, 1, r"^[ -~]+$", "printable characters"), "What was asked for.", required=True),
        "detail": Field(TEXT_MAX, "With what."),
        "node_id": Field(NODE_ID, "At which node; the one asked when left out."),
    }
)


def is_audited(route: Route) -> bool:
    """Whether only an administrator or a developer may ask for it, and it changes something."""
    return route.is_privileged and route.method not in ("GET", "HEAD") and route.path != PATH


async def enter(call: Call, route: Route, path: str, body: Any, node_id: str) -> None:
    """Put into the log who asks ``node_id`` for what, before it is done. Raises Problem: then it is not done.

    ``path`` and ``body`` are those for ``route``, which the call itself has only where it is not relayed.
    """
    if not call.service.is_member and not call.principal.may((Role.ADMIN,)):
        # A worker passes the request on with the developer's own token, and the voter that takes it enters it.
        return
    body = {
        "action": f"{route.method} {path}"[:128],
        "detail": _told(body) if route.body is not None else "",
        "node_id": node_id,
    }
    now_s = asyncio.get_running_loop().time()
    needs_log = route.writes and not route.is_local and not route.path.startswith("/election/")
    end_s = call.end_s if needs_log else min(call.end_s, now_s + LOCAL_S)
    # This node writes the entry in the caller's name, so the leader must take it from a developer's call too.
    writer = replace(call.principal, role=Role.ADMIN)
    # Without the call's key, which stands for what is asked for.
    own = replace(call, principal=writer, key=None, headers={}, body=body, end_s=end_s, wait_s=0.0)
    try:
        _check(await _enter(own))
    except Problem as problem:
        if needs_log:
            raise
        told = "not in the audit log: %s action=audit_missed by=%s asked=%s"
        log.warning(told, problem.detail, call.principal.name, body["action"])
    log.info("asked by an administrator action=audit by=%s asked=%s detail=%s", call.principal.name, body["action"],
             body["detail"])  # fmt: skip


def _check(answer: Reply) -> None:
    """Raise the refusal that another node gave."""
    if answer.status < 400:
        return
    try:
        said: dict[str, Any] = json.loads(answer.body) if isinstance(answer.body, bytes) else dict(answer.body)
    except ValueError:
        said = {}
    code = str(said.get("code"))
    detail = f"it could not be audited: {said.get('detail', answer.status)}"
    raise Problem(code if code in KINDS else "no_leader", detail)


async def _enter(call: Call) -> Reply:
    body, passed = call.body, Passed("POST", PATH, {}, call.body)
    if not call.service.is_member:
        return await call.service.pass_to_cluster(call, passed)
    node_id = body.get("node_id") or call.service.node_id
    op = Audit(call.principal.name, body["action"], body.get("detail") or "", node_id, call.request_id)
    outcome = await call.service.outcome(call, Command(op), passed)
    return outcome if isinstance(outcome, Reply) else Reply(outcome.value)


def _told(body: Any) -> str:
    shown = {name: "…" if name in HIDDEN else value for name, value in body.items()} if isinstance(body, dict) else {}
    return json.dumps(shown, ensure_ascii=True)[:DETAIL_CHARS_MAX] if shown else ""


async def note(call: Call) -> Reply:
    """Put a note into the audit log."""
    return await _enter(call)


async def audit(call: Call) -> Reply:
    """A page of what was asked for, the newest first."""
    kept = call.node.replica.machine.tables.audit
    cursor, limit = call.query.get("cursor"), call.query.get("limit", PAGE_DEFAULT)
    if cursor is not None and not (cursor.isascii() and cursor.isdigit()):
        raise Problem("invalid_field", f"{cursor!r} is no cursor: take next_cursor of the page before")
    numbers = [number for number in reversed(kept) if cursor is None or number < int(cursor)]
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
        for one in map(kept.__getitem__, numbers[:limit])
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
        Route("POST", PATH, note, (Role.ADMIN,), "Put a note into the audit log", "admin", writes=True, body=NOTE,
              answers=[Answer(200, "It is there.", shape({"number": COUNT}), {"number": 12})],
              body_example={"action": "replaced the disk", "detail": "of n2"}),
    ]  # fmt: skip
