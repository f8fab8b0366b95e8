"""The vote floor on disk, and the evidence from which a start derives it.

A journal that has lost its end may have lost entries that this voter acknowledged. The *vote floor* is a log position
at or after all of them. ``consensus/tail_recovery.py`` says what a voter with a floor does, and why that is safe.

Two files beside the segments hold this. A release that does not know them ignores them.

``highwater``
    Where the journal ended at its last sync. It is overwritten in place after each sync and before the
    acknowledgements of that sync leave. It is not synced itself, so a write still costs one sync. After the death of
    the process it is exact. After a power cut it may be older or unreadable, so it never proves that something was
    *not* acknowledged.

``floor``
    The floor. It is made durable before the journal's end is cut off, because the cut destroys the evidence. It is
    removed after the entries that make it unnecessary are synced.

What a start concludes:

- All records read, and the journal reaches the high-water mark: nothing is known to be lost.
- Some bytes do not read, and the file ends exactly at the high-water mark: the mark names the last entry that the file
  held. That is the floor.
- Some bytes do not read and the file ends elsewhere, or the journal ends before the high-water mark: an unknown number
  of entries is lost. The vote is durable before any entry of its term is written, so none of them has a later term.
  The floor is the end of that term.

One loss leaves no evidence: a power cut loses the newest high-water mark, and the journal is then shortened exactly
to the end of a record at or after the older mark. Such a directory equals one to which the later records were never
written. Telling the two apart takes a second sync for each write.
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
"""magic, term, index, sequence of a segment, offset in it; then a checksum."""
HIGH_WATER_MAGIC = b"ringhigh"
FLOOR_NAME = "floor"
FLOOR = struct.Struct("<8sQQ")
"""magic, term, index; then a checksum."""
FLOOR_MAGIC = b"ringflor"

END_OF_TERM = 2**63 - 1
"""An index after every entry of a term."""

Position = tuple[int, int]
"""(term, index). Of two logs, the one that ends at the larger position is more up to date."""


class HighWater(NamedTuple):
    """The journal was synced up to ``offset`` of segment ``sequence``, and ended by (term, last_index)."""

    term: int
    last_index: int
    sequence: int
    offset: int


def encode_high_water(high_water: HighWater) -> bytes:
    return _sealed(HIGH_WATER.pack(HIGH_WATER_MAGIC, *high_water))


def decode_high_water(data: bytes) -> HighWater | None:
    """None when it does not read."""
    fields = _unsealed(HIGH_WATER, HIGH_WATER_MAGIC, data)
    return None if fields is None else HighWater(*fields)


def open_high_water(disk: Disk, directory: Path, high_water: HighWater) -> DiskFile:
    """Replace the mark durably and return its file, for the later writes in place. Raises OSError."""
    return create_durably(disk, directory / HIGH_WATER_NAME, encode_high_water(high_water))


def write_floor(disk: Disk, directory: Path, floor: Position) -> None:
    """Durable when this returns. Raises OSError."""
    create_durably(disk, directory / FLOOR_NAME, _sealed(FLOOR.pack(FLOOR_MAGIC, *floor))).close()


def remove_floor(disk: Disk, directory: Path) -> None:
    """Durable when this returns. Raises OSError."""
    disk.remove(directory / FLOOR_NAME)
    disk.sync_directory(directory)


def stored_floor(disk: Disk, directory: Path, found: Recovered) -> Position | None:
    """The floor of an earlier start. One that does not read is taken as high as it can have been. Raises DiskFailed."""
    if FLOOR_NAME not in found.names:
        return None
    fields = _unsealed(FLOOR, FLOOR_MAGIC, read_whole(disk, directory / FLOOR_NAME))
    return _end_of_term(found) if fields is None else (fields[0], fields[1])


def lost_tail(disk: Disk, directory: Path, found: Recovered) -> Position | None:
    """How far the journal may have reached beyond what reads; None when nothing is lost. Raises DiskFailed."""
    if not found.segments:
        return None
    newest = found.segments[-1]
    file_end = (newest.header.sequence, newest.size if found.cut is None else found.cut.size)
    mark = None
    if HIGH_WATER_NAME in found.names:
        mark = decode_high_water(read_whole(disk, directory / HIGH_WATER_NAME))
    if found.cut is None and (mark is None or (mark.sequence, mark.offset) <= file_end):
        return None
    if mark is not None and (mark.sequence, mark.offset) == file_end:
        return (mark.term, mark.last_index)
    return _end_of_term(found)


def _end_of_term(found: Recovered) -> Position:
    return (0 if found.vote is None else found.vote.term, END_OF_TERM)


def _sealed(body: bytes) -> bytes:
    return body + CRC.pack(crc32(body))


def _unsealed(layout: struct.Struct, magic: bytes, data: bytes) -> tuple[int, ...] | None:
    if len(data) < layout.size or not data.startswith(magic) or data != _sealed(data[: layout.size]):
        return None
    return layout.unpack_from(data)[1:]
