"""Limits the request rate of each token, so that one caller cannot slow down the others."""

from __future__ import annotations

import math
import time
from collections.abc import Callable

from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import Problem

BURST_S = 2.0
"""The burst size, in seconds at the permitted rate."""
PRINCIPALS_MAX = 10_000
"""The number of callers tracked. A caller that was idle for ``BURST_S`` needs no entry."""
WITHOUT_LIMIT = frozenset({Role.OPEN, Role.ADMIN, Role.PEER})
"""Health checks, administrators and peers are exempt, because an overloaded cluster must still serve them."""


class RateLimiter:
    """A rate limiter per principal (generic cell rate algorithm)."""

    def __init__(self, per_s: float, now_s: Callable[[], float] = time.monotonic) -> None:
        self._per_s = per_s
        self._now_s = now_s
        self._due_s: dict[str, float] = {}
        """By principal, the theoretical arrival time: when its requests so far would have ended at the rate ``per_s``.
        """

    def take(self, principal: Principal) -> None:
        """Count one request. Raises Problem (429) if it exceeds the rate."""
        if principal.role in WITHOUT_LIMIT:
            return
        now_s = self._now_s()
        due_s = max(self._due_s.get(principal.name, now_s), now_s) + 1 / self._per_s
        if due_s - now_s > BURST_S:
            raise Problem(
                "rate_limited",
                f"{principal.name} makes more than {self._per_s:g} requests a second (http.requests_per_s); batch "
                "several items per request, or wait",
                headers={"Retry-After": str(math.ceil(due_s - now_s - BURST_S))},
            )
        if principal.name not in self._due_s and len(self._due_s) >= PRINCIPALS_MAX:
            self._due_s = {name: one_s for name, one_s in self._due_s.items() if one_s > now_s}
            if len(self._due_s) >= PRINCIPALS_MAX:
                raise Problem("rate_limited", f"{PRINCIPALS_MAX} callers are active at this node; use another node")
        self._due_s[principal.name] = due_s
