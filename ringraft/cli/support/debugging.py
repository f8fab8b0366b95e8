"""What ``work reproduce`` and ``game check`` share: where a run's files stay, and the line for a debugger."""

from __future__ import annotations

import os
from pathlib import Path

START_AGAIN = "To start the program again with the same environment and inputs, such as in a debugger:"


def cache_directory(name: str) -> Path:
    """Return the path of a directory in the user's cache."""
    from ringraft.config import inherited_environment

    cache = inherited_environment().get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(cache, "ringraft", name).resolve()
