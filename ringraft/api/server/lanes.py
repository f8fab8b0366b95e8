"""Sorts requests into lanes by their first line, before they are parsed or authenticated.

A busy node serves its lanes in proportion to their weights. With strict priorities, a flood in one lane would stop all
lower ones. With weights, a lane that has few requests hardly waits, whatever happens in the others.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True, eq=False)
class Lane:
    name: str
    weight: int
    wait_s_max: float
    """A request may be refused after this wait. It is below the senders' timeouts, which would cost a connection."""
    retry_after_s: int
    prefixes: tuple[bytes, ...] = ()
    is_vital: bool = False
    """A worker loses its leases, or is declared dead, if these requests are not served."""
    waits_for_log: bool = False
    """The lane stops while the Raft log has a backlog."""


def _posts(*paths: str) -> tuple[bytes, ...]:
    return tuple(f"POST {path}".encode() for path in paths)


RAFT: Final = Lane(
    "Raft", 16, math.inf, 1,
    (b"GET /raft/connect", b"GET /livez", b"HEAD /livez", b"GET /readyz", b"HEAD /readyz", b"POST /election/"),
)  # fmt: skip
"""Opens Raft's connections, whose messages never wait. A refused probe could get the node restarted."""
RENEWALS: Final = Lane("renewals", 16, 1.0, 1, _posts("/work/renew", "/work/reclaim", "/lease/renew"), is_vital=True)
RESULTS: Final = Lane(
    "results", 16, 1.0, 1,
    _posts("/work/start", "/work/complete", "/work/fail", "/work/release", "/work/checkpoint", "/work/successor"),
    is_vital=True, waits_for_log=True,
)  # fmt: skip
HEARTBEATS: Final = Lane("heartbeats", 4, 0.5, 1, _posts("/nodes/heartbeat"), is_vital=True)
SOFT_STATE: Final = Lane("soft state", 1, 0.5, 5, _posts("/gossip", "/data/announce", "/nodes/traffic", "/work/output"))
FILES: Final = Lane("files", 4, 20.0, 1, (b"GET /data/", b"PUT /data/", b"POST /data/"))
"""A transfer has few requests in flight, so waiting slows it down. A refusal would make it give up this node."""
CLAIMS: Final = Lane(
    "claims", 4, 1.0, 2, (b"POST /work/claim", b"GET /work/claim", b"POST /work/secrets"), waits_for_log=True
)
ADDS: Final = Lane("adds", 2, 1.0, 5, _posts("/work/add"), waits_for_log=True)
"""New work yields to the work that is already queued. It comes back late, because refusals take time too."""
JOINS: Final = Lane(
    "joins", 2, 1.0, 2, (b"GET /join/", b"GET /release", b"GET /relay/connect", *_posts("/join/", "/nodes/register"))
)
OTHER: Final = Lane("other requests", 4, 2.0, 1)
"""Mostly those of people, who must be able to see an overload and to end it."""
RESUMED: Final = Lane("resumed requests", 8, math.inf, 1)
"""Further work for a request that was admitted: a stream's next frame, or another try after a change of leader."""

LANES: Final = (RAFT, RENEWALS, RESULTS, HEARTBEATS, SOFT_STATE, FILES, CLAIMS, ADDS, JOINS, OTHER, RESUMED)


def lane_of(data: bytes) -> Lane:
    """The first lane that matches the request which begins with ``data``."""
    for lane in LANES:
        if data.startswith(lane.prefixes):
            return lane
    return OTHER
