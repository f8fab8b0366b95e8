"""The API's error codes and their problem documents (RFC 9457)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, cast

from ringraft.base.request_error import RequestError
from ringraft.base.schema import Fault
from ringraft.responses import errors
from ringraft.responses.parts import Json
from ringraft.state.model import Rejected

PROBLEM_TYPE = "application/problem+json"
RETRY_AFTER_S = 1
"""The ``Retry-After`` value: somewhat longer than an election takes."""


@dataclass(frozen=True, slots=True)
class Kind:
    """The properties of an error code. ``outcome`` states whether a write with this error was applied."""

    status: int
    title: str
    retryable: bool = False
    outcome: errors.Outcome = "not_applied"


KINDS: Mapping[str, Kind] = {
    "bad_json": Kind(400, "The request is malformed"),
    "unauthenticated": Kind(401, "Authentication is required"),
    "forbidden": Kind(403, "Permission denied"),
    "not_found": Kind(404, "Not found"),
    "method_not_allowed": Kind(405, "Method not allowed"),
    "stale_token": Kind(409, "The lease token is stale"),
    "already_final": Kind(409, "The item is already final"),
    "wrong_state": Kind(409, "The item's state does not allow this"),
    "work_id_taken": Kind(409, "Another item has this id"),
    "conflict": Kind(409, "The current state does not allow this"),
    "not_in_this_mode": Kind(409, "Not available in the cluster's consensus mode"),
    "lease_held": Kind(409, "Another holder has the lease"),
    "digest_passed": Kind(409, "This node is already past the requested log index", retryable=False),
    "not_reached": Kind(409, "This node has not reached the requested log index yet", retryable=True),
    "too_large": Kind(413, "Too large"),
    "unsupported_media_type": Kind(415, "The body must be application/json"),
    "invalid_field": Kind(422, "A field is invalid"),
    "unknown_field": Kind(422, "A field is unknown"),
    "token_required": Kind(422, "A lease token is required"),
    "unknown_dependency": Kind(422, "A dependency does not exist"),
    "dependency_cycle": Kind(422, "The dependencies form a cycle"),
    "unsatisfiable": Kind(422, "No registered node can run the item"),
    "idempotency_mismatch": Kind(422, "The idempotency key was used with another body"),
    "queue_full": Kind(429, "A queue limit was reached", retryable=True),
    "rate_limited": Kind(429, "Too many requests", retryable=True),
    "window_full": Kind(429, "Too many calls in flight on this stream", retryable=True),
    "internal": Kind(500, "Internal error", outcome="unknown"),
    "no_leader": Kind(503, "There is no leader", retryable=True),
    "no_quorum": Kind(503, "A majority of the voters is unreachable", retryable=True),
    "shutting_down": Kind(503, "This node is shutting down", retryable=True),
    "disk_full": Kind(503, "The disk is full", retryable=True),
    "store_unavailable": Kind(503, "The object store fails", retryable=True),
    "starting": Kind(503, "This node is starting", retryable=True),
    "upgrading": Kind(503, "Not all voters are upgraded to support this request", retryable=True),
    "unreachable": Kind(503, "The target node is unreachable", retryable=True),
    "commit_unknown": Kind(504, "The write may or may not have been applied", retryable=True, outcome="unknown"),
}


class Problem(RequestError):
    """An error response. ``members`` are extra fields of the problem document."""

    def __init__(
        self,
        code: str,
        detail: str,
        *,
        faults: Iterable[Fault] = (),
        members: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
        closes: bool = False,
    ) -> None:
        super().__init__(code, detail, faults=faults)
        self.members = dict(members or {})
        self.headers = dict(headers or {})
        self.outcome: errors.Outcome | None = None
        """Replaces the error code's usual ``outcome`` in the problem document."""
        self.is_passing = False
        """Makes the problem document ``retryable``, whatever its error code."""
        self.closes = closes
        """Close the connection, because part of the request was not read."""

    @classmethod
    def of(cls, error: RequestError) -> Problem:
        return error if isinstance(error, Problem) else cls(error.code, error.detail, faults=error.faults)

    @property
    def kind(self) -> Kind:
        return KINDS[self.code]


@dataclass(frozen=True, slots=True)
class LeaderHint:
    """The leader and term that every problem document reports."""

    leader: errors.Leader | None = None
    term: int = 0


def document(problem: Problem, *, instance: str, where: LeaderHint) -> errors.Problem:
    """Build the problem document."""
    kind = problem.kind
    out: errors.Problem = {
        "type": f"urn:ringraft:problem:{problem.code}",
        "title": kind.title,
        "status": kind.status,
        "detail": problem.detail,
        "instance": instance,
        "code": problem.code,
        "retryable": kind.retryable or problem.is_passing,
        "outcome": problem.outcome or kind.outcome,
        "leader": where.leader,
        "term": where.term,
    }
    if problem.faults:
        out["errors"] = [{"pointer": f.pointer, "message": f.message} for f in problem.faults]
    for name, value in problem.members.items():
        cast(Json, out).setdefault(name, value)
    return out


def problem_from_faults(faults: list[Fault]) -> Problem:
    """Combine validation faults into one error response, with the code of the most important fault."""
    for code in ("too_large", "token_required", "invalid_field", "unknown_field"):
        first = next((f for f in faults if f.code == code), None)
        if first is not None:
            more = f" (and {len(faults) - 1} more)" if len(faults) > 1 else ""
            where = first.pointer or "the body"
            return Problem(code, f"{where} {first.message}{more}", faults=faults)
    first = faults[0]
    return Problem(first.code, f"{first.pointer or 'the body'} {first.message}", faults=faults)


def problem_from_rejection(rejected: Rejected) -> Problem:
    """Convert a command's rejection by the state machine into an error response."""
    code = rejected.code if rejected.code in KINDS else "internal"
    faults = [Fault(pointer, message, code) for pointer, message in rejected.errors]
    return Problem(code, rejected.detail, faults=faults, members=rejected.members)
