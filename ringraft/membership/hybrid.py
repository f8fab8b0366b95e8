"""SWIM judges the nodes that it reaches over UDP, heartbeats judge the rest."""

from __future__ import annotations

from collections.abc import Iterable

from ringraft.membership.base import MemberState
from ringraft.membership.detector import Seen
from ringraft.membership.sightings import Sightings
from ringraft.membership.table import Report


class ByBoth:
    """Mode ``hybrid``. A node has one detector at a time, and which one follows from what reaches it.

    Until SWIM has met an incarnation, heartbeats judge it. From then on SWIM does, its suspicions
    included. When SWIM gives a node up although heartbeats came after it began to suspect it, what is
    broken is the way of the datagrams: heartbeats judge again until SWIM meets the node anew. A dead
    node sends none, so its death is SWIM's to tell.
    """

    def __init__(self, swim: Sightings) -> None:
        self._swim = swim

    def verdict(self, seen: Seen, now_s: float) -> MemberState:
        sighting = self._swim.sighting(seen.node_id, seen.incarnation)
        if sighting is None:
            return seen.by_silence
        if sighting.state is MemberState.DEAD and seen.heard_s is not None and seen.heard_s > sighting.doubted_s:
            return seen.by_silence
        return sighting.state

    def reports(self) -> Iterable[Report]:
        return self._swim.reports()
