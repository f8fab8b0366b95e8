"""Real voters lengthen their election timeouts after one of them has stalled."""

from __future__ import annotations

import signal
from contextlib import closing
from pathlib import Path

from tests.integration.cluster import Cluster
from tests.waiting import eventually, leave_time


def test_a_stalled_follower_lengthens_every_voters_timeouts(tmp_path: Path) -> None:
    # Naming the default heartbeat keeps the tests' fixed timeouts away.
    with closing(Cluster(tmp_path, "--set", "raft.heartbeat_ms=75")) as cluster:
        stalled = cluster.nodes[cluster.start().followers()[0]]

        def have_learned_from_a_stall() -> bool:
            stalled.signal(signal.SIGSTOP)
            leave_time(0.9, for_="a stall that the other voters' pings meet")
            stalled.signal(signal.SIGCONT)
            timeouts = [cluster.get(name, "/raft/status").ok()["election_timeout"] for name in cluster.nodes]
            return all(timeout["is_lengthened"] and timeout["max_ms"] == 4000 for timeout in timeouts)

        eventually(have_learned_from_a_stall)
