"""The exceptions that client calls raise."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from ringraft.reach.backoff import retry_after_s

if TYPE_CHECKING:
    from ringraft.responses.errors import FieldError

OVERLOADED: Final = "overloaded"
"""The ``reason`` of a 429 from a node that cannot keep up with its requests."""


class ClientError(Exception):
    """A call failed. ``outcome`` says whether its write took effect: not_applied, applied or unknown."""

    outcome: str = "unknown"


class Unreachable(ClientError):
    """No address answered before the deadline."""

    def __init__(self, detail: str, outcome: str) -> None:
        super().__init__(detail)
        self.outcome = outcome


class TransferError(ClientError):
    """An upload or download failed for a reason other than an error response or an unreachable node."""

    outcome = "not_applied"


class ApiError(ClientError):
    """An error response: the HTTP status and the fields of its JSON body (RFC 9457 problem details)."""

    def __init__(self, status: int, body: Any, headers: Mapping[str, str] | None = None) -> None:
        problem = body if isinstance(body, dict) else {}
        self.status = status
        self.body = body
        self.headers: Mapping[str, str] = headers or {}
        self.problem: dict[str, Any] = problem
        self.code: str = problem.get("code") or f"http_{status}"
        self.detail: str = problem.get("detail") or problem.get("title") or str(body or "")[:200]
        self.errors: list[FieldError] = problem.get("errors") or []
        self.retryable: bool = problem.get("retryable") is True
        self.outcome = problem.get("outcome") or "unknown"
        # Append only the field errors that the detail does not already contain.
        extra = [e for e in self.errors if str(e.get("message")) not in self.detail]
        where = "; ".join(f"{e.get('pointer')}: {e.get('message')}" for e in extra)
        super().__init__(f"{status} {self.code}: {self.detail}" + (f" ({where})" if where else ""))

    @property
    def retry_after_s(self) -> float:
        """The delay that the cluster asks for before a retry; 0 when it gives none."""
        return retry_after_s(self.headers, self.problem)

    @property
    def leader_url(self) -> str | None:
        """The leader's URL, as far as the responding node knows it."""
        leader = self.problem.get("leader")
        return leader.get("url") if isinstance(leader, dict) else None


def needs_upgrade(failure: ClientError | None) -> bool:
    """Whether a call was refused because some voters are of an older release."""
    return isinstance(failure, ApiError) and failure.code == "upgrading"
