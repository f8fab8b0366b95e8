"""Checks the requests about a loop's safeguards: ``on_collapse``, ``on_plateau``, ``budget`` and ``loop recover``."""

from __future__ import annotations

from dataclasses import replace

from ringraft.api.server.route import Call
from ringraft.api.training.generations import check_files
from ringraft.auth.problems import Problem
from ringraft.games.loop_settings import LoopSettings
from ringraft.problems.strength import generation_to_recover
from ringraft.state.commands import RecoverLoop
from ringraft.state.model import Rejected
from ringraft.state.records import PAUSED, StopCause
from ringraft.state.tables import Tables
from ringraft.state.training import protection
from ringraft.state.training.games import loops_of
from ringraft.training.controller import recovery
from ringraft.training.controller.safeguards import why_over_budget
from ringraft.training.history.loops import settings_of


def warnings(call: Call, settings: LoopSettings) -> list[str]:
    """Name the safeguards that cannot work."""
    tables, found = call.node.replica.machine.tables, []
    has_prices = bool(tables.pools) or any(node.price is not None for node in tables.nodes.values())
    if settings.budget and not has_prices:
        found.append("budget counts nothing, because no worker has a price: set node.cost_per_hour on each")
    if settings.rating_share == 0 and settings.on_collapse != "warn":
        found.append("with rating_share=0, on_collapse sees only the games of gates and milestones")
    if settings.rating_share == 0 and settings.on_plateau != "warn":
        found.append("with rating_share=0, on_plateau has no games that could show a plateau: raise rating_share")
    return found


def check_budget(tables: Tables, loop_id: str) -> None:
    """Raise Problem if a paused loop would pause again at once."""
    loop = tables.loops.get(loop_id)
    if loop is None or loop.state != PAUSED:
        return
    if (why := why_over_budget(tables, loop, settings_of(loop).budget)) is not None:
        raise Problem("conflict", f"{loop_id} stays paused, because {why}: raise budget with 'ringraft loop set'")


def recovery_of(call: Call, loop_id: str) -> tuple[RecoverLoop, list[str]]:
    """Return the command of ``loop recover``, and its warnings. Raises Problem."""
    tables = call.node.replica.machine.tables
    if tables.version < protection.PROTECTION_SINCE:
        raise Problem("upgrading", "loop recover needs release 0.5 on every voter: upgrade them first")
    loop = tables.loops.get(loop_id)
    if loop is None:
        raise Problem("not_found", f"there is no loop {loop_id} that can be changed")
    number = call.body.get("to") or generation_to_recover(tables, loop)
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
