"""Counts the failure detector's suspicions and false alarms."""

from __future__ import annotations

from ringraft.membership.base import Membership, MemberState
from ringraft.telemetry.metrics import Metrics


async def count_suspicions(membership: Membership, metrics: Metrics) -> None:
    """Count until cancelled. An alarm was false if the node returns without having restarted."""
    seen: dict[str, int] = {}
    async for change in membership.watch():
        node_id, incarnation = change.member.node_id, change.member.incarnation
        if change.member.state is MemberState.SUSPECT:
            metrics.suspected()
        elif change.member.state is MemberState.ALIVE and seen.get(node_id) == incarnation:
            if change.before in (MemberState.SUSPECT, MemberState.DEAD):
                metrics.reappeared(was_dead=change.before is MemberState.DEAD)
        seen[node_id] = incarnation
