"""Plans the command of ``loop recover``."""

from __future__ import annotations

from dataclasses import replace

from ringraft.api.server.route import Call
from ringraft.api.training.generations import check_files
from ringraft.auth.problems import Problem
from ringraft.problems.strength import generation_to_recover
from ringraft.requests.loops import LoopRecovery
from ringraft.state.commands import RecoverLoop
from ringraft.state.model import Rejected
from ringraft.state.records import StopCause
from ringraft.state.training import protection
from ringraft.state.training.games import loops_of
from ringraft.training.controller import recovery


def recovery_of(call: Call, loop_id: str) -> tuple[RecoverLoop, list[str]]:
    """Return the command of ``loop recover``, and its warnings. Raises Problem."""
    tables = call.node.replica.machine.tables
    loop = tables.loops.get(loop_id)
    if loop is None:
        raise Problem("not_found", f"there is no loop {loop_id} that can be changed")
    number = call.body_as(LoopRecovery).to or generation_to_recover(tables, loop)
    if number is None:
        raise Problem("conflict", f"no model of {loop.key} is rated yet: name a generation as {loop.key}@N")
    op = recovery.plan(tables, loop, number, call.principal.name)
    if isinstance(op, Rejected):
        raise Problem(op.code, op.detail, members=op.members)
    if protection.stop_cause(loop) is StopCause.BUDGET:
        op = replace(op, resume=None)
    found = check_files(call, tables.generations[loop.key, number])
    if op.code is not None:
        others = (other for other in loops_of(tables, op.code.name) if other != loop_id)
        found += (f"{other} now runs version {op.code.version} of the code too" for other in others)
    return op, found
