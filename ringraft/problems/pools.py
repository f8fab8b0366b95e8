"""Brings the problems that each pool's own view shows into the list."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from ringraft.pools.status import WAITING, PoolProblem
from ringraft.problems.problem import ERROR, INFO, WARNING, Notice, Problem
from ringraft.responses.problem_kinds import Kind
from ringraft.settings.tree import NotifySettings
from ringraft.state.tables import Tables

TITLES: Final = {
    Kind.POOL_BUDGET_LOW: "has nearly spent its budget",
    Kind.POOL_BUDGET_SPENT: "has spent its budget",
    Kind.POOL_PAUSED: "has paused itself",
    Kind.POOL_NOT_DELETED: "cannot give a machine back",
    Kind.POOL_PROVIDER: "cannot use its provider",
    Kind.POOL_OTHER_ACCOUNT: "has machines of another account",
    Kind.POOL_FAILING: "gets no working machine",
    Kind.POOL_NO_OFFER: "finds no machine to rent",
    Kind.POOL_QUEUE_STUCK: "has a machine that is stuck",
    Kind.POOL_WORKER_DOWN: "has a machine whose worker is down",
}
PASSING_CODES: Final = (Kind.POOL_PROVIDER, Kind.POOL_NO_OFFER, Kind.POOL_WORKER_DOWN, Kind.POOL_FAILING)
"""Unless they are urgent, these often pass by themselves, and send a notice only after ``notify.stuck_s``."""
OUTAGE_S: Final = 300.0
"""A provider's outage is urgent while the pool has machines, but most end within this time."""


def of_pools(tables: Tables, problems: Iterable[PoolProblem], settings: NotifySettings) -> Iterator[Problem]:
    """Budgets that run out, and pools that cannot rent or go on paying. A raised budget is a new one."""
    for problem in problems:
        if problem.code == WAITING:
            yield Problem(problem.code, problem.pool, INFO, problem.detail, problem.fix, "machines")
            continue
        budget = tables.pools[problem.pool].order.budget_micros if "budget" in problem.code else ""
        codes = (Kind.POOL_BUDGET_LOW, problem.code) if problem.code == Kind.POOL_BUDGET_SPENT else (problem.code,)
        title = f"Pool {problem.pool} {TITLES.get(problem.code, 'needs attention')}"
        after_s = min(OUTAGE_S, settings.stuck_s) if problem.is_outage else 0.0
        after_s = settings.stuck_s if problem.code in PASSING_CODES and not problem.is_urgent else after_s
        keys = tuple(f"{code}:{problem.pool}:{budget}" for code in codes)
        notice = Notice("budget", title, keys, after_s, problem.machines)
        severity = ERROR if problem.is_urgent else WARNING
        fix = problem.fix if "ringraft " in problem.fix else f"{problem.fix}; see ringraft pool show {problem.pool}"
        yield Problem(problem.code, problem.pool, severity, problem.detail, fix, "machines", notice=notice)
