"""Brings the problems that each pool's own view shows into the list."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from ringraft.pools.status import WAITING, PoolProblem
from ringraft.problems.problem import ERROR, INFO, WARNING, Notice, Problem
from ringraft.settings.tree import NotifySettings
from ringraft.state.tables import Tables

TITLES: Final = {
    "pool_budget_low": "has nearly spent its budget",
    "pool_budget_spent": "has spent its budget",
    "pool_paused": "has paused itself",
    "pool_not_deleted": "cannot give a machine back",
    "pool_provider": "cannot use its provider",
    "pool_other_account": "has machines of another account",
    "pool_failing": "gets no working machine",
    "pool_no_offer": "finds no machine to rent",
    "pool_queue_stuck": "has a machine that is stuck",
    "pool_worker_down": "has a machine whose worker is down",
}
PASSING_CODES: Final = ("pool_provider", "pool_no_offer", "pool_worker_down", "pool_failing")
"""Unless they are urgent, these often pass by themselves, and are told only after ``notify.stuck_s``."""
OUTAGE_S: Final = 300.0
"""A provider's outage is urgent while the pool has machines, but most end within this time."""


def of_pools(tables: Tables, problems: Iterable[PoolProblem], settings: NotifySettings) -> Iterator[Problem]:
    """Budgets that run out, and pools that cannot rent or go on paying. A raised budget is a new one."""
    for one in problems:
        if one.code == WAITING:
            yield Problem(one.code, one.pool, INFO, one.detail, one.fix, "machines")
            continue
        budget = tables.pools[one.pool].order.budget_micros if "budget" in one.code else ""
        codes = ("pool_budget_low", one.code) if one.code == "pool_budget_spent" else (one.code,)
        title = f"Pool {one.pool} {TITLES.get(one.code, 'needs attention')}"
        after_s = min(OUTAGE_S, settings.stuck_s) if one.is_outage else 0.0
        after_s = settings.stuck_s if one.code in PASSING_CODES and not one.is_urgent else after_s
        notice = Notice("budget", title, tuple(f"{code}:{one.pool}:{budget}" for code in codes), after_s, one.machines)
        severity = ERROR if one.is_urgent else WARNING
        fix = one.fix if "ringraft " in one.fix else f"{one.fix}; see ringraft pool show {one.pool}"
        yield Problem(one.code, one.pool, severity, one.detail, fix, "machines", notice=notice)
