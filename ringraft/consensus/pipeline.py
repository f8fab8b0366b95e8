"""Decides when the leader may append another entry while earlier ones are uncommitted.

An entry costs every voter more CPU than the commands in it. On a fast network it is therefore best to keep one entry in
flight: the proposals that arrive meanwhile share the next one (group commit). With 16 clients on loopback, this uses a
sixth less CPU per command than four entries in flight. Between distant voters the same rule would make a write wait for
the round trip of the entry before it.

So the depth follows the measured round trip. Entries are also spread evenly over it. Without that pacing, a burst of
small entries would fill the window, and the next write would again wait for most of a round trip.
"""

from __future__ import annotations

import math
from collections import deque

ENTRIES_PER_ROUND_TRIP = 16
"""The most entries appended per round trip. A write then waits at most a sixteenth of a round trip for its entry."""
SPACING_MIN_S = 0.002
"""The least time between pipelined entries. A round trip shorter than twice this keeps one entry in flight."""
SAMPLE_WINDOW_S = 5.0
"""The length of a sampling window. The round trip is the shortest commit time in the last two windows.

The minimum excludes delays from load and packet loss. Those would deepen the pipeline just when batching matters most.
"""


class Pipeline:
    """The leader's estimate of the round trip to a quorum, including the sync. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._uncommitted: deque[tuple[int, float]] = deque()
        """(index, append time) of each uncommitted entry."""
        self._appended_s = 0.0
        self._window_end_s = 0.0
        self._shortest_s = self._previous_shortest_s = math.inf

    @property
    def round_trip_s(self) -> float:
        """The estimated time from appending an entry to committing it; 0 until the first entry is committed."""
        shortest_s = min(self._shortest_s, self._previous_shortest_s)
        return 0.0 if shortest_s == math.inf else shortest_s

    def appended(self, index: int, now_s: float) -> None:
        self._uncommitted.append((index, now_s))
        self._appended_s = now_s

    def committed(self, index: int, now_s: float) -> None:
        """Update the round-trip estimate with the entries up to ``index``, which are now committed."""
        while self._uncommitted and self._uncommitted[0][0] <= index:
            if now_s >= self._window_end_s:
                self._window_end_s = now_s + SAMPLE_WINDOW_S
                self._previous_shortest_s, self._shortest_s = self._shortest_s, math.inf
            self._shortest_s = min(self._shortest_s, now_s - self._uncommitted.popleft()[1])

    def next_append_s(self, in_flight: int) -> float:
        """The earliest time for another entry; infinity if it must wait for a commit."""
        if in_flight == 0:
            return 0.0
        round_trip_s = self.round_trip_s
        depth = min(ENTRIES_PER_ROUND_TRIP, int(round_trip_s / SPACING_MIN_S))
        # Twice the depth keeps entries flowing while a lost packet is resent.
        if depth < 2 or in_flight >= 2 * depth:
            return math.inf
        return self._appended_s + round_trip_s / depth
