"""Opens a data directory at startup: reads the voter status, restores the latest snapshot and opens the log."""

from __future__ import annotations

import logging
import random
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from ringraft.base.clock import Clock
from ringraft.consensus.base import Replicated
from ringraft.consensus.config import RaftConfig
from ringraft.consensus.core.log import RaftLog
from ringraft.consensus.core.pysyncobj_adapter import Configuration, LogHost
from ringraft.consensus.core.timing import Timing
from ringraft.consensus.storage.disk import Disk
from ringraft.consensus.storage.recovery import oldest_index
from ringraft.consensus.storage.snapshot_store import Snapshot, SnapshotStore
from ringraft.consensus.storage.voter_status import PersistedStatus, VoterState, read_voter_status, write_voter_status
from ringraft.consensus.storage.wal import WriteAheadLog
from ringraft.consensus.voters import LocalNode, VoterSet

logger = logging.getLogger(__name__)

PROGRESS_S = 2.0
"""The interval between progress messages during a long restore."""
LOG_DIRECTORY = "log"
SNAPSHOT_DIRECTORY = "snapshot"


class VoterRemoved(Exception):
    """This node was removed from its cluster and must not start on the same data directory."""


def open_voter_set(
    *,
    own: LocalNode,
    configured: Mapping[str, str],
    contacts: Mapping[str, str],
    data_dir: Path,
    disk: Disk,
    clock: Clock,
    formation_wait_s: float,
) -> VoterSet:
    """Create the voter set from the persisted voter status. Raises WalDamaged, DiskFailed, VoterRemoved."""
    directory = data_dir / LOG_DIRECTORY
    status = read_voter_status(disk, directory)
    if status.state == VoterState.REMOVED:
        raise VoterRemoved(
            f"{own.node_id} was removed from its cluster by entry {status.since_index} of the log; to make it a voter "
            f"again, empty {data_dir}, start the node, and add it"
        )

    def persist(status: PersistedStatus) -> None:
        disk.make_directory(directory)
        write_voter_status(disk, directory, status)

    return VoterSet(
        own=own,
        configured=configured,
        contacts=contacts,
        status=status,
        persist=persist,
        clock=clock,
        formation_wait_s=formation_wait_s,
    )


@dataclass(frozen=True, slots=True)
class Opened:
    """The contents of an opened data directory."""

    wal: WriteAheadLog
    log: RaftLog
    store: SnapshotStore
    snapshot: Snapshot | None


def open_log(
    *,
    node_id: str,
    configuration: Configuration,
    data_dir: Path,
    replicated: Replicated,
    config: RaftConfig,
    clock: Clock,
    rng: random.Random,
    host: LogHost,
    disk: Disk,
) -> Opened:
    """Restore the latest snapshot and open the log. The caller applies the entries after the snapshot.

    Raises WalDamaged, SnapshotDamaged or DiskFailed if the node must not start on this directory.
    """
    directory = data_dir / LOG_DIRECTORY
    store = SnapshotStore(data_dir / SNAPSHOT_DIRECTORY, disk=disk)
    snapshot = store.latest(reach=oldest_index(directory, disk=disk))
    if snapshot is not None:
        restore(replicated, snapshot)
    wal = WriteAheadLog.open(
        directory,
        snapshot=snapshot.base if snapshot is not None else None,
        segment_bytes=config.segment_bytes,
        disk=disk,
    )
    log = RaftLog(
        node_id=node_id,
        configuration=configuration,
        wal=wal,
        timing=Timing(config, node_id=node_id, clock=clock),
        clock=clock,
        rng=rng,
        host=host,
    )
    if snapshot is not None:
        log.install_snapshot(snapshot.base)
    return Opened(wal, log, store, snapshot)


def restore(replicated: Replicated, snapshot: Snapshot) -> None:
    """Restore the state from a snapshot. This blocks the event loop, which is fine before the node serves requests."""
    began_s, logged_s, taken = time.monotonic(), time.monotonic(), 0
    building = replicated.rebuild()
    for chunk in snapshot.chunks():
        for _ in building.take(chunk):
            pass
        taken += len(chunk)
        if time.monotonic() - logged_s >= PROGRESS_S:
            logged_s = time.monotonic()
            logger.info(
                "restoring a snapshot action=snapshot_restoring index=%d bytes=%d of=%d",
                snapshot.index,
                taken,
                snapshot.chunks_bytes,
            )
    building.end()
    for _ in building.replace():
        pass
    logger.info(
        "restored a snapshot action=snapshot_restored index=%d bytes=%d took_ms=%d",
        snapshot.index, taken, round((time.monotonic() - began_s) * 1000),
    )  # fmt: skip
