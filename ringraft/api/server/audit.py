"""What administrators ask for enters the log before it is done, and everybody can read who asked for what."""

from __future__ import annotations

import asyncio
import json
import logging
from dataclasses import replace
from typing import Any

from ringraft.api.server.forward import Forwarded
from ringraft.api.server.leader import forward_to_cluster, submit
from ringraft.api.server.route import Call, Reply, Route
from ringraft.auth.principals import Role
from ringraft.auth.problems import KINDS, Problem
from ringraft.state.commands import Audit
from ringraft.state.decide.audit import DETAIL_CHARS_MAX
from ringraft.state.model import Command

log = logging.getLogger(__name__)

PATH = "/admin/audit"
LOCAL_S = 1.0
"""How long what goes not through the log waits for it: a node must be stoppable, and an election begin, without a
leader."""

HIDDEN = frozenset({"token", "secret", "sha256"})


def is_audited(route: Route) -> bool:
    """Whether only an administrator or a developer may ask for it, and it changes something."""
    return route.is_privileged and route.method not in ("GET", "HEAD") and route.path != PATH


async def audit_request(call: Call, route: Route, path: str, body: Any, node_id: str) -> None:
    """Put into the log who asks ``node_id`` for what, before it is done. Raises Problem: then it is not done.

    ``path`` and ``body`` are those for ``route``, which the call itself has only where it is not relayed.
    """
    if not call.service.has_log and not call.principal.may((Role.ADMIN,)):
        # A worker passes the request on with the developer's own token, and the voter that takes it enters it.
        return
    body = {
        "action": f"{route.method} {path}"[:128],
        "detail": _summary(body) if route.body is not None else "",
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
        _check(await append_entry(own))
    except Problem as problem:
        if needs_log:
            raise
        message = "not in the audit log: %s action=audit_missed by=%s asked=%s"
        log.warning(message, problem.detail, call.principal.name, body["action"])
    log.info("asked by an administrator action=audit by=%s asked=%s detail=%s", call.principal.name, body["action"],
             body["detail"])  # fmt: skip


def _check(answer: Reply) -> None:
    """Raise the refusal that another node gave."""
    if answer.status < 400:
        return
    try:
        reported: dict[str, Any] = json.loads(answer.body) if isinstance(answer.body, bytes) else dict(answer.body)
    except ValueError:
        reported = {}
    code = str(reported.get("code"))
    detail = f"it could not be audited: {reported.get('detail', answer.status)}"
    raise Problem(code if code in KINDS else "no_leader", detail)


async def append_entry(call: Call) -> Reply:
    body, forwarded = call.body, Forwarded("POST", PATH, {}, call.body)
    if not call.service.has_log:
        return await forward_to_cluster(call, forwarded)
    node_id = body.get("node_id") or call.service.node_id
    op = Audit(call.principal.name, body["action"], body.get("detail") or "", node_id, call.request_id)
    outcome = await submit(call, Command(op), forwarded)
    return outcome if isinstance(outcome, Reply) else Reply(outcome.value)


def _summary(body: Any) -> str:
    shown = {name: "…" if name in HIDDEN else value for name, value in body.items()} if isinstance(body, dict) else {}
    return json.dumps(shown, ensure_ascii=True)[:DETAIL_CHARS_MAX] if shown else ""
