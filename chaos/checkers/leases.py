"""Checks that leases are exclusive in real time, while clock drift is within its bound.

The simulator checks the same in log time (``chaos.sim.queue_monitor``).
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

from chaos.checkers.history import Ending, FinalState, History, Op, Violation, granted

LEASE_DEFAULT_S = 30.0
"""The lease duration of a claim that specifies none."""


RESOLUTION_S = 0.001
"""Log time has millisecond resolution."""


def exclusive_in_real_time(history: History, rate_max: float = 1.0, holders_max: int = 1) -> list[Violation]:
    """Check that an item is not granted again until its lease can have expired or been ended by a client.

    A lease is counted from the invocation of its claim or last renewal, on the test harness's clock. ``rate_max`` is
    the highest rate of a leader's clock relative to that clock. Lease durations are divided by it.

    A claim that is repeated with its idempotency key returns the first grant, so it counts from the first invocation.
    ``holders_max`` is 2 for items that may have a copy.
    """
    violations = []
    index = _LeaseIndex(history)
    holds: dict[str, list[tuple[float, float, int, Op]]] = {}
    repeated: set[tuple[str, str, int]] = set()
    for op in sorted(history.of("claim"), key=lambda one: one.returned_s if one.returned_s is not None else inf):
        for name, token in granted(op):
            key = name.lower()
            if op.key is not None and (op.key, key, token) in repeated:
                continue
            repeated.add((op.key or "", key, token))
            lease_s = float(op.args.get("lease_s", LEASE_DEFAULT_S))
            assert op.returned_s is not None
            overlaps = []
            for called_s, before_lease_s, before_token, before in holds.get(key, ()):
                if before_token >= token or index.may_be_over(key, before_token, called_s, op.returned_s):
                    continue
                renewed_s = index.renewed_s(key, before_token, called_s)
                over_s = renewed_s + before_lease_s / rate_max
                over_s = min(over_s, index.times_out_s(key, before_token, rate_max))
                if op.returned_s < over_s - RESOLUTION_S:
                    message = (
                        f"{name} was granted again (token {token}) by {op.returned_s:.3f} s, but the lease with token "
                        f"{before_token} was valid until at least {over_s:.3f} s and no client had ended it"
                    )
                    overlaps.append(Violation("two_leases", message, (before, op)))
            if len(overlaps) >= holders_max:
                violations += overlaps
            holds.setdefault(key, []).append((history.first_invoked_s(op), lease_s, token, op))
    return violations


class _LeaseIndex:
    """Indexes the operations that may have ended or renewed each lease."""

    def __init__(self, history: History) -> None:
        self._over: dict[tuple[str, int], float] = {}
        self._cancels: dict[tuple[str, str], list[tuple[float, float]]] = {}
        """By ``("work_id", id)`` or ``("group", name)``: the first and last time at which each cancel can apply."""
        self._group: dict[tuple[str, int], str | None] = {}
        self._renewed: dict[tuple[str, int], list[float]] = {}
        self._started: dict[tuple[str, int], float] = {}
        self._timeout_s: dict[str, float] = {}
        for op in history:
            self._learn_items(op)
            if op.verb == "start" and op.may_have_happened:
                lease = (op.args["work_id"].lower(), op.args["token"])
                self._started[lease] = min(self._started.get(lease, inf), op.invoked_s)
            if op.verb in ("complete", "fail", "release") and op.may_have_happened:
                self._end((op.args["work_id"].lower(), op.args["token"]), op.invoked_s)
            elif op.verb == "complete_batch" and op.may_have_happened:
                for one in op.args["items"]:
                    self._end((one["work_id"].lower(), one["token"]), op.invoked_s)
            elif op.verb == "cancel" and op.ending is not Ending.NOT_APPLIED:
                field = "group" if op.args.get("work_id") is None else "work_id"
                last_s = inf if op.ending is Ending.UNKNOWN or op.returned_s is None else op.returned_s
                self._cancels.setdefault((field, op.args[field].lower()), []).append((op.invoked_s, last_s))
            elif op.verb == "reclaim" and op.is_done:
                self._renewed.setdefault((op.args["work_id"].lower(), op.args["token"]), []).append(op.invoked_s)
            elif op.verb == "renew" and op.is_done and op.answer is not None:
                for ref, renewal in zip(op.args["leases"], op.answer["leases"], strict=True):
                    if renewal["ok"]:
                        self._renewed.setdefault((ref["work_id"].lower(), ref["token"]), []).append(op.invoked_s)

    def _learn_items(self, op: Op) -> None:
        claimed = op.answer["items"] if op.verb == "claim" and op.is_done and op.answer is not None else []
        for item in claimed:
            self._group[item["work_id"].lower(), item["lease"]["token"]] = item.get("group")
            if item.get("timeout_s") is not None:
                self._timeout_s[item["work_id"].lower()] = item["timeout_s"]

    def times_out_s(self, name: str, token: int, rate_max: float) -> float:
        """Return the earliest time at which the attempt can have timed out, regardless of renewals."""
        return self._started.get((name, token), inf) + self._timeout_s.get(name, inf) / rate_max

    def _end(self, lease: tuple[str, int], at_s: float) -> None:
        self._over[lease] = min(self._over.get(lease, inf), at_s)

    def may_be_over(self, name: str, token: int, from_s: float, by_s: float) -> bool:
        """Return whether a client can have ended the lease, which was claimed at ``from_s``, by ``by_s``."""
        group = self._group.get((name, token)) or ""
        cancels = (*self._cancels.get(("work_id", name), ()), *self._cancels.get(("group", group.lower()), ()))
        is_cancelled = any(first_s <= by_s and from_s <= last_s for first_s, last_s in cancels)
        return is_cancelled or self._over.get((name, token), inf) <= by_s

    def renewed_s(self, name: str, token: int, granted_s: float) -> float:
        """Return the invocation time of the last successful renewal, or of the grant."""
        return max(granted_s, *self._renewed.get((name, token), ()), granted_s)


def check(history: History, finals: Sequence[FinalState], rate_max: float = 1.0) -> list[Violation]:
    return exclusive_in_real_time(history, rate_max)
