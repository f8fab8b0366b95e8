"""SWIM judges the nodes that it reaches over UDP, heartbeats judge the rest."""

from __future__ import annotations

from collections.abc import Iterable

from ringraft.membership.base import MemberState
from ringraft.membership.detector import Seen
from ringraft.membership.sightings import Sightings
from ringraft.membership.table import Report


class ByBoth:
    """Mode ``hybrid``: SWIM decides for the nodes that it reaches over UDP, and heartbeats decide for the rest.

    Heartbeats decide until SWIM has seen an incarnation. If SWIM declares a node dead although heartbeats arrived after
    its suspicion began, then only the UDP path is broken. Heartbeats decide again until SWIM reaches the node.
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
