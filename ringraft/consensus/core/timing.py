"""Raft's timers, and the rule by which a voter lengthens its election timeouts.

A *delay* is a round trip to another voter, the lateness of the leader's next message, or a stall of this process. The
shortest election timeout is at least ``MARGIN`` times the longest delay of the last ``MEMORY_S``. Both timeouts are the
same whole multiple of their configured values, up to a bound. So they rise at once, and fall only after a calm period.

Every voter measures its round trips to all others, also while there is no leader. So all of them see a stall of any
one, and reach about the same timeouts without a message about them. That includes a leader that was replaced and then
answers after all. Timeouts only decide when an election starts, so safety does not depend on them.
"""

from __future__ import annotations

import logging
import math
from typing import NamedTuple

from ringraft.base.clock import Clock
from ringraft.consensus.base import Delay, DelayKind, Timeouts
from ringraft.consensus.config import RaftConfig

logger = logging.getLogger(__name__)

MARGIN = 4
"""A busy machine's next stall is often longer than its last, and a lost packet takes two or three round trips."""
MEMORY_S = 600.0
"""How long a delay keeps the timeouts long."""


class Remembered(NamedTuple):
    """A delay, and the monotonic time at which it is forgotten."""

    delay: Delay
    until_s: float


class Timing:
    """One voter's timers in seconds. Each election timeout is drawn from its range. Readers must not keep a value."""

    def __init__(self, config: RaftConfig, *, node_id: str, clock: Clock) -> None:
        self._config = config
        self._node_id = node_id
        self._clock = clock
        self._multiple_max = max(1, config.election_bound_ms // config.election_max_ms)
        self._configured_min_s = config.election_min_ms / 1000
        self._delays: dict[int, Remembered] = {}
        """The latest delay that called for each multiple above 1."""
        self._falls_at_s = math.inf
        self.heartbeat_s = config.heartbeat_ms / 1000
        self._choose()

    def observe(self, delay_s: float, kind: DelayKind, node_id: str) -> None:
        """Learn from a delay that concerns ``node_id``, and forget the delays that are too old.

        A delay that not even the longest timeout would have outlasted was an outage. Nothing is learned from it.
        """
        now_s = self._clock.monotonic_s()
        multiple = min(math.ceil(MARGIN * delay_s / self._configured_min_s), self._multiple_max)
        is_lesson = multiple > 1 and delay_s < self._multiple_max * self._configured_min_s
        if is_lesson:
            self._delays[multiple] = Remembered(Delay(kind, node_id, round(delay_s * 1000)), now_s + MEMORY_S)
        elif now_s < self._falls_at_s:
            return
        self._delays = {key: kept for key, kept in self._delays.items() if kept.until_s > now_s}
        before = self.multiple
        self._choose()
        if self.multiple != before:
            logger.info(
                "changed the election timeouts action=timeouts node=%s min_ms=%d max_ms=%d: %s",
                self._node_id, self.timeouts.min_ms, self.timeouts.max_ms, self.timeouts.reason,
            )  # fmt: skip

    def _choose(self) -> None:
        self.multiple = max(self._delays, default=1)
        longest = self._delays.get(self.multiple)
        self._falls_at_s = math.inf if longest is None else longest.until_s
        self.timeouts = Timeouts(
            min_ms=self.multiple * self._config.election_min_ms,
            max_ms=self.multiple * self._config.election_max_ms,
            bound_ms=self._multiple_max * self._config.election_max_ms,
            delay=None if longest is None else longest.delay,
        )
        self.election_min_s = self.timeouts.min_ms / 1000
        self.election_max_s = self.timeouts.max_ms / 1000
