"""Limits what each stranger's worker may add and upload in an hour.

Each voter counts what it is sent, in memory. A quota refills evenly, and holds at most one hour's amount.
"""

from __future__ import annotations

import logging
from typing import Final

from ringraft.auth.problems import Problem
from ringraft.base.clock import Clock
from ringraft.responses.cluster import QuotaRefusal
from ringraft.settings.tree import QuotaSettings

log = logging.getLogger(__name__)

HOUR_S: Final = 3600.0
SHOWN_S: Final = 900.0
"""A refusal is listed for this long."""
ENTRIES_KEPT: Final = 16_384
"""Beyond this many entries, those of quotas that are full again are dropped. The number of tokens bounds the rest."""
FOLLOW_UPS, BYTES, FILES = "follow_ups_per_hour", "upload_bytes_per_hour", "upload_files_per_hour"
UNITS: Final = {FOLLOW_UPS: "follow-up items", BYTES: "bytes of uploads", FILES: "uploaded files"}
"""What each setting of the section ``quota`` counts."""


class Quotas:
    def __init__(self, settings: QuotaSettings, clock: Clock) -> None:
        self._settings, self._clock = settings, clock
        self._full_at_s: dict[tuple[str, str], float] = {}
        """By lower-case node id and setting: when the quota is full again."""
        self._refused_at_s: dict[tuple[str, str], float] = {}

    def check(self, node_id: str, setting: str, amount: int) -> None:
        """Raise Problem unless the worker has ``amount`` left: 429 if it will have, and 413 if it never can."""
        limit, key, now_s = getattr(self._settings, setting), (node_id.lower(), setting), self._clock.monotonic_s()
        left = round(limit * (1 - max(0.0, self._full_at_s.get(key, now_s) - now_s) / HOUR_S))
        if amount <= max(0, left):
            return
        if now_s - self._refused_at_s.get(key, now_s - SHOWN_S) >= SHOWN_S:
            log.warning("a worker is over its quota action=over_quota node=%s setting=quota.%s", node_id, setting)
        self._refused_at_s[key] = now_s
        detail = f"{node_id} may send {limit} {UNITS[setting]} an hour (quota.{setting}), and this request has {amount}"
        if amount > limit:
            raise Problem("too_large", f"{detail}; raise that setting on the voters")
        raise Problem("rate_limited", f"{detail} with {max(0, left)} left; wait, or raise that setting on the voters")

    def use(self, node_id: str, setting: str, amount: int) -> None:
        limit, key, now_s = getattr(self._settings, setting), (node_id.lower(), setting), self._clock.monotonic_s()
        if not (amount and limit):
            return
        if len(self._full_at_s) >= ENTRIES_KEPT and key not in self._full_at_s:
            self._full_at_s = {one: at_s for one, at_s in self._full_at_s.items() if at_s > now_s}
        self._full_at_s[key] = max(now_s, self._full_at_s.get(key, now_s)) + HOUR_S * amount / limit

    def check_file(self, node_id: str, size_bytes: int) -> None:
        """Raise Problem unless the worker may upload a file, or its rest, of this size."""
        self.check(node_id, BYTES, size_bytes)
        self.check(node_id, FILES, 1)

    def use_piece(self, node_id: str, size_bytes: int, *, is_first: bool) -> None:
        self.use(node_id, BYTES, size_bytes)
        self.use(node_id, FILES, is_first)

    def use_batch(self, node_id: str, files: int, size_bytes: int) -> None:
        """Raises Problem unless the worker may upload all of these files."""
        self.check(node_id, BYTES, size_bytes)
        self.check(node_id, FILES, files)
        self.use(node_id, BYTES, size_bytes)
        self.use(node_id, FILES, files)

    def refusals(self) -> list[QuotaRefusal]:
        """The quotas for which this voter has lately refused a request."""
        now_s = self._clock.monotonic_s()
        self._refused_at_s = {key: at_s for key, at_s in self._refused_at_s.items() if now_s - at_s < SHOWN_S}
        return [
            {"node_id": node_id, "setting": f"quota.{setting}", "limit": getattr(self._settings, setting)}
            for node_id, setting in sorted(self._refused_at_s)
        ]
