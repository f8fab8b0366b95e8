"""A voter whose log or snapshots are damaged: both are put aside, and the other voters send it theirs.

What else the directory holds stays: its name, the archive, files, results and adds that wait to be handed in. The
directory keeps a seat, a learner's: it votes again only once the cluster has admitted it, and however many voters are
emptied, they found no cluster of their own.
"""

from __future__ import annotations

import secrets
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from ringraft.base.datadir import DataDirectory
from ringraft.consensus.opening import LOG_DIRECTORY, SNAPSHOT_DIRECTORY
from ringraft.consensus.storage.disk import LOCAL_DISK
from ringraft.consensus.storage.lease_grant import read_grant
from ringraft.consensus.storage.recovery import WalDamaged
from ringraft.consensus.storage.snapshot_store import SnapshotDamaged
from ringraft.consensus.storage.voter_status import (
    VOTER_STATUS_NAME,
    PersistedStatus,
    VoterState,
    read_voter_status,
    write_voter_status,
)
from ringraft.rescue.founding import RescueRefused
from ringraft.rescue.recover import Stopped

KEPT_PREFIX: Final = "damaged-"
"""Before the time, in the name of what is kept of the old log inside the data directory."""


@dataclass(frozen=True, slots=True)
class Damage:
    """Why a stopped voter does not start."""

    node_id: str
    cluster_id: str
    told: str


def find_damage(data_dir: Path) -> Damage:
    """Read all that a start reads; changes nothing that counts.

    Raises RescueRefused, also when nothing is damaged, and ``founding.DIRECTORY_FAULTS``.
    """
    try:
        Stopped(data_dir).close()
        read_grant(LOCAL_DISK, data_dir / LOG_DIRECTORY)
        read_voter_status(LOCAL_DISK, data_dir / LOG_DIRECTORY)
    except (WalDamaged, SnapshotDamaged) as fault:
        node_id, cluster_id = _belongs_to(data_dir)
        return Damage(node_id, cluster_id, str(fault))
    raise RescueRefused(f"{data_dir}: nothing in its log and snapshots is damaged; start the node")


def _belongs_to(data_dir: Path) -> tuple[str, str]:
    directory = DataDirectory.open(data_dir)
    try:
        identity = directory.identity()
    finally:
        directory.close()
    if identity is None or identity.cluster_id is None:
        raise RescueRefused(f"{data_dir} does not know its cluster: it never had a log; remove it, then start the node")
    return identity.node_id, identity.cluster_id


def empty_log(data_dir: Path) -> Path:
    """Put log and snapshots aside, inside the directory; where they are then.

    A death in the middle leaves a log that no node starts on, or a learner's; doing it again ends it.
    Raises DiskFailed, StartRefused, OSError.
    """
    disk, log = LOCAL_DISK, data_dir / LOG_DIRECTORY
    directory = DataDirectory.open(data_dir)
    try:
        identity = directory.identity()
        assert identity is not None, "find_damage has read it"
        # From here on nobody takes this directory for the copy that counted.
        directory.save(replace(identity, data_id=secrets.token_hex(16)))
        seat = PersistedStatus(
            VoterState.LEARNER, formation_id=_formation_id(log), since_start=identity.incarnation + 1
        )
        kept = data_dir / f"{KEPT_PREFIX}{datetime.now(UTC).strftime('%Y%m%dT%H%M%S%fZ')}"
        for name in (LOG_DIRECTORY, SNAPSHOT_DIRECTORY):
            disk.make_directory(kept / name)
        write_voter_status(disk, log, seat)
        for name in (SNAPSHOT_DIRECTORY, LOG_DIRECTORY):
            source = data_dir / name
            for path in sorted(source.iterdir()) if source.is_dir() else ():
                if path != log / VOTER_STATUS_NAME:
                    path.rename(kept / name / path.name)
                    disk.sync_directory(kept / name)
                    disk.sync_directory(source)
        return kept
    finally:
        directory.close()


def _formation_id(log: Path) -> str:
    """Whose log it was, so that no other cluster of the same names is taken for it; empty when that is damaged too."""
    try:
        return read_voter_status(LOCAL_DISK, log).formation_id
    except WalDamaged:
        return ""
