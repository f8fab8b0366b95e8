"""Counts space as a disk does: in whole blocks, and in inodes, of which ext4 has a fixed number."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

BLOCK_BYTES: Final = 4096
"""The default of ext4, XFS, btrfs and APFS."""
INODES_PER_FILE: Final = 2
"""A stored file and its name take one each."""


def disk_bytes(size_bytes: int) -> int:
    """Return the space that a stored file takes: whole blocks, and one more for its name. It takes arrays too."""
    return (size_bytes + 2 * BLOCK_BYTES - 1) // BLOCK_BYTES * BLOCK_BYTES


def inodes_percent(directory: Path) -> float:
    """Return the share of the inodes in use. It is 0 on a file system without a fixed number, such as btrfs."""
    usage = os.statvfs(directory)
    return round(100 * (1 - usage.f_favail / usage.f_files), 1) if usage.f_files else 0.0
