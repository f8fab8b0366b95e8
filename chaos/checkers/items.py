"""Checks that the history of each work item is linearizable."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from math import inf

from chaos.checkers.history import FinalState, History, Op, Violation
from chaos.checkers.item_history import ItemHistory, UnreportedGrants, item_histories
from chaos.checkers.item_model import Event, ItemState, spontaneous_steps, steps
from chaos.checkers.linearizability import VISITS_MAX, Linearizability, Model, check, first_illegal_op
from chaos.checkers.run_settings import MOST_PERMISSIVE, RunSettings

OPS_SHOWN = 12
"""The number of earlier operations that a violation shows."""


@dataclass(slots=True)
class Analysis:
    """A checker's violations and the number of histories that it checked."""

    violations: list[Violation] = field(default_factory=list)
    histories: int = 0
    """The number of objects whose history was checked."""
    undecided: int = 0
    """The number of histories without a result: the search reached its bound, or the item's fields are unknown."""


def model_of(item_history: ItemHistory, unreported: UnreportedGrants) -> Model:
    """Build the model of one item, allowing for grants that no claim response shows."""
    spec = item_history.spec
    return Model(
        ItemState(),
        lambda at, event: steps(at, event, spec),
        lambda at, since_s, until_s: spontaneous_steps(at, spec, unreported.may_be_between(since_s, until_s)),
    )


def analyze(
    history: History,
    finals: Iterable[FinalState] = (),
    run: RunSettings = MOST_PERMISSIVE,
    visits_max: int = VISITS_MAX,
) -> Analysis:
    """Check the history of each item for linearizability, including the final reads."""
    found = Analysis()
    by_id, unreported = item_histories(history, finals, run)
    for item_history in by_id.values():
        found.histories += 1
        if not item_history.is_known:
            found.undecided += 1
            continue
        model = model_of(item_history, unreported)
        verdict = check(model, item_history.events, visits_max)
        if verdict is Linearizability.UNDECIDED:
            found.undecided += 1
        elif verdict is Linearizability.NOT_LINEARIZABLE:
            found.violations.append(_violation(item_history, model, visits_max))
    return found


def _violation(item_history: ItemHistory, model: Model, visits_max: int) -> Violation:
    illegal, before = first_illegal_op(model, item_history.events, _as_pending, visits_max)
    source: Op = illegal.source
    others = sorted(
        {id(event.source): event.source for event in before if event.source is not source}.values(),
        key=lambda op: op.invoked_s,
    )
    until = "up to the final read" if illegal.returned_s == inf else f"up to {illegal.returned_s:.3f} s"
    message = (
        f"the history of item {item_history.work_id} {until} is not linearizable: no order of its operations "
        f"explains the response to {source.client}#{source.number} ({source.verb})"
    )
    return Violation("not_linearizable", message, (*others[-OPS_SHOWN:], source))


def _as_pending(event: Event) -> Event:
    """Return the operation as it appears before its response arrives."""
    if event.verb in ("read", "hold"):
        return event._replace(is_required=False, returned_s=inf)
    return event._replace(is_required=False, returned_s=inf, answers=None)
