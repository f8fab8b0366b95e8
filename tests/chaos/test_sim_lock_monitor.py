"""The simulator's lock monitor accepts valid sequences of lock operations and reports invalid ones."""

from __future__ import annotations

import pytest

from chaos.sim.lock_monitor import LockMonitor
from ringraft.state import commands as ops
from ringraft.state.model import Command, Done, Event


class ViolationFound(Exception):
    """The monitor reported a violation."""


def raise_violation(rule: str, message: str) -> None:
    raise ViolationFound(f"{rule}: {message}")


class Locks:
    """Feeds a lock monitor with operations on the lock ``a``. Each grant lasts one second."""

    def __init__(self) -> None:
        self.monitor = LockMonitor(raise_violation)

    def _answered(self, log_ms: int, op: ops.Op, holder: str, token: int) -> Locks:
        value = {"granted": True, "name": "a", "holder": holder, "token": token, "expires_in_ms": 1000}
        self.monitor.answered(Command(op), Done(value), log_ms)
        return self

    def request(self, log_ms: int, holder: str, token: int) -> Locks:
        return self._answered(log_ms, ops.LockRequest("a", holder, 1000), holder, token)

    def renew(self, log_ms: int, holder: str, token: int, held_by: int | None = None) -> Locks:
        return self._answered(log_ms, ops.LockRenew("a", token, holder), holder, held_by or token)

    def release(self, log_ms: int, token: int) -> Locks:
        return self._answered(log_ms, ops.LockRelease("a", token), "", token)

    def expire(self, log_ms: int, token: int) -> Locks:
        self.monitor.expired(Event(1, 1, "LOCK_EXPIRED", log_ms, {"name": "a", "token": token}), log_ms)
        return self


def test_consecutive_holders_are_accepted() -> None:
    held = Locks().request(0, "x", 1).renew(500, "x", 1).expire(1500, 1).request(1500, "y", 2)
    held.release(1600, 2).request(1600, "x", 3).release(1700, 2).renew(1800, "x", 3)


def test_two_holders_at_one_log_time_are_found() -> None:
    with pytest.raises(ViolationFound, match="lock_overlap"):
        Locks().request(0, "x", 1).request(999, "y", 2)
    with pytest.raises(ViolationFound, match="lock_overlap"):
        Locks().request(0, "x", 1).release(1, 7).request(2, "y", 2)
    with pytest.raises(ViolationFound, match="lock_shared"):
        Locks().request(0, "x", 1).request(1, "y", 1)


def test_decreasing_token_is_reported() -> None:
    with pytest.raises(ViolationFound, match="lock_token_fell"):
        Locks().request(0, "x", 5).expire(1000, 5).request(1000, "y", 4)


def test_early_expiry_is_reported() -> None:
    with pytest.raises(ViolationFound, match="lock_expired_early"):
        Locks().request(0, "x", 1).renew(900, "x", 1).expire(1000, 1)


def test_a_renewal_with_another_token_is_found() -> None:
    with pytest.raises(ViolationFound, match="lock_renewed_stale"):
        Locks().request(0, "x", 2).renew(1, "x", 1, held_by=2)
