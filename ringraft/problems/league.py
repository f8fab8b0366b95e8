"""The problem of a league that leaves out members, because the items against them fail."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ringraft.base.problem_kinds import Kind
from ringraft.problems.problem import WARNING, Problem
from ringraft.problems.training import Training
from ringraft.state.records import LeagueMember
from ringraft.state.tables import Tables
from ringraft.training.history.league import proven_fault

NAMES_MAX: Final = 5


def of_leagues(tables: Tables) -> Iterator[Problem]:
    for loop_id, record in tables.leagues.items():
        loop = tables.loops[loop_id]
        if loop.has_ended:
            continue
        names, failures = [], []
        for member in record.league.members:
            if (fault := proven_fault(tables, loop, member)) is not None:
                names.append(_name_of(member))
                failures.append(fault.newest)
        if not names:
            continue
        listed = ", ".join(names[:NAMES_MAX])
        if len(names) > NAMES_MAX:
            listed += f" and {len(names) - NAMES_MAX} more"
        newest = max(failures, key=lambda failure: failure.log_ms)
        cause = f"its items fail against {listed}, and work against others: {newest.error}"
        fix = f"correct the program, and add the game again; read ringraft work logs {newest.work_id}"
        training = Training(tables, loop.key, loop, is_running=True)
        yield training.problem(Kind.OPPONENT_FAILS, WARNING, "leaves out opponents", cause, fix, None, loop_id)


def _name_of(member: LeagueMember) -> str:
    if member.run and member.generation:
        return f"{member.run}@{member.generation}"
    return member.agent
