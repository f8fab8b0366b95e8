"""Runs the queue checkers over one history."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from chaos.checkers import conservation, convergence, items, leases, unique
from chaos.checkers.history import FinalState, History, Violation
from chaos.checkers.run_settings import MOST_PERMISSIVE, RunSettings


@dataclass(frozen=True, slots=True)
class Report:
    """The combined result of the checkers."""

    violations: tuple[Violation, ...]
    histories: int
    """The number of item and unique-key histories checked for linearizability."""
    undecided: int
    """The number of histories for which the linearizability check gave no result."""
    acknowledged: int
    recovered: int
    """The number of items that exist although their add was never acknowledged."""

    @property
    def is_clean(self) -> bool:
        return not self.violations

    def __str__(self) -> str:
        summary = (
            f"{self.histories} histories checked, {self.undecided} undecided; {self.acknowledged} adds acknowledged, "
            f"{self.recovered} unacknowledged adds took effect; {len(self.violations)} violations"
        )
        return "\n".join((summary, *(str(one) for one in self.violations)))


def report(
    history: History,
    finals: Sequence[FinalState],
    run: RunSettings = MOST_PERMISSIVE,
    *,
    rate_max: float = 1.0,
    drained: bool = True,
) -> Report:
    """Run all queue checkers.

    ``drained`` means that all faults were healed and the workers had enough time to finish all items. ``rate_max`` is
    the highest rate of a node's clock relative to the test harness's clock.
    """
    totals = conservation.analyze(history, finals, run)
    by_item = items.analyze(history, finals, run)
    by_key = unique.analyze(history)
    violations = [
        *totals.violations,
        *by_item.violations,
        *by_key.violations,
        *leases.exclusive_in_real_time(history, rate_max),
        *(convergence.check(history, finals) if drained else convergence.same_digest(finals)),
    ]
    return Report(
        tuple(violations),
        by_item.histories + by_key.histories,
        by_item.undecided + by_key.undecided,
        totals.acknowledged,
        len(totals.recovered),
    )
