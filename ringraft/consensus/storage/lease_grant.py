"""The file ``grant``, which holds this voter's grant of the leader lease in ``bully`` mode.

The file is replaced durably before any peer learns of a grant. A missing file means no grant. An unreadable file stops
the node from starting, because the voter could grant one epoch to two holders.
"""

from __future__ import annotations

import struct
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from ringraft.consensus.storage.disk import Disk, create_durably, disk_failure, read_whole
from ringraft.consensus.storage.recovery import WalDamaged
from ringraft.consensus.storage.segment import CRC

GRANT_NAME = "grant"
FORMAT_VERSION = 1
GRANT = struct.Struct("<8sHHQqQQ")
"""Magic, format version, length of the holder's id, epoch, priority, lease in ms, request number.

The id and a checksum follow.
"""
GRANT_MAGIC = b"ringgrnt"


class StoredGrant(NamedTuple):
    """A voter's persistent lease grant. ``holder`` is empty if there is no grant."""

    epoch: int = 0
    """The highest epoch that the voter has granted."""
    holder: str = ""
    priority: int = 0
    lease_ms: int = 0
    number: int = 0
    """The number of the last granted request. A renewal changes only this field and need not be durable."""

    def is_renewal_of(self, other: StoredGrant) -> bool:
        """Whether the two lease grants are equal except for their request number."""
        return self[:-1] == other[:-1]


def read_grant(disk: Disk, directory: Path) -> StoredGrant:
    """Read the stored lease grant, or an empty one if there is no file. Raises WalDamaged, DiskFailed."""
    with disk_failure(directory, "list"):
        if GRANT_NAME not in disk.names(directory):
            return StoredGrant()
    path = directory / GRANT_NAME
    data = read_whole(disk, path)
    body, crc = data[: -CRC.size], data[-CRC.size :]
    if len(body) < GRANT.size or crc != CRC.pack(crc32(body)):
        raise WalDamaged(path, 0, "the lease grant's checksum is wrong")
    magic, version, name_bytes, epoch, priority, lease_ms, number = GRANT.unpack_from(body)
    name = body[GRANT.size :]
    if magic != GRANT_MAGIC or version != FORMAT_VERSION or len(name) != name_bytes:
        raise WalDamaged(path, 0, f"the lease grant has format {version}; this version reads {FORMAT_VERSION}")
    return StoredGrant(epoch, name.decode(), priority, lease_ms, number)


def write_grant(disk: Disk, directory: Path, stored: StoredGrant) -> None:
    """Store this voter's grant of the leader lease in the ``grant`` file, atomically and durably. Raises DiskFailed."""
    name = stored.holder.encode()
    parts = (len(name), stored.epoch, stored.priority, stored.lease_ms, stored.number)
    body = GRANT.pack(GRANT_MAGIC, FORMAT_VERSION, *parts) + name
    with disk_failure(directory / GRANT_NAME, "writing the lease grant"):
        create_durably(disk, directory / GRANT_NAME, body + CRC.pack(crc32(body))).close()
