"""The table of consensus modes."""

from __future__ import annotations

from collections.abc import Mapping

from ringraft.consensus.modes.bully import Bully
from ringraft.consensus.modes.candidate import Times
from ringraft.consensus.modes.hybrid import Hybrid
from ringraft.consensus.modes.policy import PolicyFactory, RaftPolicy
from ringraft.consensus.raft import RaftConsensus
from ringraft.node.leader_lease import VoterLease
from ringraft.settings.tree import Settings


def times_of(settings: Settings) -> Times:
    """Return the timing of lease-based elections."""
    consensus = settings.consensus
    return Times(
        lease_ms=round(consensus.lease_s * 1000),
        renew_ms=round(consensus.renew_s * 1000),
        election_ms=settings.election_timeout_ms,
        settle_ms=round(consensus.settle_s * 1000),
        drift_max=consensus.drift_max,
    )


def lease_of(consensus: RaftConsensus) -> VoterLease | None:
    """Return this voter's part in the leader lease, or None if the mode has no lease."""
    policy = consensus.policy
    return VoterLease(policy, consensus.node_id) if isinstance(policy, Bully) else None


def modes(*, priority: int, times: Times) -> Mapping[str, PolicyFactory]:
    """Return the factory of each mode's leadership policy, by mode name."""
    return {
        "raft": RaftPolicy,
        "bully": lambda access: Bully(access, priority=priority, times=times),
        "hybrid": lambda access: Hybrid(access, priority=priority, times=times),
    }
