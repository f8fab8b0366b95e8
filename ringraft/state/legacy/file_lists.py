"""While nodes of release 0.2 remain, a loop has no dataset, and lists the files of its window itself."""

from __future__ import annotations

from collections.abc import Sequence

USUAL_FILES = 60
FILES_MAX = 256


def extend(listed: Sequence[str], new: Sequence[str], window: int | None) -> list[str]:
    """Return the window after a round of self-play. Without a ``window`` from the user, it has all of that round."""
    files = list(dict.fromkeys([*listed, *new]))
    size = min(FILES_MAX, window or max(USUAL_FILES, len(new)))
    return files[-size:] if new else files
