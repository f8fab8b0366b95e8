"""The messages of the leadership policies and their msgpack encoding.

They travel on the Raft links, which identify the sender. They carry durations and never timestamps.
"""

from __future__ import annotations

from typing import NamedTuple


class Rank(NamedTuple):
    """The order of preference for leadership: by priority, then by node id."""

    priority: int
    name: str

    @classmethod
    def of(cls, priority: int, node_id: str) -> Rank:
        """Node ids are case-insensitive."""
        return cls(priority, node_id.lower())


class Inquiry(NamedTuple):
    """A candidate asks whether a higher-ranked node is eligible, before it requests the lease."""

    number: int
    priority: int


class Response(NamedTuple):
    """The response to an Inquiry."""

    number: int
    stands: bool
    """The sender ranks higher and is eligible, so it becomes the candidate instead."""


class Ask(NamedTuple):
    """A candidate requests a voter's grant, or the holder renews it."""

    number: int
    """Increases with each request of a node, also across restarts."""
    priority: int
    epoch: int
    """0 for a new lease. Otherwise the epoch that the candidate holds or wants a majority to agree on."""
    lease_ms: int
    above: int
    """The highest epoch that the candidate knows. A new lease must have a higher one."""


class Granted(NamedTuple):
    """The voter has durably granted the lease under ``epoch``."""

    number: int
    epoch: int


class Refused(NamedTuple):
    """Another node holds the voter's grant, or the voter has granted a newer epoch."""

    number: int
    holder: str
    """Empty if the voter has no grant but may not give one now."""
    epoch: int
    """The highest epoch that the voter has granted."""
    left_ms: int


class Release(NamedTuple):
    """The sender releases the grants of its requests up to ``number``."""

    number: int


class Victory(NamedTuple):
    """The sender holds the lease. The Raft leader responds by transferring leadership to the sender."""

    epoch: int
    priority: int


class Heartbeat(NamedTuple):
    """The sender is alive and does not hold the lease."""

    priority: int


Message = Inquiry | Response | Ask | Granted | Refused | Release | Victory | Heartbeat
