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
from ringraft.consensus.storage.recovery import JournalDamaged
from ringraft.consensus.storage.segment import CRC

SEAT_NAME = "seat"
FORMAT_VERSION = 2
SEAT = struct.Struct("<8sHHQQH")
"""Magic, format version, state, index, incarnation, length of the formation id. The id and a checksum follow."""
SEAT_MAGIC = b"ringseat"


class Standing(IntEnum):
    """A data directory's part in the cluster. The numbers are stored on disk and sent to peers."""

    FRESH = 0
    """The directory has seen no log yet and may bootstrap a cluster."""
    LEARNER = 1
    """A cluster exists, and the directory does not vote until it is promoted."""
    MEMBER = 2
    """The directory's votes and acknowledgements count."""
    REMOVED = 3
    """The node was removed from the cluster."""


class Seat(NamedTuple):
    """The contents of the file."""

    standing: Standing = Standing.FRESH
    since_index: int = 0
    """The index of the entry that set the state; 0 after bootstrap.

    Peers' reports as of earlier indexes are ignored.
    """
    formation_id: str = ""
    """The cluster's formation id; empty until the entry that sets it is applied."""
    since_start: int = 0
    """For a learner: the first incarnation whose promotion is valid for this directory. Nothing was lost since then."""


def read_seat(disk: Disk, directory: Path) -> Seat:
    """Returns the fresh status if the file is missing. Raises WalDamaged, DiskFailed."""
    with disk_failure(directory, "list"):
        if SEAT_NAME not in disk.names(directory):
            return Seat()
    path = directory / SEAT_NAME
    data = read_whole(disk, path)
    body, crc = data[: -CRC.size], data[-CRC.size :]
    if len(body) < SEAT.size or crc != CRC.pack(crc32(body)):
        raise JournalDamaged(path, 0, "the voter status file's checksum is wrong")
    magic, version, standing, index, since_start, size = SEAT.unpack_from(body)
    if magic != SEAT_MAGIC or version != FORMAT_VERSION or standing > max(Standing):
        raise JournalDamaged(path, 0, f"the voter status has format {version}; this version reads {FORMAT_VERSION}")
    if len(body) != SEAT.size + size:
        raise JournalDamaged(path, 0, "the voter status file's length is wrong")
    return Seat(Standing(standing), index, body[SEAT.size :].decode(), since_start)


def write_seat(disk: Disk, directory: Path, seat: Seat) -> None:
    """Durable when this returns. Raises DiskFailed."""
    formation = seat.formation_id.encode()
    head = (SEAT_MAGIC, FORMAT_VERSION, seat.standing, seat.since_index, seat.since_start, len(formation))
    body = SEAT.pack(*head) + formation
    with disk_failure(directory / SEAT_NAME, "write the voter status"):
        create_durably(disk, directory / SEAT_NAME, body + CRC.pack(crc32(body))).close()
