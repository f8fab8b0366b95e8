"""A sequential model of one work item: the state changes and responses that each operation allows.

The model follows the REST contract, not the implementation. It has no clock: a lease may expire at any moment
(``by_itself``), and ``leases.py`` checks whether it expired too early. A state therefore has several successors. An
operation is legal if one successor gives the observed response.

A claim may grant a lease whose fencing token no client sees, because the response was lost or the lease ended before
the response was built. The model stores such a token as ``GUESS``, and knows only that it is above ``floor``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

GUESS = -1
"""The placeholder for a fencing token that no client has seen."""

FINAL = frozenset({"COMPLETED", "FAILED", "CANCELLED"})
LEASED = frozenset({"ASSIGNED", "RUNNING"})


class Spec(NamedTuple):
    """The fields of an item that affect its state transitions."""

    max_attempts: int = 3
    has_timeout: bool = False
    depends: bool = False
    may_retire: bool = True
    """Whether the run is longer than the retention of final items."""
    may_be_freed: bool = False
    """Whether workers register again during the run, which frees the leases of their previous incarnation."""


class ItemState(NamedTuple):
    """One possible state of the item."""

    state: str = "ABSENT"
    is_retired: bool = False
    """The item is final and was removed from the state machine; ``state`` is its final state."""
    floor: int = 0
    """A lower bound: every future fencing token is greater than this value."""
    token: int = 0
    """The token of the newest grant, or 0."""
    verdict: str = ""
    """The outcome of the newest lease; empty while the lease is active."""
    was_started: bool = False
    attempt: int = 0
    end_verb: str = ""
    """The worker operation that made the item final, using ``token``."""
    result: str | None = None
    """The accepted completion's result, as canonical JSON."""
    key: str | None = None
    """The idempotency key of the add."""

    @property
    def is_held(self) -> bool:
        return self.state != "ABSENT" and not self.is_retired

    @property
    def is_final(self) -> bool:
        return self.state in FINAL


class View(NamedTuple):
    """The result of reading an item. Fields that cannot be compared are None."""

    state: str
    attempt: int | None = None
    token: int | None = None
    """The token of the active lease, if any."""
    result: str | None = None


class Event(NamedTuple):
    """One operation, reduced to its effect on this item."""

    verb: str
    invoked_s: float
    returned_s: float
    """Infinite if the operation may take effect at any later time."""
    is_certain: bool
    """True if the operation must appear in the linearization. An indeterminate operation may be omitted."""
    token: int = 0
    answers: frozenset[str] | None = None
    """The observed response, as named by ``outcomes``; None if unknown."""
    view: View | None = None
    key: str | None = None
    result: str | None = None
    is_last: bool = False
    """True for a non-retryable failure."""
    source: Any = None
    """The original operation."""


Step = tuple[ItemState, str]
"""One outcome of an operation: (next state, response)."""


def by_itself(at: ItemState, spec: Spec, may_be_granted: bool) -> Iterator[ItemState]:
    """Yield the states reachable through time-outs, dependencies and, if ``may_be_granted``, unobserved claims."""
    if at.is_retired:
        return
    if at.state == "PENDING":
        if may_be_granted:
            yield at._replace(
                state="ASSIGNED", floor=max(at.floor, at.token), token=GUESS, verdict="", was_started=False
            )
    elif at.state in LEASED:
        yield from _lease_ends(at, spec)
    elif at.state == "BLOCKED":
        yield at._replace(state="PENDING")
        yield _cancelled(at)
    elif at.is_final and spec.may_retire:
        yield at._replace(is_retired=True)


def _lease_ends(at: ItemState, spec: Spec) -> Iterator[ItemState]:
    verdicts = ["expired"]
    if spec.may_be_freed:
        verdicts.append("superseded")
    if at.state == "ASSIGNED":
        yield from (at._replace(state="PENDING", verdict=verdict) for verdict in verdicts)
        return
    if spec.has_timeout:
        verdicts.append("timeout")
    yield from (_spent(at, spec, verdict) for verdict in verdicts)


def _spent(at: ItemState, spec: Spec, verdict: str, *, verb: str = "", is_last: bool = False) -> ItemState:
    is_spent = at.verdict == "expired" and at.was_started
    attempt = at.attempt if is_spent else at.attempt + 1
    if is_last or attempt >= spec.max_attempts:
        return at._replace(state="FAILED", attempt=attempt, verdict="failed" if verb else verdict, end_verb=verb)
    return at._replace(state="PENDING", attempt=attempt, verdict="retry" if verb else verdict)


def _cancelled(at: ItemState) -> ItemState:
    verdict = "cancelled" if at.token and at.verdict in ("", "expired") else at.verdict
    return at._replace(state="CANCELLED", verdict=verdict, end_verb="")


def outcomes(at: ItemState, event: Event, spec: Spec) -> Iterator[Step]:
    """Yield every possible outcome of the operation in this state."""
    if event.verb == "read":
        return _read(at, event)
    if event.verb in ("add", "exists"):
        return _add(at, event, spec)
    if event.verb == "grant":
        return _grant(at, event)
    if event.verb in ("cancel", "cancel_group"):
        return _cancel(at, event)
    if event.verb in ("retry", "retry_group"):
        return _retry(at, event, spec)
    return _by_token(at, event, spec)


def fits(at: ItemState, event: Event, spec: Spec) -> Iterator[ItemState]:
    """Yield the next states of the outcomes that match the observed response."""
    for after, told in outcomes(at, event, spec):
        if event.answers is None or told in event.answers:
            yield after


def _read(at: ItemState, event: Event) -> Iterator[Step]:
    view = event.view
    if view is None:
        if not at.is_held:
            yield at, "not_found"
        return
    if at.state != view.state:
        return
    if view.attempt is not None and at.attempt != view.attempt:
        return
    if at.state == "COMPLETED" and view.result is not None and at.result is not None and at.result != view.result:
        return
    if at.state in LEASED and view.token is not None:
        yield from ((same, "shown") for same in _same_token(at, view.token))
    else:
        yield at, "shown"


def _add(at: ItemState, event: Event, spec: Spec) -> Iterator[Step]:
    if at.is_held:
        yield at, "exists"
        if event.key is not None and event.key == at.key:
            # A retry gets the first response again.
            yield at, "added"
        return
    fresh = ItemState("PENDING", floor=max(at.floor, at.token), key=event.key)
    told = "exists" if event.verb == "exists" else "added"
    yield fresh, told
    if spec.depends:
        yield fresh._replace(state="BLOCKED"), told
        yield fresh._replace(state="CANCELLED"), told


def _grant(at: ItemState, event: Event) -> Iterator[Step]:
    if at.state == "PENDING" and event.token > max(at.floor, at.token):
        yield (
            at._replace(state="ASSIGNED", floor=event.token, token=event.token, verdict="", was_started=False),
            "granted",
        )


def _cancel(at: ItemState, event: Event) -> Iterator[Step]:
    if not at.is_held:
        yield at, "not_found"
    elif at.is_final:
        yield at, f"already_final {at.state}"
    else:
        yield _cancelled(at), "cancelled"
    if event.verb == "cancel_group" and (at.is_final or not at.is_held):
        yield at, "cancelled"


def _retry(at: ItemState, event: Event, spec: Spec) -> Iterator[Step]:
    is_back = at.is_held and at.state in ("FAILED", "CANCELLED")
    if is_back:
        verdict = "retried" if at.verdict == "expired" else at.verdict
        fresh = at._replace(state="PENDING", attempt=0, verdict=verdict, end_verb="")
        yield fresh, "retried"
        if spec.depends:
            yield fresh._replace(state="BLOCKED"), "retried"
            yield _cancelled(fresh), "retried"
    elif event.verb == "retry_group":
        yield at, "retried"
    elif not at.is_held:
        yield at, "not_found"
    elif at.state == "COMPLETED":
        yield at, "already_final COMPLETED"
    else:
        yield at, "wrong_state"


def _same_token(at: ItemState, token: int) -> Iterator[ItemState]:
    """Yield the state if ``token`` is its newest fencing token. A token that no client has seen may be ``token``."""
    if at.token == token:
        yield at
    elif at.token == GUESS and token > at.floor:
        yield at._replace(token=token, floor=token)


def _by_token(at: ItemState, event: Event, spec: Spec) -> Iterator[Step]:
    """Yield the outcomes of a worker operation, which requires the newest token."""
    if not at.is_held:
        yield at, "not_found"
        return
    if at.is_final and event.verb == "renew" and at.state == "CANCELLED":
        # A worker learns of a cancellation when it renews its lease.
        yield from ((same, "cancel") for same in _same_token(at, event.token) if same.token)
        if at.token != event.token or not at.token:
            yield at, f"already_final {at.state}"
        return
    if at.is_final and at.end_verb != event.verb:
        yield at, f"already_final {at.state}"
        return
    if at.token != event.token or not at.token:
        yield at, f"already_final {at.state}" if at.is_final else "stale_token"
    for same in _same_token(at, event.token):
        if same.token:
            yield _WITH_TOKEN[event.verb](same, event, spec)


def _start(at: ItemState, event: Event, spec: Spec) -> Step:
    if at.state in LEASED:
        return at._replace(state="RUNNING", was_started=True), "running"
    return at, "wrong_state"


def _renew(at: ItemState, event: Event, spec: Spec) -> Step:
    return at, "ok" if at.state in LEASED else "wrong_state"


def _release(at: ItemState, event: Event, spec: Spec) -> Step:
    if at.verdict == "released":
        return at, "released"
    if at.state in LEASED:
        return at._replace(state="PENDING", verdict="released"), "released"
    return at, "wrong_state"


def _may_finish(at: ItemState) -> bool:
    return at.state in LEASED or (at.state == "PENDING" and at.verdict == "expired")


def _complete(at: ItemState, event: Event, spec: Spec) -> Step:
    if at.is_final:
        return at, "completed"
    if _may_finish(at):
        done = at._replace(state="COMPLETED", verdict="completed", end_verb="complete", result=event.result)
        return done, "completed"
    return at, "wrong_state"


def _fail(at: ItemState, event: Event, spec: Spec) -> Step:
    if at.verdict in ("failed", "retry"):
        return at, at.verdict
    if _may_finish(at):
        after = _spent(at, spec, "failed", verb="fail", is_last=event.is_last)
        return after, after.verdict
    return at, "wrong_state"


def _hold(at: ItemState, event: Event, spec: Spec) -> Step:
    """Model a retried claim that returns an earlier grant, which requires the lease to be active."""
    return at, "held" if at.state in LEASED else "not_held"


_WITH_TOKEN = {
    "start": _start,
    "renew": _renew,
    "release": _release,
    "complete": _complete,
    "fail": _fail,
    "hold": _hold,
}
