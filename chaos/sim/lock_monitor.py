"""Checks the invariants of named locks against the applied log entries."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ringraft.state.commands import LockRelease, LockRenew, LockRequest
from ringraft.state.model import Command, Done, Event


@dataclass(slots=True)
class LockGrant:
    """An active grant of a lock."""

    holder: str
    token: int
    until_ms: int
    """The log time at which the lock expires."""


class LockMonitor:
    """Checks in log time that each lock has one holder, that tokens increase, and that only the newest token renews."""

    def __init__(self, violate: Callable[[str, str], None]) -> None:
        self._violate = violate
        self._held: dict[str, LockGrant] = {}
        self._newest: dict[str, int] = {}

    def answered(self, command: Command, outcome: Done, log_ms: int) -> None:
        """Check a successful command."""
        op = command.op
        if isinstance(op, LockRequest | LockRenew):
            self._granted(op, outcome, log_ms)
        elif isinstance(op, LockRelease):
            held = self._held.get(op.name)
            if held is not None and held.token == op.token:
                del self._held[op.name]

    def expired(self, event: Event, log_ms: int) -> None:
        """Check the expiry of a lock."""
        name = event.data["name"]
        held = self._held.pop(name, None)
        if held is not None and log_ms < held.until_ms:
            self._violate(
                "lock_expired_early", f"lock {name} expired at log time {log_ms} but was valid until {held.until_ms}"
            )

    def _granted(self, op: LockRequest | LockRenew, outcome: Done, log_ms: int) -> None:
        name, grant = op.name, outcome.value
        holder, token = grant["holder"], grant["token"]
        held = self._held.get(name)
        if isinstance(op, LockRenew) and token != op.token:
            self._violate(
                "lock_renewed_stale",
                f"lock {name} was renewed with stale token {op.token}; the current token is {token}",
            )
        if held is None or held.token != token:
            if held is not None and log_ms < held.until_ms:
                self._violate(
                    "lock_overlap",
                    f"lock {name} was granted to {holder} with token {token} at log time {log_ms}, but {held.holder} "
                    f"held it with token {held.token} until {held.until_ms}",
                )
            if token <= self._newest.get(name, 0):
                self._violate(
                    "lock_token_fell",
                    f"the token of lock {name} did not increase: {token} was granted after {self._newest[name]}",
                )
        elif held.holder != holder:
            self._violate("lock_shared", f"token {token} of lock {name} was granted to both {held.holder} and {holder}")
        self._newest[name] = max(token, self._newest.get(name, 0))
        self._held[name] = LockGrant(holder, token, log_ms + grant["expires_in_ms"])
