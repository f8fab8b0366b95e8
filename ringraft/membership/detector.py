"""The failure detectors of the three membership modes.

Heartbeats and SWIM both feed one table of node reports. The detector decides which of the two determines a node's
status, so they never disagree about one node.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple, Protocol

from ringraft.membership.base import MemberState, Report


class HeartbeatHistory(NamedTuple):
    """The heartbeat history of one incarnation of a node."""

    node_id: str
    incarnation: int
    first_s: float
    """Time of this incarnation's first report, on the local clock."""
    last_report_s: float | None
    """Time of this incarnation's last report, or None."""
    heartbeat_state: MemberState
    """The status according to heartbeats alone."""


class FailureDetector(Protocol):
    """Decides the status of a node that has not announced its departure."""

    def status_of(self, seen: HeartbeatHistory, now_s: float) -> MemberState:
        """Return the node's status. Does not block."""
        ...

    def reports(self) -> Iterable[Report]:
        """Return the node reports that this detector received itself, including departures."""
        ...


class HeartbeatDetector:
    """Mode ``http``: a node is alive while its heartbeats arrive."""

    def status_of(self, seen: HeartbeatHistory, now_s: float) -> MemberState:
        return seen.heartbeat_state

    def reports(self) -> Iterable[Report]:
        return ()
