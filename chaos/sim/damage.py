"""Bytes that were durable change: a bit turns, or a file is cut short."""

from __future__ import annotations

import random
from pathlib import Path

from chaos.sim.disk import SimDisk
from ringraft.consensus.replog.segment import segment_sequence
from ringraft.consensus.replog.vote import MARK_NAME, decode_mark


def damage(disk: SimDisk, prefix: str, how: str, rng: random.Random) -> str | None:
    """``how`` is flip or cut, of a sound file whose name begins so. Returns what was done, if anything."""
    sizes = {
        path: len(inode.data) if how == "flip" else _known_bytes(disk, path)
        for path, inode in sorted(disk.names.items())
        if path.name.startswith(prefix) and not inode.unsynced and not inode.is_damaged
    }
    if not any(sizes.values()):
        return None
    path = rng.choice([path for path, size in sizes.items() if size])
    inode, place = disk.names[path], rng.randrange(sizes[path])
    told = f"{path.name} {how} at {place} of {len(inode.data)}"
    if how == "flip":
        inode.data[place] ^= 1 << rng.randrange(8)
    else:
        del inode.data[place:]
    inode.is_damaged = True
    return told


def _known_bytes(disk: SimDisk, path: Path) -> int:
    """How long the directory knows this file to be: nobody can tell a cut beyond that from a crash."""
    size, sequence = len(disk.names[path].data), segment_sequence(path.name)
    if sequence is None:
        return size
    inode = disk.names.get(path.with_name(MARK_NAME))
    if inode is None or (mark := decode_mark(bytes(inode.data))) is None or mark.sequence < sequence:
        return 0
    inode.sync()  # The kernel has written it back by now.
    return min(size, mark.offset) if mark.sequence == sequence else size
