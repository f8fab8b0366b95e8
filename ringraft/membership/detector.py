"""Who decides whether a node is up: one judge for a node at a time, whatever was heard of it.

Heartbeats and datagrams both carry what nodes say of themselves into one table. Which of the two
detectors gives the verdict is the judge's question, so that two of them never speak of one node.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple, Protocol

from ringraft.membership.base import MemberState

if TYPE_CHECKING:
    from ringraft.membership.table import Report


class Seen(NamedTuple):
    """What the heartbeats tell of one incarnation of a node."""

    node_id: str
    incarnation: int
    first_s: float
    """When this incarnation was first heard of, on the clock of the one who judges."""
    heard_s: float | None
    """When it was last heard; None if never."""
    by_silence: MemberState
    """The verdict of the heartbeats."""


class Judge(Protocol):
    """The verdict on a node that did not say goodbye."""

    def verdict(self, seen: Seen, now_s: float) -> MemberState:
        """Computed from what is known now; never waits."""
        ...

    def reports(self) -> Iterable[Report]:
        """What nodes told this judge's own detector of themselves, who left included."""
        ...


class BySilence:
    """Mode ``http``: a node is up as long as its heartbeats come."""

    def verdict(self, seen: Seen, now_s: float) -> MemberState:
        return seen.by_silence

    def reports(self) -> Iterable[Report]:
        return ()
