"""The checkout, ports and Raft timers of the nodes that tests start."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from ringraft.cli.demo.ports import free_ports as free_ports

ROOT = Path(__file__).parents[2]

STEADY = ("--set", "raft.heartbeat_ms=100", "--set", "raft.election_min_ms=1500", "--set", "raft.election_max_ms=2000")
"""Election timeouts with which a busy machine starts no election.

The bootstrap and the election after a leader's exit do not wait for the timeout.
"""


def with_timers(flags: Sequence[str]) -> list[str]:
    """Add ``STEADY`` to ``flags`` unless they set Raft timers, because a node rejects a setting that is given twice."""
    has_own = any(flag.startswith(("raft.heartbeat_ms=", "raft.election_")) for flag in flags)
    return [*(() if has_own else STEADY), *flags]
