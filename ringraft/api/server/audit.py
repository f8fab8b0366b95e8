"""Records privileged requests in the replicated audit log before they are executed.

That covers those which fail or make no command. Any other request is recorded with its command, by ``permissions``.
"""

from __future__ import annotations

import asyncio
import json
import logging
import re
from dataclasses import replace
from typing import Any

from ringraft.api.server.forward import Forwarded
from ringraft.api.server.leader import forward_to_cluster, submit
from ringraft.api.server.route import Call, Reply, Route
from ringraft.auth.principals import Role
from ringraft.auth.problems import KINDS, Problem
from ringraft.bounds import AUDIT_DETAIL_CHARS_MAX
from ringraft.client.fields import fields_of
from ringraft.requests.admin import AuditNote
from ringraft.state.cluster.decide.audit import ACTION_CHARS_MAX
from ringraft.state.commands import Audit
from ringraft.state.model import Command

log = logging.getLogger(__name__)

PATH = "/admin/audit"
LOCAL_S = 1.0
"""The time that a request waits for its audit entry if the request itself needs no leader.

Stopping a node and starting an election must work without a leader, so they proceed without the entry.
"""

HIDDEN = frozenset({"token", "secret", "session", "sha256", "url", "receiver"})
_SCHEME = re.compile(r"[a-z][a-z0-9]{0,15}://")


def is_audited(route: Route) -> bool:
    """Whether the route changes something and requires the admin or developer role, unless it ``audits_itself``."""
    changes = route.method not in ("GET", "HEAD") and route.path != PATH
    return route.is_privileged and changes and not route.audits_itself


async def audit_request(call: Call, route: Route, path: str, body: Any, node_id: str) -> None:
    """Record a request to ``node_id`` in the audit log. If this raises Problem, the request must not be executed.

    ``path`` and ``body`` belong to ``route``. They differ from the call's own when the request is relayed.
    """
    if not call.service.has_log and not call.principal.may((Role.ADMIN,)):
        # A worker forwards the request with the developer's token, and the receiving voter audits it.
        return
    action = f"{route.method} {path}"[:ACTION_CHARS_MAX]
    detail = _summary(call, body) if route.body is not None else ""
    body = fields_of(lambda: AuditNote)(action=action, detail=detail, node_id=node_id)
    now_s = asyncio.get_running_loop().time()
    needs_log = route.needs_audit or (route.writes and not route.is_local and not route.path.startswith("/election/"))
    end_s = call.end_s if needs_log else min(call.end_s, now_s + LOCAL_S)
    # This node writes the entry in the caller's name, so the leader must accept it for a developer too.
    writer = replace(call.principal, role=Role.ADMIN)
    # The idempotency key belongs to the audited request, not to the audit entry.
    own = replace(call, principal=writer, key=None, headers={}, body=body, end_s=end_s, wait_s=0.0)
    try:
        _check(await append_entry(own))
    except Problem as problem:
        if needs_log:
            raise
        message = "could not write the audit entry: %s action=audit_missed by=%s asked=%s"
        log.warning(message, problem.detail, call.principal.name, action)
    log.info("privileged request action=audit by=%s asked=%s detail=%s", call.principal.name, action, detail)


def _check(answer: Reply) -> None:
    """Raise the error in another node's response, if there is one."""
    if answer.status < 400:
        return
    try:
        document: dict[str, Any] = json.loads(answer.body) if isinstance(answer.body, bytes) else dict(answer.body)
    except ValueError:
        document = {}
    code = str(document.get("code"))
    detail = f"the request could not be audited: {document.get('detail', answer.status)}"
    raise Problem(code if code in KINDS else "no_leader", detail)


async def append_entry(call: Call) -> Reply:
    note, forwarded = AuditNote.of(call.body), Forwarded("POST", PATH, {}, call.body)
    if not call.service.has_log:
        return await forward_to_cluster(call, forwarded)
    node_id = note.node_id or call.service.node_id
    op = Audit(call.principal.name, note.action, note.detail, node_id, call.request_id)
    outcome = await submit(call, Command(op), forwarded)
    return outcome if isinstance(outcome, Reply) else Reply(outcome.value)


def _without_secret(call: Call, value: Any) -> str:
    """Return what an entry may say of a hidden field: a receiver's id, or the scheme of a URL."""
    if not isinstance(value, str):
        return "…"
    if call.service.has_log and value in call.node.replica.machine.tables.receivers:
        return value
    scheme = _SCHEME.match(value)
    return f"{scheme[0]}…" if scheme else "…"


def _summary(call: Call, body: Any) -> str:
    fields = body if isinstance(body, dict) else {}
    shown = {name: _without_secret(call, value) if name in HIDDEN else value for name, value in fields.items()}
    return json.dumps(shown, ensure_ascii=True)[:AUDIT_DETAIL_CHARS_MAX] if shown else ""
