"""Checks a loop's items, which may have a copy: at most two runs at once, and exactly one result that counts."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers import conservation, leases
from chaos.checkers.history import FinalState, History, Violation


def check(history: History, finals: Sequence[FinalState], games: int, rate_max: float = 1.0) -> list[Violation]:
    """``finals`` have only the loop's items, and ``games`` is the loop's own count."""
    return [
        *conservation.completed_once(history, finals),
        *conservation.tokens_increase(history),
        *conservation.one_grant_per_token(history),
        *leases.exclusive_in_real_time(history, rate_max, holders_max=2),
        *_counted_once(finals, games),
    ]


def _counted_once(finals: Sequence[FinalState], games: int) -> Iterator[Violation]:
    for state in finals:
        played = sum(item["config"]["num_games"] for item in state.items.values() if item["state"] == "COMPLETED")
        if played != games:
            message = f"the loop counts {games} games, but its completed items on {state.node} have {played}"
            yield Violation("double_completion" if games > played else "lost_completion", message)


def count_winners(state: FinalState) -> dict[str, int]:
    """Count the items that were completed while they ran twice, by the run that won."""
    counts = {"copy won": 0, "first run won": 0}
    for item in state.items.values():
        tokens = {entry["outcome"]: entry["token"] for entry in item["history"]}
        if "completed" in tokens and "superseded" in tokens:
            counts["copy won" if tokens["completed"] > tokens["superseded"] else "first run won"] += 1
    return counts
