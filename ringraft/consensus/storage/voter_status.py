"""The file ``seat``, which records whether this data directory is a voter, a learner or removed.

A directory becomes a voter when it bootstraps the cluster, or when a log entry promotes it. Until then its votes and
acknowledgements do not count, because a wiped or replaced directory has forgotten the ones that it gave. The file is
replaced durably before the node acts on a change, and an unreadable file stops the node from starting.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from ringraft.consensus.storage.disk import Disk, create_durably, disk_failure, read_whole
from ringraft.consensus.storage.recovery import WalDamaged
from ringraft.consensus.storage.segment import CRC

VOTER_STATUS_NAME = "seat"
FORMAT_VERSION = 2
LAYOUT = struct.Struct("<8sHHQQH")
"""Magic, format version, state, index, incarnation, length of the formation id. The id and a checksum follow."""
MAGIC = b"ringseat"


class VoterState(IntEnum):
    """Whether a data directory is new, a learner, a voter or removed.

    The numbers are stored on disk and sent to peers.
    """

    FRESH = 0
    """The directory has seen no log yet and may bootstrap a cluster."""
    LEARNER = 1
    """A cluster exists, and the directory does not vote until it is promoted."""
    MEMBER = 2
    """The directory's votes and acknowledgements count."""
    REMOVED = 3
    """The node was removed from the cluster."""


class PersistedStatus(NamedTuple):
    """The contents of the voter status file."""

    state: VoterState = VoterState.FRESH
    since_index: int = 0
    """The index of the entry that set the state; 0 after bootstrap.

    A peer's report about this node is ignored unless the peer has applied a later entry.
    """
    formation_id: str = ""
    """The random id that the cluster drew at bootstrap; empty until the entry that sets it is applied."""
    min_incarnation: int = 0
    """For a learner: the lowest incarnation (start count) of this node whose promotion to voter is still valid.

    The directory has lost no data since that incarnation.
    """


def read_voter_status(disk: Disk, directory: Path) -> PersistedStatus:
    """Read the voter status file. A missing file means ``VoterState.FRESH``. Raises WalDamaged, DiskFailed."""
    with disk_failure(directory, "list"):
        if VOTER_STATUS_NAME not in disk.names(directory):
            return PersistedStatus()
    path = directory / VOTER_STATUS_NAME
    data = read_whole(disk, path)
    body, crc = data[: -CRC.size], data[-CRC.size :]
    if len(body) < LAYOUT.size or crc != CRC.pack(crc32(body)):
        raise WalDamaged(path, 0, "the voter status file's checksum is wrong")
    magic, version, state, index, min_incarnation, size = LAYOUT.unpack_from(body)
    if magic != MAGIC or version != FORMAT_VERSION or state > max(VoterState):
        raise WalDamaged(path, 0, f"the voter status has format {version}; this version reads {FORMAT_VERSION}")
    if len(body) != LAYOUT.size + size:
        raise WalDamaged(path, 0, "the voter status file's length is wrong")
    return PersistedStatus(VoterState(state), index, body[LAYOUT.size :].decode(), min_incarnation)


def write_voter_status(disk: Disk, directory: Path, status: PersistedStatus) -> None:
    """Replace the voter status file atomically and durably. Raises DiskFailed."""
    formation = status.formation_id.encode()
    head = (MAGIC, FORMAT_VERSION, status.state, status.since_index, status.min_incarnation, len(formation))
    body = LAYOUT.pack(*head) + formation
    with disk_failure(directory / VOTER_STATUS_NAME, "writing the voter status"):
        create_durably(disk, directory / VOTER_STATUS_NAME, body + CRC.pack(crc32(body))).close()
