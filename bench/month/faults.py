"""The faults that are planted into copies of a healthy month. Each function returns whether its fault was caught."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from bench.month.full import FullMonth
from bench.month.month import DAY_MS, Month
from bench.month.truth import DAYS, elo_on
from ringraft.state.records import ACTIVE, Check, StopCause
from ringraft.state.training import protection
from ringraft.training.controller.safeguards import dollars_spent
from ringraft.training.history.loops import settings_of
from ringraft.training.ratings.decline import RISE_ELO, RISE_GENERATIONS

FALL_ELO: Final = 300.0
SOON, AT_LAST = 3, 10
"""The fallen generations within which a fall counts as found."""
FOUND_BY: Final = "a fall, by its first {:2} models"
EARLY_FINDS: Final = (FOUND_BY.format(SOON), FOUND_BY.format(2 * SOON))
TYPO: Final = {"lr_scale": 4000}
TYPO_ELO: Final = 1200.0
"""What that error cost in a real run of the KataGo example."""
LARGER_FALL_ELO, LARGER_RISE_ELO = 800.0, 80.0
LARGER_NETWORK: Final = "a larger network's rise, and let it catch up"
UNDONE: Final = f"a fall, and undid it within {AT_LAST} models"
MEASURED_ONLY: Final = (*EARLY_FINDS, UNDONE, LARGER_NETWORK)
"""Scatter hides these too often for a short run to promise them."""
BUDGET_LEFT: Final = 5.0

Caught = dict[str, bool]


def _until_rollback(month: Month, rising_until: int = 0) -> Check | None:
    """Return the fall for which the loop went back, if it did and said so. It must not while fallen models rise."""
    leader = month.leader
    before, told = leader.loop.recovery, len(leader.messages)
    last = max(leader.newest + 2 * AT_LAST, rising_until + AT_LAST)
    month.run_until(lambda: leader.loop.recovery != before or leader.newest >= last)
    if leader.loop.recovery is None or leader.loop.recovery == before:
        return None
    return leader.loop.recovery.fall if any("went back" in title for title in leader.messages[told:]) else None


def fall(month: Month) -> Caught:
    """Every new model is 300 Elo below the curve, with the usual scatter."""
    healthy = month.leader.newest
    month.loss_elo = lambda params: FALL_ELO
    found = _until_rollback(month)
    return {UNDONE: found is not None and month.leader.newest <= healthy + AT_LAST} | {
        FOUND_BY.format(count): found is not None and found.generation <= healthy + count
        for count in (SOON, 2 * SOON, AT_LAST)
    }


def larger_network(month: Month) -> Caught:
    """A new network starts 800 Elo below the curve, and makes up 80 in each generation. The loop must let it."""
    leader, healthy = month.leader, month.leader.newest
    month.loss_elo = lambda params: max(0.0, LARGER_FALL_ELO - LARGER_RISE_ELO * (leader.newest - healthy))
    return {LARGER_NETWORK: _until_rollback(month) is None and leader.loop.state == ACTIVE}


def typing_error(month: Month) -> Caught:
    """The loop must undo the setting, and go on to a stronger model than it had."""
    leader, truth = month.leader, month.truth
    if not TYPO.keys() <= leader.game.params.keys():
        return {}
    level = max(model.healthy_elo for model in truth.models.values())

    def loss_elo(params: Mapping[str, Any]) -> float:
        return TYPO_ELO if TYPO.items() <= params.items() else 0.0

    month.loss_elo = loss_elo
    leader.set(params=TYPO)
    found = _until_rollback(month, _end_of_rise(month))
    last = leader.newest + 2 * AT_LAST
    month.run_until(lambda: leader.newest >= last)
    is_undone = found is not None and not loss_elo(settings_of(leader.loop).params or {})
    has_gained = truth.elo_of(leader.tables.configs[leader.loop.key].model.hex()) > level
    return {"a typing error": is_undone and has_gained and leader.loop.state == ACTIVE}


def _end_of_rise(month: Month) -> int:
    """Return the generation from which the curve is no longer *rising*. Until then the ruined models rise with it."""

    def elo_of(generation: int) -> float:
        return elo_on(DAYS * generation / month.truth.generations)

    generation = month.leader.newest
    while elo_of(generation) - elo_of(generation - RISE_GENERATIONS) >= RISE_ELO * RISE_GENERATIONS:
        generation += 1
    return generation


def plateau(month: Month) -> Caught:
    """The curve stops. The loop must pause before the month is over."""
    month.truth.last_gaining_day = month.day
    month.run_until(lambda: month.day >= DAYS)
    is_told = any("stopped improving" in title for title in month.leader.messages)
    return {"a plateau": is_told and protection.stop_cause(month.leader.loop) is StopCause.PLATEAU}


def double_hang(month: FullMonth) -> Caught:
    """A training and its copy hang. Both must lose their slots, and the loop must go on."""
    leader = month.leader
    month.hanging_type = "training"
    last, end_ms = leader.newest + SOON, leader.now_ms + 3 * DAY_MS
    month.run_until(lambda: leader.newest >= last or leader.now_ms >= end_ms)
    is_free = month.hanging_ids.isdisjoint(attempt.work_id for attempt in month.attempts.values())
    return {"a double hang": bool(month.hanging_ids) and is_free and leader.newest >= last}


def spent_budget(month: FullMonth) -> Caught:
    """The budget runs out while an item hangs. The loop must pause, and nothing may go on running."""
    leader = month.leader
    month.hanging_type = "selfplay"
    month.run_until(lambda: bool(month.hanging_ids))
    leader.set(budget=dollars_spent(leader.tables, leader.loop) + BUDGET_LEFT)
    end_ms = leader.now_ms + 3 * DAY_MS
    month.run_until(lambda: leader.now_ms >= end_ms)
    is_told = any("budget" in title for title in leader.messages)
    return {"a spent budget": is_told and protection.stop_cause(leader.loop) is StopCause.BUDGET and not month.attempts}


Fault = Callable[[Any], Caught]
