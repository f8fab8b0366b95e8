"""A linearizability checker for the history of one object.

It uses the search of Wing and Gong (1993) with the memoization of Lowe (2017). The search repeatedly picks an operation
that no remaining operation must precede and whose response the model allows, and backtracks when none fits. An
operation without a response may be picked at any time after its invocation, or never. Each pair of (picked operations,
model state) is visited once. Beyond a bound on visits the result is "undecided", which callers count and report.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from enum import StrEnum
from math import inf
from typing import Any, NamedTuple, Protocol, TypeVar

VISITS_MAX = 200_000
"""The maximum number of configurations that the search visits per object, which takes about 2 s.

A history of 60 operations needs a few hundred.
"""


class Timed(Protocol):
    """The properties of an operation that the search uses."""

    @property
    def invoked_s(self) -> float: ...
    @property
    def returned_s(self) -> float: ...
    @property
    def is_required(self) -> bool: ...


E = TypeVar("E", bound=Timed)
S = TypeVar("S")


class Model(NamedTuple):
    """The sequential model of an object.

    ``steps(state, operation)`` yields the states that can follow an operation. ``spontaneous_steps(state, since_s,
    until_s)`` yields the states that can follow without an operation, at a time between ``since_s`` and ``until_s``.
    """

    start: Any
    steps: Callable[[Any, Any], Iterable[Any]]
    spontaneous_steps: Callable[[Any, float, float], Iterable[Any]]


class Linearizability(StrEnum):
    LINEARIZABLE = "linearizable"
    NOT_LINEARIZABLE = "broken"
    UNDECIDED = "undecided"


def check(model: Model, events: Sequence[E], visits_max: int = VISITS_MAX) -> Linearizability:
    """Check whether the model allows some order of ``events`` that respects real time."""
    ordered = sorted(events, key=lambda event: (event.invoked_s, event.returned_s))
    required = sum(1 << number for number, event in enumerate(ordered) if event.is_required)
    first = (0, model.start)
    seen = {first}
    stack = [first]
    while stack:
        taken, state = stack.pop()
        if taken & required == required:
            return Linearizability.LINEARIZABLE
        for following in _successors(model, ordered, required, taken, state):
            if following not in seen:
                seen.add(following)
                stack.append(following)
        if len(seen) > visits_max:
            return Linearizability.UNDECIDED
    return Linearizability.NOT_LINEARIZABLE


def _successors(model: Model, ordered: Sequence[E], required: int, taken: int, state: Any) -> list[tuple[int, Any]]:
    """Return the successor configurations. The most likely is last, because the stack pops it first."""
    until_s = inf
    for number, event in enumerate(ordered):
        if event.invoked_s > until_s:
            break
        if required >> number & 1 and not taken >> number & 1:
            until_s = min(until_s, event.returned_s)
    # Events are in invocation order, so the highest bit is the picked event that was invoked last.
    since_s = ordered[taken.bit_length() - 1].invoked_s if taken else -inf
    likely: list[tuple[int, Any]] = []
    optional: list[tuple[int, Any]] = [(taken, after) for after in model.spontaneous_steps(state, since_s, until_s)]
    for number, event in enumerate(ordered):
        if event.invoked_s > until_s:
            break
        bit = 1 << number
        if taken & bit:
            continue
        for after in model.steps(state, event):
            if required & bit:
                likely.append((taken | bit, after))
            elif after != state:
                # An optional operation is picked only if it changes the state.
                optional.append((taken | bit, after))
    likely.reverse()
    return optional + likely


def first_illegal_op(
    model: Model, events: Sequence[E], as_pending: Callable[[E], E], visits_max: int = VISITS_MAX
) -> tuple[E, list[E]]:
    """Return the first operation whose response is not linearizable, and the operations invoked before that response.

    ``events`` must not be linearizable. ``as_pending`` returns an operation as it appears before its response.
    Extending a non-linearizable prefix never repairs it, so the shortest such prefix is found by bisection.
    """
    ends = sorted((event for event in events if event.is_required), key=lambda event: event.returned_s)
    low, high = 0, len(ends) - 1
    while low < high:
        middle = (low + high) // 2
        if (
            check(model, _prefix(events, ends[middle].returned_s, as_pending), visits_max)
            is Linearizability.NOT_LINEARIZABLE
        ):
            high = middle
        else:
            low = middle + 1
    return ends[low], _prefix(events, ends[low].returned_s, as_pending)


def _prefix(events: Sequence[E], until_s: float, as_pending: Callable[[E], E]) -> list[E]:
    called = [event for event in events if event.invoked_s <= until_s]
    return [event if event.returned_s <= until_s else as_pending(event) for event in called]
