"""Checks that a named lock has one holder at a time, that its tokens increase, and that stale tokens are rejected.

Lock operations are in the same history as queue operations, with these verbs: ``lock {name, holder, ttl_s}`` (which
returns ``{token, …}``), ``lock_renew {name, holder, token, ttl_s?}`` and ``unlock {name, holder, token}``.
"""

from __future__ import annotations

from collections import defaultdict
from math import inf

from chaos.checkers.history import Ending, History, Op, Violation
from chaos.checkers.leases import RESOLUTION_S


def check(history: History, rate_max: float = 1.0) -> list[Violation]:
    """Check every lock. ``rate_max`` is the highest rate of a leader's clock relative to the test harness's clock."""
    by_name: dict[str, list[Op]] = defaultdict(list)
    for op in history.of("lock", "lock_renew", "unlock"):
        by_name[op.args["name"]].append(op)
    violations = []
    for name, ops in sorted(by_name.items()):
        grants = sorted((op for op in ops if op.verb == "lock" and op.is_done), key=_token)
        violations += _check_tokens(name, grants)
        violations += _check_exclusive(name, grants, ops, rate_max)
        violations += _check_stale_renewals(name, grants, ops)
    return violations


def _token(op: Op) -> int:
    assert op.answer is not None
    return int(op.answer["token"])


def _holder(op: Op) -> str:
    return str(op.args["holder"])


def _check_tokens(name: str, grants: list[Op]) -> list[Violation]:
    """Check that each token has one holder, and that a later request never gets a lower token."""
    violations = []
    holders: dict[int, Op] = {}
    newest_returned: Op | None = None
    for op in grants:
        first = holders.setdefault(_token(op), op)
        if _holder(first) != _holder(op):
            message = f"token {_token(op)} of lock {name} was granted to both {_holder(first)} and {_holder(op)}"
            violations.append(Violation("lock_token_shared", message, (first, op)))
    for op in sorted(grants, key=lambda one: one.invoked_s):
        before = [one for one in grants if one.returned_s is not None and one.returned_s < op.invoked_s]
        newest_returned = max(before, key=_token, default=None)
        if newest_returned is not None and _token(newest_returned) > _token(op):
            message = f"the token of lock {name} decreased from {_token(newest_returned)} to {_token(op)}"
            violations.append(Violation("lock_token_fell", message, (newest_returned, op)))
    return violations


def _check_exclusive(name: str, grants: list[Op], ops: list[Op], rate_max: float) -> list[Violation]:
    """Check that a lock is not granted to another holder before it is released or expires."""
    ended_s: dict[int, float] = {}
    renewals: dict[int, list[Op]] = defaultdict(list)
    for op in ops:
        if op.verb == "unlock" and op.may_have_happened:
            token = int(op.args["token"])
            ended_s[token] = min(ended_s.get(token, inf), op.invoked_s)
        elif op.verb == "lock_renew" and op.is_done:
            renewals[int(op.args["token"])].append(op)
    violations = []
    for before in grants:
        token, ttl_s = _token(before), float(before.args["ttl_s"])
        assert before.answer is not None
        # The response to a retry gives the remaining time of the first grant.
        left_s = min(ttl_s, float(before.answer.get("expires_in_s", ttl_s)))
        later = [op for op in grants if _token(op) > token and _holder(op) != _holder(before)]
        if not later:
            continue
        op = min(later, key=lambda one: one.returned_s or inf)
        assert op.returned_s is not None
        over_s = before.invoked_s + left_s / rate_max
        for renewal in renewals[token]:
            over_s = max(over_s, renewal.invoked_s + float(renewal.args.get("ttl_s", ttl_s)) / rate_max)
        if op.returned_s < min(over_s, ended_s.get(token, inf)) - RESOLUTION_S:
            message = (
                f"lock {name} was granted to {_holder(op)} (token {_token(op)}) by {op.returned_s:.3f} s, but "
                f"{_holder(before)} held it with token {token} until at least {over_s:.3f} s"
            )
            violations.append(Violation("two_holders", message, (before, *renewals[token][-1:], op)))
    return violations


def _check_stale_renewals(name: str, grants: list[Op], ops: list[Op]) -> list[Violation]:
    """Check that an old token cannot renew a lock after a newer token was granted."""
    violations = []
    for op in ops:
        if op.verb != "lock_renew" or op.ending is not Ending.DONE:
            continue
        newer = [
            one
            for one in grants
            if _token(one) > int(op.args["token"]) and one.returned_s is not None and one.returned_s < op.invoked_s
        ]
        if newer:
            message = (
                f"lock {name} was renewed with stale token {op.args['token']} after {_token(newer[0])} was granted"
            )
            violations.append(Violation("lock_renewed_stale", message, (newer[0], op)))
    return violations
