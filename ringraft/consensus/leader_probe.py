"""Starts an election early when the leader's port refuses a reconnect, which suggests that its process is dead.

This is only a hint: a wrong one costs at most one election. The hint is used once per leadership, even if another
node's vote request arrived before the refusal.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Sequence

HINT_DELAY_MS = 10
"""The first follower campaigns this long after the leader refuses a reconnect."""
HINT_STAGGER_MS = 40
"""Each further voter, in order of node id, waits this much and one round trip longer, to avoid a split vote."""
ROUND_TRIPS_KEPT = 8
"""The shortest of this many round trips is taken as the distance to a voter, so that a stall does not count."""


class LeaderProbe:
    """Decides how soon this node starts an election after the leader's port has refused a connection."""

    def __init__(self, node_id: str, voters: Callable[[], Sequence[str]], rng: random.Random) -> None:
        self._node_id = node_id
        self._voters = voters
        self._rng = rng
        self._leader_id: str | None = None
        """The last known leader."""
        self._is_hint_used = False
        self._round_trips_s: dict[str, deque[float]] = {}

    def note_round_trip(self, peer_id: str, took_s: float) -> None:
        """Record a round trip to another voter."""
        if peer_id not in self._round_trips_s:
            voters = self._voters()
            self._round_trips_s = {voter: kept for voter, kept in self._round_trips_s.items() if voter in voters}
            self._round_trips_s[peer_id] = deque(maxlen=ROUND_TRIPS_KEPT)
        self._round_trips_s[peer_id].append(took_s)

    def set_leader(self, leader_id: str | None) -> None:
        """Record a new leader. With None, the last known leader is kept."""
        if leader_id is not None:
            self._leader_id, self._is_hint_used = leader_id, False

    def delay_s(self, peer_id: str) -> float | None:
        """The seconds until this node should campaign after ``peer_id`` refused a reconnect, or None to ignore it."""
        voters = [voter for voter in self._voters() if voter != peer_id]
        if peer_id != self._leader_id or self._is_hint_used or self._node_id not in voters:
            return None
        self._is_hint_used = True
        rank = voters.index(self._node_id)
        distances_s = [min(self._round_trips_s[voter]) for voter in voters if voter in self._round_trips_s]
        stagger_s = HINT_STAGGER_MS / 1000 + max(distances_s, default=0.0)
        return (HINT_DELAY_MS + self._rng.uniform(0, HINT_DELAY_MS)) / 1000 + rank * stagger_s
