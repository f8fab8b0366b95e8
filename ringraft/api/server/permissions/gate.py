"""The place that every command of a request passes, whether it came over HTTP, over a stream or from an offline add."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import fields
from typing import Any, Final

from ringraft.api.server.permissions.items import Act
from ringraft.api.server.permissions.rows import ROWS
from ringraft.auth import effects
from ringraft.auth.effects import Effect
from ringraft.auth.principals import Principal, Role
from ringraft.bounds import AUDIT_DETAIL_CHARS_MAX
from ringraft.state import commands as ops
from ringraft.state.cluster.decide.audit import ACTION_CHARS_MAX
from ringraft.state.model import AuditNote, Command
from ringraft.state.records import JOIN
from ringraft.state.tables import Tables

DETAILS_SHOWN: Final = 8
"""Of a batch, an entry describes so many items, and counts the others."""


def check(tables: Tables, principal: Principal, op: ops.Op) -> list[Act]:
    """Raise Problem (403) if the principal may not cause one of the command's effects. Returns the audited ones."""
    row = ROWS.get(type(op), effects.INTERNAL)
    if isinstance(row, Effect):
        if principal.role not in row.holders:
            raise row.refusal(principal)
        return [Act(row, _fields_text(op))] if row.is_audited else []
    audited = []
    for act in row(tables, op):
        if principal.role not in act.effect.holders:
            raise act.effect.refusal(principal)
        if act.effect.is_audited:
            audited.append(act)
    return audited


def permit(
    tables: Tables, principal: Principal, command: Command, *, action: str | None, node_id: str, request_id: str
) -> Command:
    """Check a command, and give it the audit note that is recorded when it is applied. Raises Problem (403).

    ``action`` names the request, and ``node_id`` the node that received it. ``action`` is None if the request already
    has an entry, as each one to a route for admins or developers does.
    """
    acts = check(tables, principal, command.op)
    if not acts or action is None:
        return command
    note = AuditNote(
        by=_author(tables, principal, command.op),
        action=action[:ACTION_CHARS_MAX],
        effects=tuple(dict.fromkeys(act.effect.name for act in acts)),
        detail=_detail(acts),
        node_id=node_id,
        request_id=request_id,
    )
    return Command(command.op, command.key, note)


def _author(tables: Tables, principal: Principal, op: ops.Op) -> str:
    """A report is a worker's even if it came with the cluster secret, or submitters could cause an admin's entries."""
    if isinstance(op, ops.Enrol):
        return f"{JOIN}:{op.join_id}"
    if principal.role is Role.WORKER or not isinstance(op, ops.Complete | ops.CompleteBatch):
        return principal.name
    item = tables.item(op.work_id if isinstance(op, ops.Complete) else op.items[0].work_id)
    return f"{Role.WORKER}:{principal.name if item is None or item.grant is None else item.grant.node_id}"


def _detail(acts: Iterable[Act]) -> str:
    details = list(dict.fromkeys(act.detail for act in acts if act.detail))
    count = f"{len(details)} parts: " if len(details) > DETAILS_SHOWN else ""
    return (count + "; ".join(details[:DETAILS_SHOWN]))[:AUDIT_DETAIL_CHARS_MAX]


def _fields_text(op: Any) -> str:
    """The command's names and numbers. Its bytes are left out, as they may be the digest of a token."""
    values = {field.name: getattr(op, field.name) for field in fields(op) if field.name != "by"}
    return json.dumps({name: value for name, value in values.items() if isinstance(value, str | int) and value != ""})
