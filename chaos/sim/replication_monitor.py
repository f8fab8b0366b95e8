"""Checks that a lagging follower makes progress while it is healthy and connected to the leader.

Final convergence does not prove this. The next election, reset or snapshot frees a stuck follower, but until then the
cluster has one replica fewer than it appears to.
"""

from __future__ import annotations

from chaos.sim.context import WorldContext
from chaos.sim.node import Process

STALL_S = 3.0
"""The longest time allowed without progress.

It exceeds several packet losses in a row, and is below the time-outs that restart a snapshot transfer.
"""


class ReplicationMonitor:
    """Tracks how long replication from each leader to each follower has made no progress."""

    def __init__(self, world: WorldContext) -> None:
        self._world = world
        self._since_s: dict[object, float] = {}

    def check(self, healthy: list[Process]) -> None:
        """Raise ``InvariantViolated`` if a healthy follower has made no progress for too long. Called at every step."""
        now_s, before, self._since_s = self._world.queue.now_s, self._since_s, {}
        for leader in (process for process in healthy if process.consensus.node.log.is_leader()):
            for follower in healthy:
                marker = self._progress_marker(leader, follower)
                if marker is None:
                    continue
                self._since_s[marker] = before.get(marker, now_s)
                if now_s - self._since_s[marker] > STALL_S:
                    message = (
                        f"{follower.node_id} is behind leader {leader.node_id} and made no progress for {STALL_S:g} s"
                    )
                    self._world.monitors.violate("stalled", message)

    def _progress_marker(self, leader: Process, follower: Process) -> object:
        """Return a value that changes when the follower makes progress, or None if no progress is expected."""
        log = leader.consensus.node.log
        progress = log.progress.get(follower.node_id)
        if progress is None or progress.match_index >= log.last_index():
            return None
        links = leader.links.open_to(follower.node_id), follower.links.open_to(leader.node_id)
        if not all(links):
            return None
        # A snapshot transfer advances no index, but it writes to the disk.
        stored_bytes = sum(len(inode.data) for inode in follower.machine.disk.names.values())
        return links, log.term(), progress.match_index, stored_bytes
