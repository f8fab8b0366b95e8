"""Deletes a node's data directory, as an operator would after a disk failure."""

from __future__ import annotations

import shutil
from pathlib import Path


def wipe(directory: Path) -> bool:
    """Delete a node's data. Return False if there was none."""
    try:
        found = list(directory.iterdir())
        for path in found:
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()
    except OSError:
        # A power cut has made the disk unreadable.
        return False
    return bool(found)
