"""Simulates a crash between two file renames."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest


@contextmanager
def crash_after(moves: int) -> Iterator[None]:
    """Interrupt the block at the rename that follows ``moves`` renames. The block must get that far."""
    done, rename = 0, Path.rename

    def dying(self: Path, target: Path) -> Path:
        nonlocal done
        done += 1
        if done > moves:
            raise KeyboardInterrupt
        return rename(self, target)

    with pytest.MonkeyPatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(Path, "rename", dying)
        yield
