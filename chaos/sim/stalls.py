"""A follower that lacks entries gets on, whenever nothing stands between it and the leader.

That all agree in the end does not show it: the next election, reset or snapshot frees a follower that is stuck, and
until then the cluster has one copy less than it seems to.
"""

from __future__ import annotations

from chaos.sim.context import WorldContext
from chaos.sim.node import Process

STALL_S = 3.0
"""Several lost packets in a row take less, and the time-outs that begin a transfer anew take more."""


class Stalls:
    """Since when nothing has moved between each leader and follower."""

    def __init__(self, world: WorldContext) -> None:
        self._world = world
        self._since_s: dict[object, float] = {}

    def look(self, well: list[Process]) -> None:
        """Called several times a second. Raises Broken."""
        now_s, before, self._since_s = self._world.queue.now_s, self._since_s, {}
        for leader in (process for process in well if process.consensus.node.log.is_leader()):
            for follower in well:
                lag = self._lag(leader, follower)
                if lag is None:
                    continue
                self._since_s[lag] = before.get(lag, now_s)
                if now_s - self._since_s[lag] > STALL_S:
                    told = f"{follower.node_id} lacks entries and has got nothing of {leader.node_id} for {STALL_S:g} s"
                    self._world.monitors.broken("stalled", told)

    def _lag(self, leader: Process, follower: Process) -> object:
        """What stays equal for as long as the follower gets no further; None if it need not, or cannot."""
        log = leader.consensus.node.log
        progress = log.progress.get(follower.node_id)
        if progress is None or progress.match_index >= log.last_index():
            return None
        links = leader.links.open_to(follower.node_id), follower.links.open_to(leader.node_id)
        if not all(links):
            return None
        # A snapshot on its way moves no index, but it fills the disk.
        kept_bytes = sum(len(inode.data) for inode in follower.machine.disk.names.values())
        return links, log.term(), progress.match_index, kept_bytes
