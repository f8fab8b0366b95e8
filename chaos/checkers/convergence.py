"""Checks that all nodes end in the same state and that every item is final."""

from __future__ import annotations

from collections.abc import Sequence

from chaos.checkers.conservation import unfinished
from chaos.checkers.history import FinalState, History, Violation


def check(history: History, finals: Sequence[FinalState]) -> list[Violation]:
    """Check for equal indexes, equal digests and no unfinished items after healing."""
    return [*same_index(finals), *same_digest(finals), *unfinished(finals)]


def same_digest(finals: Sequence[FinalState]) -> list[Violation]:
    """Check that nodes at the same applied index have the same state digest."""
    violations = []
    first: dict[int, FinalState] = {}
    for state in finals:
        other = first.setdefault(state.index, state)
        if other.digest != state.digest:
            message = (
                f"{other.node} and {state.node} both applied entry {state.index} but their states differ: digests "
                f"{other.digest[:12]}… and {state.digest[:12]}…; {_difference(other, state)}"
            )
            violations.append(Violation("diverged", message))
    return violations


def same_index(finals: Sequence[FinalState]) -> list[Violation]:
    """Check that every node has applied the newest entry."""
    indexes = {state.node: state.index for state in finals}
    newest = max(indexes.values(), default=0)
    behind = {node: index for node, index in indexes.items() if index < newest}
    if not behind:
        return []
    shown = ", ".join(f"{node} at {index}" for node, index in sorted(behind.items()))
    return [Violation("left_behind", f"after healing, some nodes have not applied the last entry ({newest}): {shown}")]


def _difference(one: FinalState, other: FinalState) -> str:
    names = sorted(
        name for name in one.items.keys() | other.items.keys() if one.items.get(name) != other.items.get(name)
    )
    if not names:
        return "their items are equal, so the difference is in other state"
    return f"{len(names)} items differ, starting with {names[0]}"
