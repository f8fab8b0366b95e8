"""Checks that the history of each work item is linearizable."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from math import inf

from chaos.checkers.history import FinalState, History, Op, Violation
from chaos.checkers.item_model import Event, ItemState, by_itself, fits
from chaos.checkers.life import Life, UnreportedGrants, lives
from chaos.checkers.linearizability import VISITS_MAX, Model, Verdict, check, first_misfit
from chaos.checkers.run import WHOLE, Run

OPS_SHOWN = 12
"""The number of earlier operations that a violation shows."""


@dataclass(slots=True)
class Judgement:
    """A checker's violations and the number of histories that it checked."""

    violations: list[Violation] = field(default_factory=list)
    histories: int = 0
    """The number of objects whose history was checked."""
    undecided: int = 0
    """The number of histories without a result: the search reached its bound, or the item's fields are unknown."""


def model_of(life: Life, untold: UnreportedGrants) -> Model:
    """Build the model of one item, allowing for grants that no claim response shows."""
    spec = life.spec
    return Model(
        ItemState(),
        lambda at, event: fits(at, event, spec),
        lambda at, since_s, until_s: by_itself(at, spec, untold.may_be_between(since_s, until_s)),
    )


def judge(
    history: History, finals: Iterable[FinalState] = (), run: Run = WHOLE, visits_max: int = VISITS_MAX
) -> Judgement:
    """Check the history of each item for linearizability, including the final reads."""
    found = Judgement()
    by_id, untold = lives(history, finals, run)
    for life in by_id.values():
        found.histories += 1
        if not life.is_known:
            found.undecided += 1
            continue
        model = model_of(life, untold)
        verdict = check(model, life.events, visits_max)
        if verdict is Verdict.UNDECIDED:
            found.undecided += 1
        elif verdict is Verdict.BROKEN:
            found.violations.append(_told(life, model, visits_max))
    return found


def _told(life: Life, model: Model, visits_max: int) -> Violation:
    misfit, before = first_misfit(model, life.events, _doubted, visits_max)
    source: Op = misfit.source
    others = sorted(
        {id(event.source): event.source for event in before if event.source is not source}.values(),
        key=lambda op: op.invoked_s,
    )
    until = "up to the final read" if misfit.returned_s == inf else f"up to {misfit.returned_s:.3f} s"
    told = (
        f"the history of item {life.work_id} {until} is not linearizable: no order of its operations "
        f"explains the response to {source.client}#{source.number} ({source.verb})"
    )
    return Violation("not_linearizable", told, (*others[-OPS_SHOWN:], source))


def _doubted(event: Event) -> Event:
    """Return the operation as it appears before its response arrives."""
    if event.verb in ("read", "hold"):
        return event._replace(is_certain=False, returned_s=inf)
    return event._replace(is_certain=False, returned_s=inf, answers=None)
