"""SWIM's view of the nodes, by node id and incarnation.

A SWIM member is named ``<node_id>~<incarnation>``, so each start has a new name. The library keeps a dead member's name
bound to its address for a while, and would refuse a restart at another address.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from ringraft.membership.base import MemberState, Report
from ringraft.membership.detector import HeartbeatHistory
from ringraft.membership.table import FORGET_S, MEMBERS_MAX

SEPARATOR = "~"
"""Node ids cannot contain this character, so names are unambiguous."""
INCARNATION_DIGITS_MAX = 15
ADDRESSES_IN_METADATA = 2
"""Number of a node's addresses that fit in SWIM's 512 bytes of metadata. Heartbeats carry all of them."""


class ForeignMember(ValueError):
    """A SWIM member that is not a ringraft node. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class Sighting:
    """One incarnation of a node, as SWIM sees it."""

    report: Report
    state: MemberState
    since_s: float
    """Time at which the node entered this state."""
    suspected_s: float
    """Start of the last suspicion. Equal to ``since_s`` if there was none."""


def member_name(node_id: str, incarnation: int) -> str:
    """Return a node's SWIM member name. It has at most 64 bytes: 48 for the node id, the separator, and 15 digits."""
    return f"{node_id}{SEPARATOR}{incarnation}"


def metadata(report: Report) -> dict[str, str]:
    """Return the report's SWIM metadata. Load and the applied index change too often to be included."""
    return {
        "data_id": report.data_id,
        "incarnation": str(report.incarnation),
        "roles": ",".join(report.roles),
        "addresses": ",".join(report.addresses[:ADDRESSES_IN_METADATA]),
        "version": report.version,
        "priority": "" if report.priority is None else str(report.priority),
    }


def read_member(name: str, address: str, meta: Mapping[str, str]) -> Report:
    """Convert a SWIM member to a report. Raises ForeignMember."""
    node_id, separator, digits = name.rpartition(SEPARATOR)
    if not separator or not node_id:
        raise ForeignMember(f"the name {name!r} does not have the form node{SEPARATOR}incarnation")
    priority = meta.get("priority", "")
    for field, text in (("incarnation", digits), ("priority", priority or "0")):
        if not (text.isascii() and text.isdecimal() and len(text) <= INCARNATION_DIGITS_MAX):
            raise ForeignMember(f"{field} {text!r} is not a whole number")
    if meta.get("incarnation") != digits or not meta.get("data_id"):
        raise ForeignMember(
            f"the metadata of SWIM member {name!r} has no data_id, or a different incarnation than its name"
        )
    return Report(
        node_id=node_id,
        data_id=meta["data_id"],
        incarnation=int(digits),
        roles=tuple(filter(None, meta.get("roles", "").split(","))),
        addresses=tuple(filter(None, meta.get("addresses", "").split(","))),
        version=meta.get("version", ""),
        priority=int(priority) if priority else None,
        swim=address,
    )


class Sightings:
    """The newest incarnation of each node that SWIM has seen."""

    def __init__(self, own_id: str) -> None:
        self._own_id = own_id
        self._by_id: dict[str, Sighting] = {}

    def see(self, report: Report, state: MemberState, now_s: float) -> bool:
        """Record SWIM's status of a node. Return True if anything changed."""
        if report.node_id == self._own_id:
            return False
        last = self._by_id.get(report.node_id)
        if last is None or report.incarnation > last.report.incarnation:
            if last is None and len(self._by_id) >= MEMBERS_MAX:
                return False
            self._by_id[report.node_id] = Sighting(report, state, now_s, now_s)
            return True
        if report.incarnation < last.report.incarnation or report.data_id != last.report.data_id:
            return False
        if state is last.state:
            self._by_id[report.node_id] = replace(last, report=report)
            return report != last.report
        # When a suspect node dies, keep the time at which the suspicion began.
        begins = state is MemberState.SUSPECT or last.state is not MemberState.SUSPECT
        self._by_id[report.node_id] = Sighting(report, state, now_s, now_s if begins else last.suspected_s)
        return True

    def sighting(self, node_id: str, incarnation: int) -> Sighting | None:
        """Return SWIM's view of this incarnation, or None if it has not seen it."""
        found = self._by_id.get(node_id)
        return found if found is not None and found.report.incarnation == incarnation else None

    def is_live(self, node_id: str) -> bool:
        """Return True if SWIM considers the node alive or suspect."""
        found = self._by_id.get(node_id)
        return found is not None and found.state in (MemberState.ALIVE, MemberState.SUSPECT)

    def reports(self) -> Iterator[Report]:
        """Yield the reports of the nodes that are not dead, including those that left."""
        for sighting in self._by_id.values():
            if sighting.state is not MemberState.DEAD:
                yield replace(sighting.report, left=sighting.state is MemberState.LEFT)

    def all(self) -> Mapping[str, Sighting]:
        """Return SWIM's view of every known node, by node id."""
        return self._by_id

    def forget_old(self, now_s: float) -> None:
        """Drop the nodes that have been gone for ``FORGET_S``."""
        gone = (MemberState.DEAD, MemberState.LEFT)
        old = [key for key, one in self._by_id.items() if one.state in gone and now_s - one.since_s > FORGET_S]
        for node_id in old:
            del self._by_id[node_id]

    def clear(self) -> None:
        self._by_id.clear()


class SwimDetector:
    """Mode ``swim``: only SWIM decides. A node that SWIM has not seen yet gets one grace period.

    This mode requires UDP between all nodes. A node whose datagrams do not arrive is declared dead after the grace
    period, even if its heartbeats do.
    """

    def __init__(self, swim: Sightings, *, begun_s: float, grace_s: float) -> None:
        self._swim = swim
        self._begun_s = begun_s
        self._grace_s = grace_s

    def status_of(self, seen: HeartbeatHistory, now_s: float) -> MemberState:
        sighting = self._swim.sighting(seen.node_id, seen.incarnation)
        if sighting is not None:
            return sighting.state
        if now_s - max(self._begun_s, seen.first_s) < self._grace_s:
            return seen.heartbeat_state
        return MemberState.DEAD

    def reports(self) -> Iterator[Report]:
        return self._swim.reports()


class HybridDetector:
    """Mode ``hybrid``: SWIM decides for the nodes that it reaches over UDP, and heartbeats decide for the rest.

    Heartbeats decide until SWIM has seen an incarnation. If SWIM declares a node dead although heartbeats arrived after
    its suspicion began, then only the UDP path is broken. Heartbeats decide again until SWIM reaches the node.
    """

    def __init__(self, swim: Sightings) -> None:
        self._swim = swim

    def status_of(self, seen: HeartbeatHistory, now_s: float) -> MemberState:
        sighting = self._swim.sighting(seen.node_id, seen.incarnation)
        if sighting is None:
            return seen.heartbeat_state
        if (
            sighting.state is MemberState.DEAD
            and seen.last_report_s is not None
            and seen.last_report_s > sighting.suspected_s
        ):
            return seen.heartbeat_state
        return sighting.state

    def reports(self) -> Iterable[Report]:
        return self._swim.reports()
