"""The checkers for named locks, process logs and resource leaks."""

from __future__ import annotations

from typing import Any

from chaos.checkers import leaks, locks, logs
from chaos.checkers.history import Ending, History, Op
from chaos.checkers.leaks import ResourceUsage
from chaos.checkers.logs import FaultLog

AT = "2026-01-01T00:00:00.000Z"
FULL = (
    f"{AT} ERROR ringraft.archive.backlog archive write failed action=archive_failed fault=database is full\n".encode()
)


def rules(violations: list[Any]) -> list[str]:
    return [one.rule for one in violations]


def op(verb: str, holder: str, invoked_s: float, returned_s: float, token: int, **more: Any) -> Op:
    args = {"name": "ladder", "holder": holder, **more} | ({} if verb == "lock" else {"token": token})
    answer = {"granted": True, "token": token}
    return Op(holder, int(invoked_s * 1000), verb, args, "n1", invoked_s, returned_s, Ending.DONE, answer)


def lock(holder: str, invoked_s: float, returned_s: float, token: int) -> Op:
    return op("lock", holder, invoked_s, returned_s, token, ttl_s=5)


def test_expired_or_released_lock_may_be_granted_again() -> None:
    assert locks.check(History([lock("a", 0, 0.1, 1), lock("b", 5.0, 5.1, 2)])) == []
    assert locks.check(History([lock("a", 0, 0.1, 1), op("unlock", "a", 1, 1.1, 1), lock("b", 1.2, 1.3, 2)])) == []


def test_two_holders_at_once_are_found() -> None:
    assert rules(locks.check(History([lock("a", 0, 0.1, 1), lock("b", 2.0, 2.1, 2)]))) == ["two_holders"]
    renewed = op("lock_renew", "a", 4.0, 4.1, 1)
    assert rules(locks.check(History([lock("a", 0, 0.1, 1), renewed, lock("b", 6.0, 6.1, 2)]))) == ["two_holders"]


def test_decreasing_shared_and_stale_lock_tokens_are_reported() -> None:
    assert "lock_token_fell" in rules(locks.check(History([lock("a", 0, 0.1, 9), lock("b", 9.0, 9.1, 2)])))
    assert "lock_token_shared" in rules(locks.check(History([lock("a", 0, 0.1, 1), lock("b", 9.0, 9.1, 1)])))
    late = op("lock_renew", "a", 8.0, 8.1, 1)
    assert "lock_renewed_stale" in rules(locks.check(History([lock("a", 0, 0.1, 1), lock("b", 6.0, 6.1, 2), late])))


def test_an_error_line_needs_a_fault_that_explains_it() -> None:
    assert rules(logs.check("n1", [FULL])) == ["unexplained_error"]
    assert rules(logs.check("n1", [FULL], [FaultLog("kill", 0)])) == ["unexplained_error"]
    assert logs.check("n1", [FULL], [FaultLog("disk", 0)]) == []
    assert logs.check("n1", [f"{AT} WARNING ringraft.x slow\n".encode(), b"    more of it\n"]) == []


def test_fault_explains_only_errors_logged_while_it_was_active() -> None:
    lines = [f"{AT} INFO ringraft.x starts\n".encode(), FULL]
    before, after = len(lines[0]), len(lines[0] + FULL)
    assert logs.check("n1", lines, [FaultLog("disk", before - 1, before + 1)]) == []
    assert rules(logs.check("n1", lines, [FaultLog("disk", 0, before)])) == ["unexplained_error"]
    assert rules(logs.check("n1", lines, [FaultLog("disk", after)])) == ["unexplained_error"]


def test_bare_traceback_is_reported_in_full() -> None:
    lines = [b"Traceback (most recent call last):\n", b'  File "x.py", line 1\n', b"ValueError: no\n", FULL]
    [found] = logs.check("n1", lines, [FaultLog("disk", 0)])
    assert "ValueError: no" in found.message
    assert logs.check("n1", [lines[0], b"OSError: [Errno 28] No space left on device"], [FaultLog("disk", 0)]) == []


def test_resource_growth_beyond_the_limit_is_reported() -> None:
    before = [ResourceUsage("n1", 1, 60_000_000, 20, 8, 30)]
    assert leaks.check(before, [ResourceUsage("n1", 2, 70_000_000, 25, 9, 40)], items=10) == []
    grown = leaks.check(before, [ResourceUsage("n1", 1, 500_000_000, 900, 80, 900)], items=10)
    assert rules(grown) == ["not_flat"] * 4
