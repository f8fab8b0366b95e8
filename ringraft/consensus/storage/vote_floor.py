"""Stores the vote floor, and derives it at startup.

A write-ahead log that has lost its tail may have lost acknowledged entries. The *vote floor* is a log position at or
after all of them. ``consensus/tail_recovery.py`` describes how a voter with a floor behaves, and why that is safe.

Two files next to the segments are involved. Releases that do not know them ignore them.

``highwater``
    The end of the log at its last sync. It is overwritten in place after each sync, before the acknowledgements are
    sent. It is not synced itself, so a write still costs one sync. It is exact after a process crash. After a power
    failure it may be stale or unreadable, so it never proves that an entry was *not* acknowledged.

``floor``
    The vote floor. It is made durable before the tail is truncated, because truncating destroys the evidence. It is
    deleted once the entries that make it unnecessary are synced.

At startup there are three cases:

- All records are readable and the log reaches the high-water mark. Nothing is known to be lost.
- Some bytes are unreadable and the file ends exactly at the high-water mark. The mark names the last entry that the
  file held, which becomes the floor.
- Some bytes are unreadable and the file ends elsewhere, or the log ends before the high-water mark. An unknown number
  of entries is lost. None of them has a term later than the stored vote's, so the floor is the end of that term.

One kind of loss is undetectable: a power failure loses the latest high-water mark, and the log is also cut exactly at
a record boundary at or after the older mark. The directory then looks as if the later records were never written.
Detecting this would take a second sync per write.
"""

from __future__ import annotations

import struct
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from ringraft.consensus.storage.disk import Disk, DiskFile, create_durably, read_whole
from ringraft.consensus.storage.recovery import Recovered
from ringraft.consensus.storage.segment import CRC

HIGH_WATER_NAME = "highwater"
HIGH_WATER = struct.Struct("<8sQQQQ")
"""Magic, term, index, segment sequence number, offset in that segment. A checksum follows."""
HIGH_WATER_MAGIC = b"ringhigh"
FLOOR_NAME = "floor"
FLOOR = struct.Struct("<8sQQ")
"""Magic, term, index. A checksum follows."""
FLOOR_MAGIC = b"ringflor"

END_OF_TERM = 2**63 - 1
"""An index after every entry of a term."""

Position = tuple[int, int]
"""(term, index). Of two logs, the one that ends at the larger position is more up to date."""


class HighWater(NamedTuple):
    """The contents of the ``highwater`` file: the end of the log at its last sync.

    The log was synced up to ``offset`` of segment ``sequence``, and ended at or before (term, last_index).
    """

    term: int
    last_index: int
    sequence: int
    offset: int


def encode_high_water(high_water: HighWater) -> bytes:
    return _with_checksum(HIGH_WATER.pack(HIGH_WATER_MAGIC, *high_water))


def decode_high_water(data: bytes) -> HighWater | None:
    """Decode the ``highwater`` file, which holds the end of the log at its last sync.

    Returns None if it is unreadable.
    """
    fields = _verified_fields(HIGH_WATER, HIGH_WATER_MAGIC, data)
    return None if fields is None else HighWater(*fields)


def open_high_water(disk: Disk, directory: Path, high_water: HighWater) -> DiskFile:
    """Durably store the synced end of the log in the ``highwater`` file, and return the file.

    The file stays open for later in-place writes. Raises OSError.
    """
    return create_durably(disk, directory / HIGH_WATER_NAME, encode_high_water(high_water))


def write_floor(disk: Disk, directory: Path, floor: Position) -> None:
    """Store the last log position of possibly lost entries in the ``floor`` file, atomically and durably.

    Raises OSError.
    """
    create_durably(disk, directory / FLOOR_NAME, _with_checksum(FLOOR.pack(FLOOR_MAGIC, *floor))).close()


def remove_floor(disk: Disk, directory: Path) -> None:
    """Durably delete the ``floor`` file, which records that acknowledged entries may be lost. Raises OSError."""
    disk.remove(directory / FLOOR_NAME)
    disk.sync_directory(directory)


def stored_floor(disk: Disk, directory: Path, recovered: Recovered) -> Position | None:
    """Read the last log position of possibly lost entries (the vote floor) that an earlier start stored.

    Returns None if there is none. An unreadable file gives the highest possible floor, the end of the current term.
    Raises DiskFailed.
    """
    if FLOOR_NAME not in recovered.names:
        return None
    fields = _verified_fields(FLOOR, FLOOR_MAGIC, read_whole(disk, directory / FLOOR_NAME))
    return _end_of_term(recovered) if fields is None else (fields[0], fields[1])


def lost_tail(disk: Disk, directory: Path, recovered: Recovered) -> Position | None:
    """The last log position that entries lost from the end of the log may have had; None if none were lost.

    Raises DiskFailed.
    """
    if not recovered.segments:
        return None
    newest = recovered.segments[-1]
    file_end = (newest.header.sequence, newest.size if recovered.cut is None else recovered.cut.size)
    mark = None
    if HIGH_WATER_NAME in recovered.names:
        mark = decode_high_water(read_whole(disk, directory / HIGH_WATER_NAME))
    if recovered.cut is None and (mark is None or (mark.sequence, mark.offset) <= file_end):
        return None
    if mark is not None and (mark.sequence, mark.offset) == file_end:
        return (mark.term, mark.last_index)
    return _end_of_term(recovered)


def _end_of_term(found: Recovered) -> Position:
    return (0 if found.vote is None else found.vote.term, END_OF_TERM)


def _with_checksum(body: bytes) -> bytes:
    return body + CRC.pack(crc32(body))


def _verified_fields(layout: struct.Struct, magic: bytes, data: bytes) -> tuple[int, ...] | None:
    if len(data) < layout.size or not data.startswith(magic) or data != _with_checksum(data[: layout.size]):
        return None
    return layout.unpack_from(data)[1:]
