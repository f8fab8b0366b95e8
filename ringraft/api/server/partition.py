"""This node's view of a network partition: the voters that it reaches, and the leader to display for them."""

from __future__ import annotations

from collections.abc import Mapping

from ringraft.consensus.base import Status
from ringraft.membership.base import Member, MemberState


def voter_ids(status: Status) -> set[str]:
    """All voters, including this node if it is one."""
    own = {status.node_id} if status.standing == "member" else set()
    return {voter.node_id for voter in status.voters} | own


def reached_voters(status: Status, members: Mapping[str, Member]) -> set[str]:
    """The voters that are connected and alive, including this node if it is one.

    A connection alone proves little: it stays open for minutes after its peer is silently cut off.
    """
    reached = {status.node_id} & voter_ids(status)
    for voter in status.voters:
        member = members.get(voter.node_id)
        if voter.connected and (member is None or member.state is MemberState.ALIVE):
            reached.add(voter.node_id)
    return reached


def is_cut_off(status: Status, members: Mapping[str, Member]) -> bool:
    """Whether this node reaches no majority of the voters, so that no leader can be elected on its side."""
    if status.acting_leader_id is not None:
        return False
    return 2 * len(reached_voters(status, members)) <= len(voter_ids(status))


def local_leader_id(status: Status, members: Mapping[str, Member], priorities: Mapping[str, int | None]) -> str | None:
    """The leader, or on a minority side the reachable voter with the highest priority (then the highest id).

    The value is only displayed and has no effect. It is None while a majority is holding an election.
    """
    if status.acting_leader_id is not None:
        return status.acting_leader_id
    if not is_cut_off(status, members):
        return None
    reached = reached_voters(status, members)
    return max(reached, key=lambda node_id: (priorities.get(node_id) or 0, node_id.lower()), default=None)
