"""Cuts the power of all or some real voters under load.

The voters are killed together with their disks. Before a voter restarts, its stored vote is checked: the term must not
be lower than one that it reported, and the vote must not change within a term. After a cut of all disks, a majority
must still hold the votes for each known leader.
"""

from __future__ import annotations

import asyncio

from chaos.disk.cluster import Cluster
from ringraft.consensus.storage.hard_state import VOTE_NAME, Vote, decode_vote

EARLY_SHARE = 0.12
EARLY_S_MAX = 0.8


class PowerCut:
    """Cuts all disks with probability ``all_share``, and otherwise a proper subset."""

    def __init__(self, all_share: float) -> None:
        self._all_share = all_share

    async def inject(self, cluster: Cluster) -> None:
        """Cut the power and restart. Sometimes cut it again before the voters are ready."""
        await self._cut(cluster)
        while cluster.rng.random() < EARLY_SHARE:
            # This hits the WAL replay, the election or a repair.
            await asyncio.sleep(cluster.rng.uniform(0, EARLY_S_MAX))
            await self._cut(cluster)

    async def _cut(self, cluster: Cluster) -> None:
        names = cluster.names
        if len(names) > 1 and cluster.rng.random() >= self._all_share:
            names = cluster.rng.sample(names, cluster.rng.randint(1, len(names) - 1))
        is_all = len(names) == len(cluster.names)
        cluster.results.faults += 1
        cluster.results.count("cuts_of_all" if is_all else "cuts_of_some")
        for name in names:
            cluster.voters.nodes[name].kill()
        for name in names:
            cluster.volumes[name].cut()
        await cluster.voters.kill(names)
        for name in names:
            cluster.volumes[name].unmount()
            cluster.volumes[name].mount()
            cluster.report(cluster.votes.check_stored_vote(name, stored_vote(cluster, name)))
        for name, node in cluster.voters.nodes.items():
            cluster.report(cluster.votes.read_log(name, node.log))
        if is_all and len(names) > 1:
            # A single voter elects itself before its vote is durable, which nobody can observe until then.
            cluster.report(cluster.votes.leaders_without_majority(names))
        await cluster.voters.start(names)


def stored_vote(cluster: Cluster, name: str) -> Vote:
    """Read the vote on a voter's disk. Raises Unreadable."""
    path = cluster.voters.nodes[name].directory / "log" / VOTE_NAME
    return decode_vote(path.read_bytes()) if path.exists() else Vote(0, None)
