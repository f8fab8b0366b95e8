"""Decides when a request is tried again, and when its outcome is unknown. Pure: no clock and no I/O.

HTTP requests (``leader``), stream calls (``work/dispatch``) and the simulator each move requests in their own way,
and all of them ask here. ``is_unknown`` means that an earlier try reached a leader and got no answer, so it may have
been applied. ``is_keyed`` means that the state machine recognises a repeated request by its idempotency key.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from ringraft.auth.problems import Problem, problem_from_rejection
from ringraft.consensus.base import Indeterminate, NotLeader, ProposalError, Unavailable
from ringraft.replica.replica import WaitersFull
from ringraft.state.model import Rejected

ANSWER_MARGIN_S = 0.5
"""Extra time after the deadline for the other node's response to arrive."""

_UNTIL_ELECTION = frozenset({"no_leader", "no_quorum", "starting"})
"""Error codes that end with the next leader. Other errors last until an operator acts."""

_CAUSED_BY_FIRST_TRY = frozenset({"already_final", "stale_token", "wrong_state"})
"""Error codes that a retry without an idempotency key can get because its first try was applied."""


class Retry(NamedTuple):
    """The request was not applied. Send it to ``leader``, or wait for one. ``code`` is the error if time runs out."""

    code: str = "no_leader"
    leader: str | None = None


def after_write(
    failure: Rejected | ProposalError | WaitersFull, *, is_unknown: bool, is_keyed: bool
) -> Retry | Problem:
    """Decide what follows a proposal that failed on this node: another try, or an error for the caller."""
    match failure:
        case NotLeader():
            return Retry(leader=failure.leader_id)
        case Rejected(code="stale_epoch"):
            return Retry()
        case Rejected(code="starting"):
            return Retry("starting")
        case Rejected():
            problem = problem_from_rejection(failure)
        case Unavailable() if failure.code in _UNTIL_ELECTION:
            return Retry(failure.code)
        case Unavailable():
            return unanswered() if is_unknown else Problem(failure.code, str(failure))
        case WaitersFull():
            problem = Problem("rate_limited", str(failure), headers={"Retry-After": "1"})
        case _:
            return unanswered(str(failure))
    if is_unknown and leaves_unknown(problem.code, is_keyed=is_keyed):
        problem.outcome = "unknown"
    return problem


def after_read(failure: ProposalError) -> Retry | Problem:
    """Like ``after_write``, for a read barrier. A read has no effect, so it is never unknown."""
    if isinstance(failure, Indeterminate):
        return Retry("no_quorum")
    return after_write(failure, is_unknown=False, is_keyed=True)


def is_for_next_leader(problem: Mapping[str, Any]) -> bool:
    """Whether another node's problem document means that the request was not applied, and a new leader may take it."""
    is_leaderless = problem.get("code") in _UNTIL_ELECTION or problem.get("code") == "shutting_down"
    return is_leaderless and problem.get("outcome") == "not_applied"


def leaves_unknown(code: str | None, *, is_keyed: bool) -> bool:
    """Whether the error ``code`` of a retry leaves open what became of an earlier try that got no answer.

    A rate limit refuses the retry before the state machine could recognise its key.
    """
    return code == "rate_limited" or (not is_keyed and code in _CAUSED_BY_FIRST_TRY)


def unanswered(why: str = "the leader did not respond in time") -> Problem:
    """The error for a write that may have been applied."""
    return Problem("commit_unknown", f"{why}; retry with the same idempotency key")
