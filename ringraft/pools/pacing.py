"""Decides when a provider is called again, so that its limits are kept however long a pool waits. It is pure."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from ringraft.pools.growth import offer_key
from ringraft.pools.providers.base import MachineOffer, Pace, ProviderError, Search

DAY_MS: Final = 86_400_000
RETRY_MS_MAX: Final = 60_000
"""The longest wait after a failed call, unless the provider names a longer one."""
QUIET_MS: Final = 10_000
"""The time between two lists grows by ``Pace.list_s_min`` with each such time in which nothing has changed."""
SEARCH_MS_MIN: Final = 8000
"""The time between two searches for offers at one site. Vast.ai allows ten a minute."""
FRESH_MS: Final = 60_000
"""Older offers are fetched again before one is rented."""
WIDE_ROWS: Final = 200
"""The rows of a search after one whose rows were all of no use."""
AHEAD_MS, VAIN_AHEAD_MS = 3 * 3_600_000, 3_600_000
"""Searches may use the rows of this much time in advance. Those that keep finding nothing leave most of that."""


@dataclass(slots=True)
class Poll:
    """The status of a call that is repeated."""

    is_running: bool = False
    ended_ms: int | None = None
    error: ProviderError | None = None
    failures: int = 0
    failing_since_ms: int = 0

    def wait_ms(self, now_ms: int, every_ms: float) -> float:
        if self.error is not None:
            every_ms = max(every_ms, min(RETRY_MS_MAX, 500 << min(self.failures, 10)), 1000 * self.error.retry_after_s)
        return 0 if self.ended_ms is None or now_ms < self.ended_ms else max(0, self.ended_ms + every_ms - now_ms)

    def is_due(self, now_ms: int, every_ms: float) -> bool:
        return not self.is_running and not self.wait_ms(now_ms, every_ms)

    def end(self, now_ms: int, error: ProviderError | None) -> None:
        self.failing_since_ms = self.failing_since_ms if self.failures else now_ms
        self.is_running, self.ended_ms, self.error = False, now_ms, error
        self.failures = 0 if error is None else self.failures + 1


def list_ms(pace: Pace, poll: Poll, changed_ms: int) -> float:
    """The time from the last list to the next, at a site whose machines last changed at ``changed_ms``.

    The quiet time counts up to the last list. Counted up to now, it could push the next list away as fast as it came.
    """
    quiet_ms = (poll.ended_ms or 0) - changed_ms
    return 1000 * min(pace.list_s_max, pace.list_s_min * max(1, quiet_ms / QUIET_MS))


def search_ms(pace: Pace, pools: int, vain_ms: int) -> float:
    """The time between two searches of one of a site's ``pools``, which has found nothing to rent for ``vain_ms``."""
    return max(SEARCH_MS_MIN * pools, min(1000 * pace.search_s_max, vain_ms / 3))


@dataclass(slots=True)
class Quota:
    """Spreads the rows of a site's searches over the day."""

    used_until_ms: float = 0

    def wait_ms(self, now_ms: int, *, is_vain: bool) -> float:
        return max(0, self.used_until_ms - now_ms - (VAIN_AHEAD_MS if is_vain else AHEAD_MS))

    def use(self, pace: Pace, rows: int, now_ms: int) -> None:
        if pace.rows_per_day:
            self.used_until_ms = max(self.used_until_ms, now_ms) + DAY_MS * rows / pace.rows_per_day


@dataclass(slots=True)
class OfferCache:
    """The offers that a pool has fetched."""

    offers: list[MachineOffer] | None = None
    taken: dict[str, str] = field(default_factory=dict)
    """By offer id: the hosts of the offers that are listed although they cannot be rented."""

    def next_search(self, avoided: Collection[str], held: Collection[str], *, is_vain: bool) -> Search:
        """Leave out the hosts that would only fill the rows. ``held`` are the offers that the pools have rented."""
        seen = self.taken | {one.id: one.host for one in self.offers or () if one.host}
        self.taken = {name: host for name, host in seen.items() if name in held or offer_key(name) in avoided}
        hosts = {*self.taken.values(), *(name for name in avoided if " " not in name)}
        search = Search(is_within_limit=True, avoided_hosts=tuple(sorted(hosts)))
        unfit = sum(one.host not in hosts for one in self.offers or ())
        return Search(WIDE_ROWS, True, search.avoided_hosts) if is_vain and unfit >= search.rows // 2 else search
