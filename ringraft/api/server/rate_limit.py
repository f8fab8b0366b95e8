"""How many requests each token may make, so that one caller's flood is not everybody's delay."""

from __future__ import annotations

import math
import time
from collections.abc import Callable

from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import Problem

BURST_S = 2.0
"""So many seconds' worth may come at once."""
PRINCIPALS_MAX = 10_000
"""Callers remembered; who was silent for ``BURST_S`` needs no memory."""
WITHOUT_LIMIT = frozenset({Role.OPEN, Role.ADMIN, Role.PEER})
"""Health checks, operators and the nodes themselves: a cluster in need must hear those."""


class RateLimiter:
    """Counts the requests of each principal at this node."""

    def __init__(self, per_s: float, now_s: Callable[[], float] = time.monotonic) -> None:
        self._per_s = per_s
        self._now_s = now_s
        self._due_s: dict[str, float] = {}
        """By principal, when what it asked for would be done at ``per_s``."""

    def take(self, principal: Principal) -> None:
        """Count one request. Raises Problem (429) when it is one too many for now."""
        if principal.role in WITHOUT_LIMIT:
            return
        now_s = self._now_s()
        due_s = max(self._due_s.get(principal.name, now_s), now_s) + 1 / self._per_s
        if due_s - now_s > BURST_S:
            raise Problem(
                "rate_limited",
                f"{principal.name} makes more than {self._per_s:g} requests a second (http.requests_per_s); "
                "put several items into one request, or wait",
                headers={"Retry-After": str(math.ceil(due_s - now_s - BURST_S))},
            )
        if principal.name not in self._due_s and len(self._due_s) >= PRINCIPALS_MAX:
            self._due_s = {name: one_s for name, one_s in self._due_s.items() if one_s > now_s}
            if len(self._due_s) >= PRINCIPALS_MAX:
                raise Problem("rate_limited", f"{PRINCIPALS_MAX} callers are busy at this node; ask another one")
        self._due_s[principal.name] = due_s
