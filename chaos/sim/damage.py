"""Corrupts durable data: flips a bit, truncates a file, or damages the last batch of the WAL."""

from __future__ import annotations

import random
from pathlib import Path

from chaos.sim.disk import SECTOR, Inode, SimDisk
from ringraft.consensus.storage.hard_state import MARK_NAME, decode_mark
from ringraft.consensus.storage.segment import RECORD_BYTES, decode_header, scan, segment_sequence
from ringraft.consensus.storage.vote_floor import HIGH_WATER_NAME, decode_high_water


def damage(disk: SimDisk, prefix: str, how: str, rng: random.Random) -> str | None:
    """Corrupt an intact file whose name starts with ``prefix``, and return a description, or None if there is no such
    file.

    ``how`` is ``flip`` (flip one bit) or ``cut`` (truncate the file).
    """
    sizes = {
        path: len(inode.data) if how == "flip" else _detectable_length(disk, path)
        for path, inode in sorted(disk.names.items())
        if path.name.startswith(prefix) and not inode.unsynced and not inode.is_damaged
    }
    if not any(sizes.values()):
        return None
    path = rng.choice([path for path, size in sizes.items() if size])
    inode, position = disk.names[path], rng.randrange(sizes[path])
    description = f"{path.name} {how} at {position} of {len(inode.data)}"
    if how == "flip":
        inode.data[position] ^= 1 << rng.randrange(8)
    else:
        del inode.data[position:]
    inode.is_damaged = True
    return description


def damage_last_batch(disk: SimDisk, how: str, rng: random.Random) -> tuple[Inode, str] | None:
    """Corrupt the last batch of the WAL. Return the segment and a description, or None if nothing can be corrupted.

    ``how`` is ``bytes`` (overwrite 16 bytes), ``sector`` (zero a sector), ``cut`` (truncate) or ``cut_record``
    (truncate at a record boundary). A sector may include earlier batches. A truncation exactly at a record boundary is
    undetectable after a power cut has lost the high-water mark, so in that case it is moved inside the record.
    """
    path = max((path for path in disk.names if segment_sequence(path.name) is not None), default=None)
    if path is None or disk.is_damaged or not disk.names[path].write_back():
        return None
    inode = disk.names[path]
    data, size = inode.data, len(inode.data)
    scanned = scan(bytes(data), decode_header(bytes(data)).salt)
    starts = [offset for *_, offset in scanned.records if offset >= scanned.synced]
    if not starts:
        return None
    position = rng.randrange(starts[0], scanned.end)
    if how == "bytes":
        end = min(size, position + 16)
        data[position:end] = bytes(byte ^ rng.randrange(1, 256) for byte in data[position:end])
    elif how == "sector":
        position -= position % SECTOR
        data[position : position + SECTOR] = bytes(min(SECTOR, size - position))
    else:
        position = rng.choice(starts) if how == "cut_record" else position
        if position in starts and not _is_below_high_water(disk, path, position):
            position += rng.randrange(1, RECORD_BYTES)
        del data[position:]
    inode.is_damaged = True
    return inode, f"{path.name} {how} at {position} of {size}, last batch from {starts[0]}"


def _is_below_high_water(disk: SimDisk, path: Path, position: int) -> bool:
    inode = disk.names.get(path.with_name(HIGH_WATER_NAME))
    if inode is None or not inode.write_back() or (mark := decode_high_water(bytes(inode.data))) is None:
        return False
    return mark.sequence == segment_sequence(path.name) and position < mark.offset


def _detectable_length(disk: SimDisk, path: Path) -> int:
    """Return the length up to which a truncation of the file is detectable.

    For a WAL segment this is the length that the WAL's mark file records. A truncation beyond it looks like a crash.
    """
    size, sequence = len(disk.names[path].data), segment_sequence(path.name)
    if sequence is None:
        return size
    inode = disk.names.get(path.with_name(MARK_NAME))
    if inode is None or (mark := decode_mark(bytes(inode.data))) is None or mark.sequence < sequence:
        return 0
    inode.sync()  # Assume that the kernel has written the mark file back by now.
    return min(size, mark.offset) if mark.sequence == sequence else size
