"""What voters say to each other about the lease. The link tells the sender; durations travel, never instants."""

from __future__ import annotations

from typing import NamedTuple


class Rank(NamedTuple):
    """Who is to lead: the highest priority, of equals the higher node id."""

    priority: int
    name: str

    @classmethod
    def of(cls, priority: int, node_id: str) -> Rank:
        """Node ids are unique ignoring case."""
        return cls(priority, node_id.lower())


class Inquiry(NamedTuple):
    """Before it asks for a lease, a candidate asks whether anybody higher is able to lead."""

    number: int
    priority: int


class Response(NamedTuple):
    """Answers an Inquiry."""

    number: int
    stands: bool
    """The sender ranks higher and is able: it stands instead."""


class Ask(NamedTuple):
    """A candidate asks a voter for its grant, or the holder for longer."""

    number: int
    """Rises with each ask of one node, over its restarts too."""
    priority: int
    epoch: int
    """0: a new lease; else the one that the candidate has, or is about to have."""
    lease_ms: int
    above: int
    """A new lease's epoch is to be above this one: the newest that the candidate knows of."""


class Granted(NamedTuple):
    """The voter grants the lease under ``epoch``, and has made that durable."""

    number: int
    epoch: int


class Refused(NamedTuple):
    """Another holds the voter's grant, or has had a newer one."""

    number: int
    holder: str
    """Empty: the voter grants nobody anything now."""
    epoch: int
    """The voter's newest."""
    left_ms: int


class Release(NamedTuple):
    """The sender gives back what its asks up to ``number`` were granted."""

    number: int


class Victory(NamedTuple):
    """The sender holds the lease; whoever leads the log hands that over to it."""

    epoch: int
    priority: int


class Heartbeat(NamedTuple):
    """The sender is there and holds no lease."""

    priority: int


Message = Inquiry | Response | Ask | Granted | Refused | Release | Victory | Heartbeat
