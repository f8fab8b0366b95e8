"""How often workers report, by the size of the cluster.

In a small cluster every node knows every other, and workers report at ``membership.heartbeat_s``. That costs the square
of the size. In a large cluster a worker therefore knows only the voters, gossips only with one of them, and reports
more rarely. The size is the number of nodes that are up in the Raft log, so all voters agree on it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

LARGE_NODES_MIN: Final = 20
HEARTBEATS_PER_S: Final = 10
"""The rate of all workers' heartbeats together, until their interval reaches ``PACE_S_MAX``."""
PACE_S_MAX: Final = 30.0
HUGE_NODES_MIN: Final = 2048
HUGE_PACE_S: Final = 60.0
"""At ``PACE_S_MAX``, the reports of 5,000 workers would take most of the leader's core."""
LEASE_PACES: Final = 3
"""Workers lengthen their leases to this many intervals, and so renew once in each."""


@dataclass(frozen=True, slots=True)
class Advice:
    """What the answer to a heartbeat tells a worker about its other requests."""

    pace_s: float = 0.0
    lease_s: float = 0.0
    """The shortest lease that it should ask for."""
    models_tag: str | None = None
    """Changes when a model is trained or promoted."""


def pace_s(nodes: int) -> float:
    """The shortest interval of a worker's routine reports. It is 0 in a small cluster."""
    if nodes < LARGE_NODES_MIN:
        return 0.0
    if nodes >= HUGE_NODES_MIN:
        return HUGE_PACE_S
    return min(PACE_S_MAX, nodes / HEARTBEATS_PER_S)
