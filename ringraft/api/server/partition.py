"""The side of the cluster that this node is on: which voters it reaches, and who stands first among them."""

from __future__ import annotations

from collections.abc import Mapping

from ringraft.consensus.base import Status
from ringraft.membership.base import Member, MemberState


def voter_ids(status: Status) -> set[str]:
    """All voters, this node among them where it is one."""
    own = {status.node_id} if status.standing == "member" else set()
    return {voter.node_id for voter in status.voters} | own


def reached_voters(status: Status, members: Mapping[str, Member]) -> set[str]:
    """The voters that this node is linked to and hears; itself among them where it is one.

    A link alone says little: one to a node that was cut off without a word stays for minutes.
    """
    reached = {status.node_id} & voter_ids(status)
    for voter in status.voters:
        member = members.get(voter.node_id)
        if voter.connected and (member is None or member.state is MemberState.ALIVE):
            reached.add(voter.node_id)
    return reached


def is_cut_off(status: Status, members: Mapping[str, Member]) -> bool:
    """Whether this side has no majority: nobody here can lead."""
    if status.acting_leader_id is not None:
        return False
    return 2 * len(reached_voters(status, members)) <= len(voter_ids(status))


def local_leader_id(status: Status, members: Mapping[str, Member], priorities: Mapping[str, int | None]) -> str | None:
    """Who stands first on this side: the leader, or where there can be none the highest priority, ties to the
    higher id. It is shown and nothing follows from it. None while a majority elects."""
    if status.acting_leader_id is not None:
        return status.acting_leader_id
    if not is_cut_off(status, members):
        return None
    reached = reached_voters(status, members)
    return max(reached, key=lambda node_id: (priorities.get(node_id) or 0, node_id.lower()), default=None)
