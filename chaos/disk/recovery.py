"""Opens corrupted copies of a voter's directory, which is much faster than starting a voter for each."""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from pathlib import Path

from ringraft.consensus.storage.disk import LOCAL_DISK
from ringraft.consensus.storage.hard_state import Vote
from ringraft.consensus.storage.recovery import WalDamaged, oldest_index
from ringraft.consensus.storage.snapshot_store import SnapshotDamaged, SnapshotStore
from ringraft.consensus.storage.voter_status import PersistedStatus, VoterState, read_voter_status
from ringraft.consensus.storage.wal import WriteAheadLog

PARTS = ("log", "snapshot")


@dataclass(frozen=True, slots=True)
class RecoveredState:
    """The state that a voter would start from."""

    voter_status: PersistedStatus
    vote: Vote
    entries: dict[int, tuple[int, bytes]]
    """The term and command of each log entry, by index."""
    snapshot_index: int

    def violations(self, damaged: RecoveredState) -> list[str]:
        """Return what ``damaged``, which opened without an error, has lost or gained compared with this state."""
        problems = []
        if damaged.vote != self.vote:
            problems.append(f"the vote is {damaged.vote} but was {self.vote}")
        # The log corrects a stale voter status, but the status must not grant voting rights that the node lacked.
        if damaged.voter_status.state is VoterState.MEMBER and self.voter_status.state is not VoterState.MEMBER:
            problems.append(f"the voter status is {damaged.voter_status} but was {self.voter_status}")
        if damaged.voter_status.formation_id not in ("", self.voter_status.formation_id):
            problems.append(
                f"the bootstrap id is {damaged.voter_status.formation_id} but was {self.voter_status.formation_id}"
            )
        last, was_last = max(damaged.entries, default=0), max(self.entries, default=0)
        if last != was_last:
            problems.append(f"the log ends at {last} but ended at {was_last}")
        differ = [index for index in self.entries.keys() & damaged.entries.keys()
                  if self.entries[index] != damaged.entries[index]]  # fmt: skip
        if differ:
            problems.append(f"entries {differ[:5]} have changed")
        return problems


def copied(directory: Path, place: Path) -> Path:
    """Copy the WAL and the snapshots from ``directory`` to ``place``."""
    shutil.rmtree(place, ignore_errors=True)
    for part in PARTS:
        if (directory / part).exists():
            shutil.copytree(directory / part, place / part)
    return place


def recover_state(directory: Path) -> RecoveredState | None:
    """Open the directory as a voter does, including crash recovery. Returns None if it is rejected as damaged."""
    try:
        voter_status = read_voter_status(LOCAL_DISK, directory / "log")
        store = SnapshotStore(directory / "snapshot")
        snapshot = store.latest(reach=oldest_index(directory / "log", disk=LOCAL_DISK))
        base = snapshot.base if snapshot is not None else None
        wal = WriteAheadLog.open(directory / "log", snapshot=base)
    except (WalDamaged, SnapshotDamaged):
        return None
    try:
        entries = {index: (term, command) for command, index, term in wal[:]}
        vote = Vote(wal.getCurrentTerm(), wal.getVotedForNodeId())
        return RecoveredState(voter_status, vote, entries, base.index if base is not None else 0)
    finally:
        wal.close()
