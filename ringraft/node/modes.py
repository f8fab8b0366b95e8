"""The table of consensus modes, and the adapter between the Bully leader lease and the REST API."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ringraft.consensus.config import ELECTION_BOUND_MS
from ringraft.consensus.modes.bully import Bully, Grant
from ringraft.consensus.modes.candidate import Times
from ringraft.consensus.modes.hybrid import Hybrid
from ringraft.consensus.modes.policy import PolicyFactory, RaftPolicy
from ringraft.consensus.raft import RaftConsensus
from ringraft.requests.consensus import LeaderAnnouncement, VoterHeartbeat
from ringraft.responses.consensus import Announcement
from ringraft.settings.tree import Settings


class VoterLease:
    """Serves the leader lease routes of the REST API from the Bully election.

    Voters send the same requests over their Raft connections. Both ways change the same lease grant.
    """

    def __init__(self, bully: Bully, voter_id: str) -> None:
        self._bully = bully
        self._voter_id = voter_id

    async def request(self, body: Mapping[str, Any]) -> Mapping[str, Any]:
        """Handle ``{holder, ttl_s, priority?}``: grant the lease if the rules allow it.

        The grant is durable on return.
        """
        grant = await self._bully.ask(
            body["holder"], priority=body.get("priority"), epoch=0, lease_ms=round(body["ttl_s"] * 1000)
        )
        return self._response(grant)

    async def renew(self, body: Mapping[str, Any]) -> Mapping[str, Any]:
        """Handle ``{holder?, token, ttl_s?}``: durably extend the grant. The token is the epoch."""
        holder, ttl_s = body.get("holder") or self._bully.grant.holder, body.get("ttl_s")
        lease_ms = None if ttl_s is None else round(ttl_s * 1000)
        return self._response(await self._bully.renew(holder, epoch=body["token"], lease_ms=lease_ms))

    async def release(self, body: Mapping[str, Any]) -> Mapping[str, Any]:
        """Handle ``{holder, token}``: release the leader lease if this voter granted it to that holder."""
        present = self._bully.grant
        holder = body.get("holder") or present.holder
        if present.is_granted and (holder != present.holder or body["token"] != present.epoch):
            return self._response(Grant(False, present.holder, present.epoch, present.left_ms))
        await self._bully.release(holder)
        return {"status": "released", "holder": None, "token": body["token"], "expires_in_s": 0.0}

    def left_s(self) -> float:
        """Seconds until the leader lease expires: this voter's own, or else the one that it granted to another."""
        lease = self._bully.lease
        return (self._bully.grant.left_ms if lease is None else lease.left_ms) / 1000

    def handle_announcement(self, announcement: LeaderAnnouncement) -> Announcement:
        """Handle a leader's announcement. ``accepted`` is False if a newer epoch is known."""
        accepted = self._bully.announced(announcement.holder, epoch=announcement.epoch, priority=announcement.priority)
        return {"accepted": accepted, **self._own_state()}

    def handle_heartbeat(self, heartbeat: VoterHeartbeat) -> Announcement:
        """Handle another voter's heartbeat, and return this voter's own state."""
        self._bully.on_heartbeat_request(heartbeat.node_id, priority=heartbeat.priority)
        return self._own_state()

    def _own_state(self) -> Announcement:
        lease, own = self._bully.lease, self._bully.priorities[self._voter_id]
        epoch = None if lease is None else lease.epoch
        return {"node_id": self._voter_id, "priority": own, "epoch": epoch, "leader_id": self._bully.leader_id()}

    def _response(self, grant: Grant) -> Mapping[str, Any]:
        return {
            "granted": grant.is_granted,
            "holder": grant.holder or None,
            "epoch": grant.epoch,
            "expires_in_s": grant.left_ms / 1000,
            "voter_id": self._voter_id,
        }


def election_bound_ms(settings: Settings) -> int:
    """Return the longest that Raft's election timeout may grow, or 0 if the user has set one of its two ends."""
    implied = ("default", "raft.heartbeat_ms", f"profile {settings.membership.profile}")
    if any(settings.origin(key) not in implied for key in ("raft.election_min_ms", "raft.election_max_ms")):
        return 0
    # A hung leader is replaced before it is declared dead, and before the items' leases need it.
    return round(min(ELECTION_BOUND_MS, settings.membership.peer_timeout_s * 1000, settings.lease.default_s * 500))


def times_of(settings: Settings) -> Times:
    """Return the timing of lease-based elections."""
    consensus = settings.consensus
    lease_ms = round(consensus.lease_s * 1000)
    return Times(
        lease_ms=lease_ms,
        renew_ms=round(consensus.renew_s * 1000),
        election_ms=settings.election_timeout_ms,
        # A lease has to outlive its election.
        election_bound_ms=lease_ms // 2 if consensus.election_timeout_s is None else 0,
        settle_ms=round(consensus.settle_s * 1000),
        drift_max=consensus.drift_max,
    )


def lease_of(consensus: RaftConsensus) -> VoterLease | None:
    """Return this voter's interface to the leader lease, or None if the consensus mode has no lease."""
    policy = consensus.policy
    return VoterLease(policy, consensus.node_id) if isinstance(policy, Bully) else None


def modes(*, priority: int, times: Times) -> Mapping[str, PolicyFactory]:
    """Return the factory of each mode's leadership policy, by mode name."""
    return {
        "raft": RaftPolicy,
        "bully": lambda access: Bully(access, priority=priority, times=times),
        "hybrid": lambda access: Hybrid(access, priority=priority, times=times),
    }
